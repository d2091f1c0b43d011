//! Keep-alive settings.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::is_timeout;

/// Keep-alive settings, like `TCP_KEEPIDLE`, `TCP_KEEPINTVL` and `TCP_KEEPCNT` (RFC 1122 s4.2.3.6).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Keepalive {
    /// The idle time before the first probe is sent.
    pub idle: Duration,
    /// The time between probes.
    pub interval: Duration,
    /// The number of unanswered probes after which the connection fails with `TimedOut`.
    pub count: u32,
}

impl Default for Keepalive {
    /// Probes after 15 s of silence and then every 5 s. Four unanswered probes end the connection.
    fn default() -> Self {
        Keepalive {
            idle: Duration::from_secs(15),
            interval: Duration::from_secs(5),
            count: 4,
        }
    }
}

impl Keepalive {
    pub(super) fn is_valid(&self) -> bool {
        is_timeout(self.idle) && is_timeout(self.interval) && self.count > 0
    }
}
