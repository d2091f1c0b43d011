//! The incoming direction of a stream: its buffer, its window and its end.
//!
//! These are all cases in which received data is discarded:
//!
//! | When | Afterwards |
//! |---|---|
//! | After `shutdown(Read)` | Reads report the end |
//! | The stream is released, as at process exit | Every read fails |
//! | The connection is evicted | Every read fails |
//!
//! Invariant: except after `shutdown(Read)`, no read reports the end once received data is lost.

mod data;
mod lead;
mod limit;
mod tuner;
mod window;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::lead::Lead;
use self::limit::ReceiveLimit;
use self::tuner::WindowTuner;
use super::budget::Account;
use super::{Assembler, RecvCredit, RecvHalf, Wake};
use crate::config::Config;
use crate::error::CloseReason;
use crate::time::Time;
use crate::wire::Offset;

pub(crate) use self::data::{Received, Refusal};
pub(crate) use self::window::{Advertisement, ReceiveConditions, SMALL_WINDOW, first_window};

/// Owns all state of the incoming stream.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Receiver {
    buffer: Assembler,
    half: RecvHalf,
    credit: RecvCredit,
    limit: ReceiveLimit,
    tuner: WindowTuner,
    lead: Lead,
    /// The value of `rcv_nxt` at `shutdown(Read)`. Data beyond this offset is discarded.
    shut_at: Option<Offset>,
    truncation: Option<Truncation>,
    /// The count of unread bytes in the last ACK block that this side sent.
    reported_unread: u32,
    /// The peer has asked this side to buffer the unsent rest of its closed stream.
    takes_remainder: bool,
}

/// Why a read returns no data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NoData {
    /// More may arrive.
    Blocked,
    /// Everything up to the FIN, or up to `shutdown(Read)`, has been read.
    End,
    /// The connection failed before the stream was complete.
    Reset,
    Truncated(Truncation),
}

/// Why the application can no longer read the whole incoming stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Truncation {
    Released,
    Evicted,
}

impl Truncation {
    pub(crate) fn reason(self) -> CloseReason {
        match self {
            Truncation::Released => CloseReason::Discarded,
            Truncation::Evicted => CloseReason::Resources("memory of the endpoint"),
        }
    }
}

impl Receiver {
    pub(crate) fn new(now: Time, config: &Config) -> Self {
        Receiver {
            buffer: Assembler::new(),
            half: RecvHalf::Open,
            credit: RecvCredit::new(config.receive_window()),
            limit: ReceiveLimit::default(),
            tuner: WindowTuner::new(now, config),
            lead: Lead::default(),
            shut_at: None,
            truncation: None,
            reported_unread: 0,
            takes_remainder: false,
        }
    }

    /// Moves data into `buf`, which must not be empty.
    #[inline]
    pub(crate) fn read(&mut self, buf: &mut [u8]) -> Result<usize, NoData> {
        let read = self.buffer.read(buf);
        self.on_read(read)
    }

    /// Passes up to `max` bytes to `put`. `max` must not be 0.
    pub(crate) fn read_parts(
        &mut self,
        max: usize,
        put: impl FnMut(&[u8]),
    ) -> Result<usize, NoData> {
        let read = self.buffer.read_parts(max, put);
        self.on_read(read)
    }

    #[inline]
    fn on_read(&mut self, len: usize) -> Result<usize, NoData> {
        if len == 0 {
            return Err(self.no_data());
        }
        self.discard_after_shutdown();
        Ok(len)
    }

    /// Reads up to `max` bytes, which must not be 0. They may share their receive buffer, unless memory
    /// is short.
    pub(crate) fn read_bytes(&mut self, max: usize, account: &Account) -> Result<Bytes, NoData> {
        let lent = match account.is_tight() {
            true => None,
            false => self.buffer.lend(max, |slab| account.lend(slab)),
        };
        let read = lent.unwrap_or_else(|| self.buffer.read_bytes(max));
        self.on_read(read.len()).map(|_| read)
    }

