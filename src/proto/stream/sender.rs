//! The outgoing direction of a stream: its buffer, the peer's window and its end.
//!
//! Invariant: a blocked writer is woken. It waits for an ACK or a window update, or for
//! [`Sender::retry_memory`] if it lacks memory.
//!
//! Most calls need no [`SendConditions`], so methods take a function that returns them.

mod acks;
mod capacity;
mod segments;
mod unsent;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::budget::Account;
use super::{SendBuffer, SendCredit, SendHalf, Wake};
use crate::config::Config;
use crate::wire::{Offset, Window};

pub(crate) use self::acks::Cumulative;
pub(crate) use self::segments::Next;

/// Owns all state of the outgoing stream.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Sender {
    buffer: SendBuffer,
    /// The most bytes that may be written beyond the peer's window.
    beyond_window: usize,
    half: SendHalf,
    credit: SendCredit,
    access: Access,
    fin_ever_sent: bool,
    /// The stream offset up to which the peer's application has read.
    read_by_peer: Offset,
    unread_at_peer: u32,
    /// The backoff exponent of the zero-window probe.
    window_probes: u32,
    /// The override timer of silly window avoidance has expired, so a small segment may be sent.
    may_send_small: bool,
    /// A writer is waiting for space in the buffer.
    writer_waits: bool,
    /// The last write was only partly accepted, so more data will follow and PSH is not set.
    write_was_partial: bool,
    /// A write was refused because the endpoint's memory budget is exhausted.
    lacks_memory: bool,
    /// The peer's last ACK block reported that it is short of buffer space.
    is_peer_short: bool,
    /// This side asks the peer to buffer the unsent rest of the stream.
    offers_remainder: bool,
    /// It is not serialized, because only open connections are compacted that way.
    #[serde(skip)]
    undelivered: Undelivered,
}

/// Whether the application may write, as long as it has not shut down writing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Access {
    AfterHandshake,
    Now,
    /// The stream is released. At process exit, other threads may still try to use it.
    Never,
}

/// The written bytes that a failure has discarded.
#[derive(Clone, Copy, Debug, Default)]
struct Undelivered {
    unacked: u64,
    unsent: u64,
}

/// What the limits of the buffer depend on, apart from the stream. All sizes are in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SendConditions {
    /// The configured initial capacity.
    pub(crate) capacity_min: usize,
    pub(crate) capacity_max: usize,
    pub(crate) mss: u64,
    pub(crate) cwnd: u64,
    pub(crate) in_flight: u64,
    /// Bytes per second, or 0 if pacing is off.
    pub(crate) pacing_rate: u64,
    /// The peer is on loopback, or has a similarly low RTT.
    pub(crate) is_local: bool,
    pub(crate) is_over_tcp: bool,
}

/// The data of a write.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Source<'d> {
    Copied(&'d [u8]),
    /// Referenced until it is acknowledged, unless it is short.
    Shared(&'d Bytes),
}

/// Why a write accepts nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Unwritten {
    Closed,
    Blocked,
    /// No ACK may follow, so a timer must call [`Sender::retry_memory`].
    NoMemory,
}

impl Sender {
    pub(crate) fn new(config: &Config) -> Self {
        Sender {
            buffer: SendBuffer::new(config.send_buffer()),
            beyond_window: config.send_buffer(),
            half: SendHalf::Open,
            credit: SendCredit::new(Window::new(0)),
            access: Access::AfterHandshake,
            fin_ever_sent: false,
            read_by_peer: Offset::ZERO,
            unread_at_peer: 0,
            window_probes: 0,
            may_send_small: false,
            writer_waits: false,
            write_was_partial: false,
            lacks_memory: false,
            is_peer_short: false,
            offers_remainder: false,
            undelivered: Undelivered::default(),
        }
    }

    /// Starts accepting writes, with the window from the peer's handshake.
    pub(crate) fn open(&mut self, window: Window) -> Wake {
        self.credit = SendCredit::new(window);
        self.access = Access::Now;
        Wake::writer_if(true)
    }

