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
use crate::recovery::{LossCounts, SharedPeer};
use crate::time::Time;

/// The measurements of the path to one IP address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PathMetrics {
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

/// What a connection knows about its path during the handshake.
#[derive(Debug)]
pub(super) struct CachedPath {
    metrics: PathMetrics,
    /// Whether the handshake's packets get copies, which no congestion control limits.
    has_copies: bool,
}

impl Connection {
    /// Returns whether the endpoint's table of peers has anything to take or to give.
    pub(crate) fn has_peer_news(&self, now: Time) -> bool {
        self.lacks_shared_peer()
            || self.reach.has_absence()
            || self
                .recovery
                .has_loss_counts(now, self.phase == Phase::Closed)
    }

    /// Returns whether the connection has opened or moved since it last joined a peer.
    #[inline]
    pub(crate) fn lacks_shared_peer(&self) -> bool {
        !self.recovery.has_shared_peer() && self.phase == Phase::Open
    }

    pub(crate) fn join(&mut self, peer: SharedPeer) {
        *self.recovery.shared_peer() = Some(peer);
    }

    /// Takes the measurements since the last call, for the endpoint's path cache. There are some
    /// when the connection has closed, and at most once per second after a loss.
    #[inline]
    pub(crate) fn take_path_metrics(&mut self, now: Time) -> Option<PathMetrics> {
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
    pub fn check_cached_path(&mut self, local: IpAddr) {
        self.cached_path
            .take_if(|it| it.metrics.local.is_some_and(|measured| measured != local));
    }

    /// Gives a new connection the cached metrics of its path.
    pub(crate) fn set_cached_path(&mut self, cached: Option<(PathMetrics, Option<&SharedPeer>)>) {
        let is_useful = |it: &PathMetrics| it.loss.rate() > 0.0 && it.min_rtt >= RTT_MIN;
        let cached = cached.filter(|(metrics, _)| self.config.fec() && is_useful(metrics));
        self.cached_path = cached.map(|(metrics, peer)| {
            let has_copies = peer.is_none_or(|it| it.grant_copies(self.latest));
            Box::new(CachedPath {
                metrics,
                has_copies,
            })
        });
    }

    /// Returns how many extra copies of each handshake packet to send.
    pub(super) fn handshake_copies(&self) -> u16 {
        let cached = self.cached_path.as_ref().filter(|it| it.has_copies);
        let loss = cached.map_or(0.0, |it| it.metrics.loss.rate());
        // A copy is of use only if the response arrives too, which doubles the risk.
        repair_packets(1, loss).max(repair_packets(1, loss * 2.0))
    }

    /// Returns the time between copies of a SYN, so that a short burst of loss spares one.
    pub(super) fn copy_spacing(&self) -> Duration {
        let rtt = self.cached_path.as_ref().map(|it| it.metrics.min_rtt);
        (rtt.unwrap_or_default() / 8).min(Duration::from_millis(10))
    }

    /// Starts the loss estimate from the cached one, unless the handshake's RTT shows another path.
    pub(super) fn apply_cached_path(&mut self, rtt: Option<Duration>) {
        let cached = self.cached_path.take().map(|it| it.metrics);
        if let Some(cached) = cached.filter(|it| rtt.is_none_or(|rtt| it.matches_rtt(rtt))) {
            self.recovery.seed_loss_rate(cached.loss);
        }
    }
}
