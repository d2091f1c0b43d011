//! What a connection learns from earlier ones to the same peer, and passes on to later ones (RFC
//! 9040).
//!
//! The metrics only decide whether the first packets are protected by redundancy. They never reach
//! the congestion controller.
//!
//! Both sides start with the cached loss rate, weighted as at most 64 packets. They ignore it if the
//! handshake's RTT differs by more than a factor of two, or if the local address has changed.

use std::net::IpAddr;
use std::time::Duration;

use super::fec::RTT_MIN;
use super::{Connection, Phase};
use crate::fec::repair_packets;
use crate::recovery::{LossCounts, PeerLoad};
use crate::time::Time;

/// The measurements of the path to one IP address.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PathMetrics {
    pub(crate) peer: IpAddr,
    /// The local address, if the driver knows it.
    pub local: Option<IpAddr>,
    pub(crate) min_rtt: Duration,
    pub(crate) loss: LossCounts,
}

impl PathMetrics {
    /// Returns whether an RTT could be from the same path as these metrics.
    pub(crate) fn matches_rtt(&self, rtt: Duration) -> bool {
        (self.min_rtt / 2..=self.min_rtt.saturating_mul(2)).contains(&rtt)
    }
}

impl Connection {
    /// Takes the measurements since the last call, for the endpoint's path cache. There are some
    /// when the connection has closed, and at most once per second after a loss.
    #[doc(hidden)]
    #[inline]
    pub fn take_path_metrics(&mut self, now: Time) -> Option<PathMetrics> {
        let loss = self
            .recovery
            .take_loss_counts(now, self.phase == Phase::Closed)?;
        Some(PathMetrics {
            peer: self.remote().ip().to_canonical(),
            local: None,
            min_rtt: self.recovery.rtt().min_rtt()?,
            loss,
        })
    }

    /// Drops the cached metrics if they were measured from another local address than `local`.
    #[doc(hidden)]
    pub fn check_cached_path(&mut self, local: IpAddr) {
        self.cached_path
            .take_if(|it| it.local.is_some_and(|measured| measured != local));
    }

    /// Gives a new connection the cached metrics of its path.
    pub(crate) fn set_cached_path(&mut self, metrics: Option<PathMetrics>) {
        let is_useful = |it: &PathMetrics| it.loss.rate() > 0.0 && it.min_rtt >= RTT_MIN;
        let metrics = metrics.filter(|it| self.config.fec() && is_useful(it));
        self.cached_path = metrics.map(Box::new);
    }

    pub(crate) fn set_peer_load(&mut self, load: PeerLoad) {
        *self.recovery.peer_load() = Some(load);
    }

    /// Returns how many extra copies of each handshake packet to send. No congestion control limits
    /// them, so one of many connections to a peer sends none.
    pub(super) fn handshake_copies(&self) -> u16 {
        let cached = self
            .cached_path
            .as_ref()
            .filter(|_| !self.recovery.may_share_pacer());
        let loss = cached.map_or(0.0, |it| it.loss.rate());
        // A copy is of use only if the response arrives too, which doubles the risk.
        repair_packets(1, loss).max(repair_packets(1, loss * 2.0))
    }

    /// Returns the time between copies of a SYN, so that a short burst of loss spares one.
    pub(super) fn copy_spacing(&self) -> Duration {
        let rtt = self.cached_path.as_ref().map(|it| it.min_rtt);
        (rtt.unwrap_or_default() / 8).min(Duration::from_millis(10))
    }

    /// Starts the loss estimate from the cached one, unless the handshake's RTT shows another path.
    pub(super) fn apply_cached_path(&mut self, rtt: Option<Duration>) {
        let cached = self.cached_path.take();
        if let Some(cached) = cached.filter(|it| rtt.is_none_or(|rtt| it.matches_rtt(rtt))) {
            self.recovery.seed_loss_rate(cached.loss);
        }
    }
}
