//! The window that a closed connection leaves to the next one on its path (RFC 9040 s6, and
//! draft-ietf-tsvwg-careful-resume).
//!
//! The path may have changed since. So the window is half of what the path held, it is paced, and
//! only one connection to the same process takes it. That one drops it at its first loss, at the first
//! sign of a queue, and when it expires. BBR's own window grows beneath it, from what the ACKs confirm.
//! If a third of the window's flight is lost, the connection starts again with a new controller.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::congestion::bbr::Rs;
use crate::congestion::bbr::probe_bw::is_queued;
use crate::limits::RESUMED_WINDOW_MAX;
use crate::time::Time;

/// How long a saved window may be used.
const LIFE: Duration = Duration::from_secs(60);

/// A window, and the rate at which to send it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct SavedWindow {
    bytes: u64,
    rate: u64,
    expires_at: Time,
}

impl SavedWindow {
    /// Saves a path that has held `held` bytes, at `rate` bytes per second.
    pub(in crate::congestion::bbr) fn new(now: Time, rate: u64, held: u64) -> Self {
        SavedWindow {
            bytes: (held / 2).min(RESUMED_WINDOW_MAX),
            rate,
            expires_at: now + LIFE,
        }
    }

    /// Returns whether a connection may start with this window. `rtt` is that of its handshake, and
    /// `min_rtt` that of the earlier connections.
    pub(crate) fn suits(&self, now: Time, rtt: Duration, min_rtt: Duration) -> bool {
        !self.has_expired(now) && !is_queued(rtt, min_rtt)
    }

    pub(in crate::congestion::bbr) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn rate(&self) -> u64 {
        self.rate
    }

    pub(super) fn has_expired(&self, now: Time) -> bool {
        now >= self.expires_at
    }

    /// Returns whether an ACK shows a queue, or that the whole window has been delivered.
    pub(super) fn is_ended_by(&self, rs: &Rs) -> bool {
        rs.total >= self.bytes || rs.rtt.is_some_and(|it| is_queued(it, rs.lowest_rtt))
    }
}