    /// Like [`Receiver::read`], but does not consume the data.
    pub(crate) fn peek(&mut self, buf: &mut [u8]) -> Result<usize, NoData> {
        match self.buffer.peek(buf) {
            0 => Err(self.no_data()),
            read => Ok(read),
        }
    }

    /// As in Linux TCP, a received FIN takes precedence over a later failure.
    #[inline]
    fn no_data(&mut self) -> NoData {
        if let Some(cause) = self.truncation {
            return NoData::Truncated(cause);
        }
        self.half.on_end_read();
        match self.half {
            RecvHalf::Reset => NoData::Reset,
            half if half.is_complete() || self.shut_at.is_some() => NoData::End,
            _ => NoData::Blocked,
        }
    }

    /// Ends the stream after the data that is readable now.
    pub(crate) fn shutdown(&mut self) -> Wake {
        let is_first = self.shut_at.is_none();
        self.shut_at.get_or_insert(self.rcv_nxt());
        Wake::reader_if(is_first)
    }

    /// Records that the connection has failed. Received data stays readable.
    pub(crate) fn reset(&mut self) -> Wake {
        if !self.is_complete() {
            self.half = RecvHalf::Reset;
        }
        Wake::reader_if(true)
    }

    /// Discards the unread data, and makes every later read fail.
    pub(crate) fn truncate(&mut self, cause: Truncation) -> Wake {
        match cause {
            // Keep tracking the peer's data, because it must be acknowledged for as long as this
            // side is still delivering its own data.
            Truncation::Released => _ = self.buffer.discard(),
            Truncation::Evicted => self.buffer.clear(),
        }
        self.truncation.get_or_insert(cause);
        Wake::reader_if(true)
    }

    /// Truncates a released stream, unless the application has read all that it wanted.
    pub(crate) fn abandon(&mut self) -> Wake {
        match self.has_read_up_to_shutdown() {
            true => Wake::default(),
            false => self.truncate(Truncation::Released),
        }
    }

    /// Discards what arrived after `shutdown(Read)`, once everything before it has been read.
    #[inline]
    fn discard_after_shutdown(&mut self) {
        if self.has_read_up_to_shutdown() {
            self.buffer.discard();
        }
    }

    fn has_read_up_to_shutdown(&self) -> bool {
        self.shut_at.is_some_and(|at| self.read_offset() >= at)
    }

    /// Frees unused memory.
    pub(crate) fn shrink(&mut self) {
        self.buffer.shrink();
    }

    /// Returns whether a read would not block.
    #[inline]
    pub(crate) fn is_readable(&self) -> bool {
        self.unread() > 0 || self.is_ended()
    }

    /// Returns whether no more data will become readable.
    #[inline]
    pub(crate) fn is_ended(&self) -> bool {
        self.is_complete()
            || self.half == RecvHalf::Reset
            || self.shut_at.is_some()
            || self.truncation.is_some()
    }

    /// Returns whether all data and the FIN have arrived.
    pub(crate) fn is_complete(&self) -> bool {
        self.half.is_complete()
    }

    pub(crate) fn half(&self) -> RecvHalf {
        self.half
    }

    pub(crate) fn buffer(&self) -> &Assembler {
        &self.buffer
    }

    pub(crate) fn read_offset(&self) -> Offset {
        self.buffer.read_offset()
    }

    pub(crate) fn rcv_nxt(&self) -> Offset {
        self.buffer.rcv_nxt()
    }

    #[inline]
    pub(crate) fn highest(&self) -> Offset {
        self.buffer.highest()
    }

    #[inline]
    pub(crate) fn unread(&self) -> usize {
        self.buffer.unread()
    }

    #[inline]
    pub(crate) fn memory(&self) -> usize {
        self.buffer.memory()
    }
}

#[cfg(test)]
mod tests;
