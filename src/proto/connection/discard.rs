//! All cases in which a connection discards stream data, and what the application sees afterwards.
//!
//! | Data | When | Afterwards |
//! |---|---|---|
//! | Received | After `shutdown(Read)` | Reads return `Ok(0)` |
//! | Received | The stream is released, as at process exit | Every read fails |
//! | Received | The connection is evicted | Every read fails |
//! | Written | The connection fails | `info()` does not count it as acknowledged |
//!
//! Invariant: except after `shutdown(Read)`, no read returns `Ok(0)` once received data is lost.

use serde::{Deserialize, Serialize};

use super::Connection;
use crate::error::CloseReason;

/// Why the application can no longer read the whole incoming stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Truncation {
    Released,
    Evicted,
}

impl Truncation {
    pub(super) fn reason(self) -> CloseReason {
        match self {
            Truncation::Released => CloseReason::Discarded,
            Truncation::Evicted => CloseReason::Resources("memory of the endpoint"),
        }
    }
}

/// The written bytes that a failure has discarded.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Undelivered {
    pub(super) unacked: u64,
    pub(super) unsent: u64,
}

impl Connection {
    /// Discards the unread data, and makes every later read fail.
    pub(super) fn truncate(&mut self, cause: Truncation) {
        match cause {
            // Keep tracking the peer's data, because it must be acknowledged for as long as this
            // side is still delivering its own data.
            Truncation::Released => _ = self.assembler.discard(),
            Truncation::Evicted => self.assembler.clear(),
        }
        self.truncation.get_or_insert(cause);
        self.pending.readable = true;
    }

    /// Discards what arrived after `shutdown(Read)`, once everything before it has been read.
    pub(super) fn discard_after_shutdown(&mut self) {
        if self.has_read_up_to_shutdown() {
            self.assembler.discard();
        }
    }

    pub(super) fn has_read_up_to_shutdown(&self) -> bool {
        self.read_shut_at
            .is_some_and(|at| self.assembler.read_offset() >= at)
    }

    /// Empties the send buffer of a failed connection.
    pub(super) fn discard_written(&mut self) {
        self.undelivered = Undelivered {
            unacked: self.send.end().since(self.send.snd_una()),
            unsent: self.unsent(),
        };
        self.send.clear();
    }
}