    /// Queues as much as fits, and returns the number of bytes. `other_memory` returns what else
    /// `account` must cover.
    #[inline(always)]
    pub(crate) fn write(
        &mut self,
        source: Source<'_>,
        account: &mut Account,
        other_memory: impl FnOnce() -> usize,
        path: impl Fn() -> SendConditions,
    ) -> Result<usize, Unwritten> {
        if self.is_closed() {
            return Err(Unwritten::Closed);
        }
        let len = match source {
            Source::Copied(data) => data.len(),
            Source::Shared(data) => data.len(),
        };
        if len == 0 {
            return Ok(0);
        }
        if account.is_tight() {
            self.tune(account, path());
        }
        let room = self.unsent_room(len, path);
        let mut refusal = Unwritten::Blocked;
        let taken = if self.access != Access::Now || room == 0 {
            0
        } else if self.buffer.has_space_for(room)
            || account.admits(self.buffer.room_for(room).saturating_add(other_memory()))
        {
            match source {
                Source::Copied(data) => self.buffer.write(&data[..room]),
                Source::Shared(data) if room < len => self.buffer.write_bytes(&data.slice(..room)),
                Source::Shared(data) => self.buffer.write_bytes(data),
            }
        } else {
            (self.lacks_memory, refusal) = (true, Unwritten::NoMemory);
            0
        };
        self.write_was_partial = taken < len;
        self.writer_waits |= self.write_was_partial;
        if taken == 0 { Err(refusal) } else { Ok(taken) }
    }

    /// Returns whether enough of the buffer is free to wake a writer, or a write would fail at once.
    pub(crate) fn is_writable(&self, path: impl Fn() -> SendConditions) -> bool {
        let is_open = self.access == Access::Now && !self.lacks_memory;
        let wanted = self.buffer.capacity() / 3;
        (is_open && self.buffer.free() >= wanted && self.has_unsent_room(path)) || self.is_closed()
    }

    /// Asks for a wakeup, as if a write had been blocked.
    pub(crate) fn wait_for_room(&mut self) {
        self.writer_waits = true;
    }

    /// Wakes a blocked writer if it can continue. Unsent data also drains while a lost packet holds
    /// `snd_una` back, so this follows each run of loss detection.
    #[inline]
    pub(crate) fn poll_writer(&mut self, path: impl Fn() -> SendConditions) -> Wake {
        let can_continue = self.writer_waits && self.is_writable(path);
        self.writer_waits &= !can_continue;
        Wake::writer_if(can_continue)
    }

    /// Lets a writer that lacked memory try again.
    pub(crate) fn retry_memory(&mut self) -> Wake {
        Wake::writer_if(std::mem::take(&mut self.lacks_memory))
    }

    /// Queues a FIN after all written data. Further calls have no effect.
    pub(crate) fn shutdown(&mut self) -> Wake {
        Wake::writer_if(self.half.shut())
    }

    /// Refuses further writes without queueing a FIN, because a RST will follow the written data.
    pub(crate) fn refuse_writes(&mut self) -> Wake {
        self.access = Access::Never;
        Wake::writer_if(true)
    }

    /// Discards the data of a failed connection. It does not count as sent or acknowledged.
    pub(crate) fn reset(&mut self) -> Wake {
        self.half = SendHalf::Reset;
        self.undelivered = Undelivered {
            unacked: self.end().since(self.snd_una()),
            unsent: self.unsent(),
        };
        self.buffer.clear();
        Wake {
            writer: true,
            ..Wake::delivery_if(true)
        }
    }

    /// Frees unused memory.
    pub(crate) fn shrink(&mut self) {
        self.buffer.shrink();
    }

    /// Returns whether writes fail.
    pub(crate) fn is_closed(&self) -> bool {
        self.half.is_shut() || self.access == Access::Never
    }

    pub(crate) fn lacks_memory(&self) -> bool {
        self.lacks_memory
    }

    pub(crate) fn half(&self) -> SendHalf {
        self.half
    }

    pub(crate) fn buffer(&self) -> &SendBuffer {
        &self.buffer
    }

    pub(crate) fn snd_una(&self) -> Offset {
        self.buffer.snd_una()
    }

    /// Returns whether sent data awaits its ACK.
    #[inline]
    pub(crate) fn has_unacked(&self) -> bool {
        self.snd_una() < self.snd_nxt()
    }

    /// Returns whether all written data has been sent at least once.
    #[inline]
    pub(crate) fn has_sent_all(&self) -> bool {
        self.snd_nxt() == self.end()
    }

    /// Returns whether the peer's window allows data that has yet to be sent.
    #[inline]
    pub(crate) fn has_unsent_in_window(&self) -> bool {
        self.end().min(self.limit()) > self.snd_nxt()
    }

    pub(crate) fn snd_nxt(&self) -> Offset {
        self.buffer.snd_nxt()
    }

    pub(crate) fn end(&self) -> Offset {
        self.buffer.end()
    }

    pub(crate) fn unsent(&self) -> u64 {
        self.end().since(self.snd_nxt())
    }

    pub(crate) fn bytes_sent(&self) -> u64 {
        self.snd_nxt().get() - self.undelivered.unsent
    }

    pub(crate) fn bytes_acked(&self) -> u64 {
        self.snd_una().get() - self.undelivered.unacked
    }

    #[inline]
    pub(crate) fn memory(&self) -> usize {
        self.buffer.memory()
    }
}

#[cfg(test)]
mod tests;
