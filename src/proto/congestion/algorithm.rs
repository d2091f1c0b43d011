//! An enum of the controllers, so that the built-in ones need no dynamic dispatch.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    AckSample, Auto, Bbr, Congested, Congestion, Controller, Cubic, LostPacket, NewReno,
    PeerTiming, Sent, Setup,
};
use crate::time::Time;

/// The congestion controller of a connection.
#[derive(Debug, Serialize, Deserialize)]
pub enum Algorithm {
    /// NewReno (RFC 5681, RFC 6582).
    NewReno(Box<NewReno>),
    /// CUBIC (RFC 9438) with HyStart++ (RFC 9406).
    Cubic(Box<Cubic>),
    /// BBR (draft-ietf-ccwg-bbr).
    Bbr(Box<Bbr>),
    /// A controller that has not yet chosen between CUBIC and BBR.
    Auto(Auto),
    /// A custom controller.
    #[serde(skip)]
    Custom(Box<dyn Controller>),
}

/// Evaluates `$call` with `$controller` bound to the active controller.
macro_rules! each {
    ($algorithm:expr, $controller:ident => $call:expr) => {
        match $algorithm {
            Algorithm::NewReno($controller) => $call,
            Algorithm::Cubic($controller) => $call,
            Algorithm::Bbr($controller) => $call,
            Algorithm::Auto(Auto {
                cubic: $controller, ..
            }) => $call,
            Algorithm::Custom($controller) => $call,
        }
    };
}

impl Algorithm {
    /// Creates the chosen controller in its initial state.
    pub fn new(choice: &Congestion, setup: Setup) -> Self {
        match choice {
            Congestion::NewReno => Algorithm::NewReno(Box::new(NewReno::new(setup.mtu))),
            Congestion::Cubic => Algorithm::Cubic(Box::new(Cubic::new(setup))),
            Congestion::Bbr => Algorithm::Bbr(Box::new(Bbr::new(setup))),
            Congestion::Auto => Algorithm::Auto(Auto::new(setup)),
            Congestion::Custom(custom) => Algorithm::Custom(custom.make(setup)),
        }
    }

    /// Returns the algorithm's human-readable name.
    pub fn name(&self) -> &'static str {
        match self {
            Algorithm::NewReno(_) => "NewReno",
            Algorithm::Cubic(_) => "CUBIC",
            Algorithm::Bbr(_) => "BBR",
            Algorithm::Auto(_) => "undecided",
            Algorithm::Custom(_) => "custom",
        }
    }

    /// Like [`Controller::on_ack`], with the peer's timestamp if the ACK has one.
    #[inline]
    pub(crate) fn on_stamped_ack(&mut self, sample: &AckSample, peer: PeerTiming) {
        match self {
            Algorithm::Bbr(bbr) => bbr.on_stamped_ack(sample, peer),
            _ => self.on_ack(sample),
        }
    }

    /// Records an ACK-only packet, and how many such packets are missing just before it. `None`
    /// means that it arrived late.
    pub(crate) fn on_ack_packet(&mut self, missing: Option<u64>) {
        if let Algorithm::Bbr(bbr) = self {
            bbr.on_ack_packet(missing);
        }
    }

    /// Returns whether the path's queue may be too short for the pacer's usual bursts.
    #[inline]
    pub(crate) fn avoids_bursts(&self) -> bool {
        matches!(self, Algorithm::Bbr(bbr) if bbr.avoids_bursts())
    }

    /// Returns whether the controller wants its window sent without pacing.
    pub(crate) fn awaits_first_flight(&self) -> bool {
        matches!(self, Algorithm::Bbr(bbr) if bbr.awaits_first_flight())
    }

    /// Returns whether the controller has evidence that the path loses packets at random.
    pub(crate) fn is_path_lossy(&self) -> bool {
        matches!(self, Algorithm::Bbr(bbr) if bbr.is_path_lossy())
    }

    /// Returns the highest rate of random loss for which lost ACKs are evidence.
    pub(crate) fn loss_shown_by_acks(&self) -> f64 {
        match self {
            Algorithm::Bbr(bbr) => bbr.loss_shown_by_acks(),
            _ => 0.0,
        }
    }

    /// Replaces `Auto` with BBR or CUBIC, if `sample` shows which suits the path.
    #[cold]
    fn decide(&mut self, sample: &AckSample) {
        if let Algorithm::Auto(auto) = self {
            match Auto::prefers_bbr(sample) {
                Some(true) => *self = Algorithm::Bbr(Box::new(Bbr::new(auto.setup))),
                Some(false) => *self = Algorithm::Cubic(auto.cubic.clone()),
                None => {}
            }
        }
    }
}

impl Controller for Algorithm {
    #[inline]
    fn on_ack(&mut self, sample: &AckSample) {
        if matches!(self, Algorithm::Auto(_)) {
            self.decide(sample);
        }
        each!(self, controller => controller.on_ack(sample));
    }

    fn on_congestion(&mut self, event: &Congested) {
        each!(self, controller => controller.on_congestion(event));
    }

    fn on_mtu(&mut self, mtu: u16) {
        if let Algorithm::Auto(auto) = self {
            auto.setup.mtu = mtu;
        }
        each!(self, controller => controller.on_mtu(mtu));
    }

    #[inline]
    fn cwnd(&self) -> u64 {
        each!(self, controller => controller.cwnd())
    }

    #[inline(always)]
    fn pacing_rate(&self, srtt: Duration) -> u64 {
        each!(self, controller => controller.pacing_rate(srtt))
    }

    #[inline]
    fn on_sent(&mut self, sent: &Sent) {
        each!(self, controller => controller.on_sent(sent));
    }

    fn on_lost(&mut self, lost: &LostPacket) {
        each!(self, controller => controller.on_lost(lost));
    }

    fn on_undo(&mut self, now: Time) {
        each!(self, controller => controller.on_undo(now));
    }

    fn on_restart_from_idle(&mut self, now: Time, delivered: u64) {
        each!(self, controller => controller.on_restart_from_idle(now, delivered));
    }

    fn ssthresh(&self) -> u64 {
        each!(self, controller => controller.ssthresh())
    }

    fn send_quantum(&self) -> Option<u64> {
        each!(self, controller => controller.send_quantum())
    }

    fn uses_prr(&self) -> bool {
        each!(self, controller => controller.uses_prr())
    }

    fn responds_to_ecn(&self) -> bool {
        // BBR ignores CE marks, so packets are not sent as ECN-capable until the choice is made.
        if let Algorithm::Auto(_) = self {
            return false;
        }
        each!(self, controller => controller.responds_to_ecn())
    }

    fn state(&self) -> &'static str {
        each!(self, controller => controller.state())
    }
}
