//! What a connection learns from earlier ones to the same peer, and passes on to later ones (RFC
//! 9040).
//!
//! Both sides start with the cached loss rate, weighted as at most 64 packets. It decides whether the
//! first packets are protected by redundancy. One connection also takes the window of the last one
//! that has closed, if its peer is the same process. They ignore both if the handshake's RTT differs
//! by more than a factor of two, or if the local address has changed.

use std::net::IpAddr;
use std::time::Duration;

use super::Parameters;
use crate::config::Config;
use crate::congestion::SavedWindow;
use crate::fec::{RTT_MIN, repair_packets, repairable};
use crate::recovery::{LossCounts, SharedPeer};
use crate::time::Time;

/// The measurements of the path to one IP address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PathMetrics {
    pub(crate) peer: IpAddr,
    /// The local address, if the driver knows it.
    pub local: Option<IpAddr>,
    /// The process that was measured. Another at the same address may be on another link.
    pub(crate) incarnation: Option<u64>,
    pub(crate) min_rtt: Duration,
    pub(crate) loss: LossCounts,
    pub(crate) window: Option<SavedWindow>,
}

impl PathMetrics {
    /// Returns whether an RTT could be from the same path as these metrics.
    pub(crate) fn matches_rtt(&self, rtt: Duration) -> bool {
        (self.min_rtt / 2..=self.min_rtt.saturating_mul(2)).contains(&rtt)
    }
}

/// What a connection knows about its path during the handshake.
#[derive(Debug)]
pub(crate) struct CachedPath {
    metrics: PathMetrics,
    /// Whether the path loses packets, and redundancy is allowed.
    is_lossy: bool,
    /// Whether the handshake's packets get copies, which no congestion control limits.
    has_copies: bool,
}

impl CachedPath {
    /// Returns `None` unless the metrics can save time.
    pub(crate) fn new(
        now: Time,
        (metrics, peer): (PathMetrics, Option<&SharedPeer>),
        config: &Config,
    ) -> Option<Self> {
        let is_lossy = config.fec() && metrics.loss.rate() > 0.0;
        let is_useful = (is_lossy || metrics.window.is_some()) && metrics.min_rtt >= RTT_MIN;
        is_useful.then(|| CachedPath {
            is_lossy,
            metrics,
            has_copies: is_lossy && peer.is_none_or(|it| it.grant_copies(now)),
        })
    }

    pub(super) fn is_valid_from(&self, local: IpAddr) -> bool {
        self.metrics.local.is_none_or(|measured| measured == local)
    }

    /// Returns how many extra copies of each handshake packet to send.
    pub(super) fn copies(&self) -> u16 {
        if !self.has_copies {
            return 0;
        }
        // A copy is of use only if the response arrives too, which doubles the risk.
        let loss = self.metrics.loss.rate();
        let loss = repairable(loss * 2.0, 0.0).or(repairable(loss, 0.0));
        loss.map_or(0, |it| repair_packets(1, it))
    }

    /// Returns the time between copies of a SYN, so that a short burst of loss spares one.
    pub(super) fn copy_spacing(&self) -> Duration {
        (self.metrics.min_rtt / 8).min(Duration::from_millis(10))
    }

    /// Returns the cached loss, unless the handshake's RTT shows another path.
    pub(super) fn loss_for(&self, rtt: Option<Duration>) -> Option<LossCounts> {
        let is_same_path = rtt.is_none_or(|rtt| self.metrics.matches_rtt(rtt));
        (self.is_lossy && is_same_path).then_some(self.metrics.loss)
    }

    /// Returns the saved window, if the handshake shows the same process, and the same path without a
    /// queue.
    pub(super) fn window_for(&self, now: Time, peer: &Parameters) -> Option<SavedWindow> {
        let is_same_process = peer.incarnation? == self.metrics.incarnation?;
        let rtt = (peer.rtt).filter(|it| is_same_process && self.metrics.matches_rtt(*it))?;
        (self.metrics.window).filter(|it| it.suits(now, rtt, self.metrics.min_rtt))
    }
}
