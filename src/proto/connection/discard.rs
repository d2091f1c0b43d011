//! Discards the written data of a failed connection.

use super::Connection;

/// The written bytes that a failure has discarded.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Undelivered {
    pub(super) unacked: u64,
    pub(super) unsent: u64,
}

impl Connection {
    /// Empties the send buffer of a failed connection.
    pub(super) fn discard_written(&mut self) {
        self.undelivered = Undelivered {
            unacked: self.send.end().since(self.send.snd_una()),
            unsent: self.unsent(),
        };
        self.send.clear();
    }
}
