//! Revises the choice that `Congestion::Auto` has made from the first RTT sample.
//!
//! CUBIC gives way to BBR if it keeps losing packets without a queue, or keeps a long queue. That
//! change is final. Before it, BBR gives way to CUBIC if the first sample proves to have been slow.

use std::time::Duration;

use super::Control;
use crate::congestion::{
    Algorithm, Bbr, Congestion, Controller, Cubic, DATA_CENTER_RTT, LOCAL_RTT, SavedWindow,
};
use crate::recovery::in_flight::Counts;
use crate::recovery::rtt::RttEstimator;
use crate::recovery::sent_packets::Snapshot;
use crate::time::{Nanos, Time};

/// The score at which BBR replaces CUBIC. Each recovery period that starts without queueing delay
/// adds one to the score.
const SCORE_MAX: u8 = 16;
/// Subtracted from the score for each recovery period that starts with queueing delay, which
/// indicates real congestion.
const QUEUE_PENALTY: u8 = 4;
/// BBR tolerates a queue up to this length too.
const LONG_QUEUE: Nanos = Nanos::of(Duration::from_millis(50));

impl Control {
    /// Updates the score when a recovery period starts. Returns whether BBR has replaced CUBIC.
    #[must_use]
    pub(in crate::recovery) fn reconsider_on_loss(
        &mut self,
        rtt: &RttEstimator,
        counts: &Counts,
    ) -> bool {
        // A short queue is full only around a loss, so the smoothed RTT would hide it.
        let (true, Some(min_rtt), Some(rtt)) =
            (self.has_chosen_cubic(), rtt.min_rtt(), rtt.latest())
        else {
            return false;
        };
        // When many senders overload one link (incast), even the minimum RTT includes a full queue.
        // The RTT then cannot reveal the queue, so use the loss rate.
        let is_overloaded = counts.lost > counts.sent / 12;
        self.bbr_score =
            match min_rtt >= LOCAL_RTT.duration() && rtt < min_rtt * 6 / 5 && !is_overloaded {
                true => self.bbr_score + 1,
                false => self.bbr_score.saturating_sub(QUEUE_PENALTY),
            };
        if self.bbr_score != SCORE_MAX {
            return false;
        }
        self.switch_to_bbr();
        true
    }

    /// Handles an ACK for a packet that was sent with a full window. Returns whether the controller
    /// has been replaced.
    #[inline(always)]
    pub(super) fn reconsider_on_ack(
        &mut self,
        now: Time,
        sent: &Snapshot,
        rtt: &RttEstimator,
    ) -> bool {
        let Some(srtt) = rtt.smoothed_nanos() else {
            return false;
        };
        if self.has_chosen_cubic() {
            // A pause of a host lengthens one round trip, and a queue the previous one too.
            let rounds = [
                now.since(sent.sent_at),
                sent.delivered_at.since(sent.first_sent_at),
            ];
            if srtt > LONG_QUEUE && rounds.iter().all(|it| *it > LONG_QUEUE) && !self.is_low_rtt {
                self.switch_to_bbr();
                return true;
            }
        } else if self.has_guessed_bbr() && rtt.min_rtt().is_some_and(|it| it < DATA_CENTER_RTT / 2)
        {
            self.switch_to(Algorithm::Cubic(Box::new(Cubic::new(self.setup))));
            return true;
        }
        false
    }

    /// Returns the window that a later connection may start with.
    pub(in crate::recovery) fn save_window(&self, now: Time) -> Option<SavedWindow> {
        match &self.controller {
            Algorithm::Bbr(bbr) => bbr.save(now),
            _ => None,
        }
    }

    /// Lets BBR, or an undecided `Auto`, start with the window of an earlier connection.
    pub(in crate::recovery) fn resume_window(&mut self, saved: SavedWindow) {
        let is_new_bbr = self.uses_bbr() && self.delivery.delivered() == 0;
        if is_new_bbr || matches!(self.controller, Algorithm::Auto(_)) {
            self.switch_to(Algorithm::Bbr(Box::new(Bbr::resumed(self.setup, saved))));
        }
    }

    /// Returns whether a new controller would find the path's rate sooner than this one.
    #[inline]
    pub(in crate::recovery) fn is_outdated(&self) -> bool {
        matches!(&self.controller, Algorithm::Bbr(bbr) if bbr.is_outdated())
    }

    fn has_chosen_cubic(&self) -> bool {
        matches!(
            (&self.choice, &self.controller),
            (Congestion::Auto, Algorithm::Cubic(_))
        )
    }

    pub(in crate::recovery) fn uses_bbr(&self) -> bool {
        matches!(self.controller, Algorithm::Bbr(_))
    }

    fn has_guessed_bbr(&self) -> bool {
        matches!(self.choice, Congestion::Auto)
            && self.uses_bbr()
            && self.bbr_score < SCORE_MAX
            && !self.controller.is_path_lossy()
    }

    fn switch_to_bbr(&mut self) {
        self.switch_to(Algorithm::Bbr(Box::new(Bbr::new(self.setup))));
        self.bbr_score = SCORE_MAX;
    }

    fn switch_to(&mut self, controller: Algorithm) {
        (self.controller, self.reduction) = (controller, None);
        self.controller.on_mtu(self.mtu);
    }
}
