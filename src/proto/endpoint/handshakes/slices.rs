//! Shares the server's CPU between signatures and packets.
//!
//! A signature can take as long as thousands of packets. If a server signed as it read, a crowd's
//! ClientHellos would hold up the packets behind them: those of open streams, and those that finish
//! handshakes. So while packets are waiting, signatures get at most half of the time.

use std::time::Duration;

use crate::endpoint::{after, since};
use crate::time::Time;

/// The driver reads its socket again once it has started handshakes for this long.
const SLICE: Duration = Duration::from_millis(1);

#[derive(Debug, Default)]
pub(super) struct Slices {
    began: Option<Time>,
    /// Until this time, unread packets come first.
    reads_until: Time,
}

impl Slices {
    /// Returns whether a handshake may start now.
    pub(super) fn has_time(&mut self, now: Time, has_unread: bool) -> bool {
        !(has_unread && now < self.reads_until)
            && since(now, *self.began.get_or_insert(now)) < SLICE
    }

    /// Ends the current slice, if there is one.
    pub(super) fn end(&mut self, now: Time) {
        if let Some(began) = self.began.take() {
            self.reads_until = after(now, since(now, began));
        }
    }
}
