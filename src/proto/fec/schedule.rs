//! Decides when and how much to repair, for all codes.
//!
//! New data needs as many repair packets as `redundancy.rs` says. A large block gets them at once.
//! A small message gets them in *rounds*, one packet each. A round covers all recent data that is
//! unacknowledged, so the first round of one message is also the second of the message before it.
//!
//! A block begins where the peer's reports end, because the losses before that are known. Their
//! retransmissions are sent twice instead, so that the loss of one costs no further round trip.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use super::format::{self, HEADER_BYTES, MARK, NOTICE, copy_payload};
use super::redundancy::sparse_cells;
use super::sparse::{CELLS_MAX, SparseRepair};
use super::{Budget, SlidingRepair, repair_packets};
use crate::limits::REPAIR_BLOCK_BYTES_MAX;
use crate::range_set::RangeSet;
use crate::stream::SendBuffer;
use crate::time::Time;
use crate::wire::{Offset, len_u64, range_len};

/// Repair packets are delayed by the RTT divided by this number. The delay lets several small
/// writes share them, and keeps a short burst of loss from dropping them with the data.
const DELAY_PARTS: u32 = 8;
const DELAY_MAX: Duration = Duration::from_millis(10);
/// Without new data, the next round follows after the RTT divided by this number.
const SPACING_PARTS: u32 = 4;
const SPACING_MIN: Duration = Duration::from_millis(20);
/// A round covers at most this much data. That holds the longest gap that a receiver restores, and
/// the messages whose rounds it needs for that. The CPU time grows with it.
const WINDOW_BYTES: usize = 3_072;
/// A small flight is protected again after each of this many probe timeouts in a row.
const TIMEOUTS_MAX: u32 = 3;

/// What the schedule needs to know of the stream and the path. Offsets count the FIN as one byte.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flight {
    pub(crate) now: Time,
    pub(crate) acked: Offset,
    /// The end of the highest acknowledged range.
    pub(crate) reported: Offset,
    /// The end of the sent data, which is before `sent` once the FIN has been sent.
    pub(crate) data_end: Offset,
    pub(crate) sent: Offset,
    pub(crate) rtt: Duration,
    /// The loss rate, or `None` if it is too high for repair.
    pub(crate) loss: Option<f64>,
    /// The number of probe timeouts in a row.
    pub(crate) timeouts: u32,
    pub(crate) is_ack_due: bool,
    /// The largest payload of a packet.
    pub(crate) room: usize,
}

impl Flight {
    /// Returns the number of repair packets that one packet needs.
    fn copies(&self) -> u16 {
        self.loss.map_or(0, |it| repair_packets(1, it))
    }

    /// Returns the number of cells of the sparse code that a block of `len` bytes needs.
    fn cells(&self, len: usize) -> usize {
        self.loss.map_or(0, |it| sparse_cells(len, self.room, it))
    }

    /// Returns whether one round could restore all data from `start` on.
    fn is_small_from(&self, start: Offset) -> bool {
        self.data_end.len_since(start) <= SlidingRepair::gap_max(self.room)
    }

    /// Returns the last `bytes` of the data, as far as they are unacknowledged.
    fn tail(&self, bytes: usize) -> Range<Offset> {
        let start = Offset::new(self.data_end.get().saturating_sub(len_u64(bytes)));
        self.acked.clamp(start, self.data_end)..self.data_end
    }
}

/// What to send next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Due {
    Nothing,
    At(Time),
    /// A repair packet with a payload of this size.
    Repair(usize),
    FinCopy,
}

/// A repair packet that is ready to be sent.
#[derive(Debug)]
pub(crate) struct Outgoing {
    pub(crate) range: Range<Offset>,
    pub(crate) payload: Vec<u8>,
}

impl Outgoing {
    /// Returns the value of the `offset` field.
    pub(crate) fn id(&self) -> u64 {
        self.range.start.get() | MARK
    }
}

/// The repair that the sent data still needs.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    /// The offset up to which repair has begun.
    protected: Offset,
    /// When the repair of later data begins, if there is any.
    starts_at: Option<Time>,
    /// For each coming round, the longest gap that it must restore.
    rounds: VecDeque<usize>,
    /// When the latest packets were encoded.
    encoded_at: Time,
    /// The payloads that are still to be sent, and the range that they all protect.
    ready: VecDeque<Vec<u8>>,
    ready_for: Range<Offset>,
    /// The latest range below `protected` that has got no repair.
    skipped: Range<Offset>,
    /// The retransmissions of unprotected data that have no copy yet.
    uncopied: RangeSet,
    has_announced: bool,
    pub(crate) budget: Budget,
    fin_copies: u16,
    key: u16,
    timeouts: u32,
}

impl Schedule {
    /// Notes new data, and drops the repair that can no longer help.
    pub(crate) fn update(&mut self, flight: &Flight) {
        let has_timed_out =
            std::mem::replace(&mut self.timeouts, flight.timeouts) < flight.timeouts;
        if self.protected < flight.acked || has_timed_out && flight.is_small_from(flight.acked) {
            self.protected = flight.acked;
        }
        let delay = (flight.rtt / DELAY_PARTS).min(DELAY_MAX);
        self.starts_at =
            (self.protected < flight.sent).then(|| self.starts_at.unwrap_or(flight.now + delay));
        // After a round trip, a retransmission would arrive just as soon.
        if flight.now > self.encoded_at + flight.rtt || flight.acked >= self.protected {
            self.rounds.clear();
            self.ready.clear();
            self.fin_copies = 0;
        }
        if self.ready_for.end <= flight.acked || self.next_len() > Some(flight.room) {
            self.ready.clear();
        }
        self.uncopied.remove_below(flight.acked.get());
    }

    /// Prepares a notice, and returns true, if `unsent` bytes are the first that may get a coded block.
    /// A peer that has seen no loss would not retain the bytes that it needs to decode it.
    pub(crate) fn announce(&mut self, flight: &Flight, unsent: usize) -> bool {
        let is_due = !self.has_announced && unsent > flight.room;
        if is_due {
            self.has_announced = true;
            self.ready.push_front(format::join([0, NOTICE, 0], &[]));
        }
        is_due
    }

    /// Notes a retransmission.
    pub(crate) fn on_retransmitted(&mut self, range: Range<Offset>) {
        if range.end > self.protected || self.skipped.contains(&range.start) {
            self.uncopied.insert(range.start.get()..range.end.get());
        }
    }

    /// Returns whether a retransmission that is still unacknowledged should get a copy.
    pub(crate) fn wants_copy(&mut self, flight: &Flight, buffer: &SendBuffer) -> bool {
        flight.loss.is_some() && flight.timeouts == 0 && self.next_copy(buffer).is_some()
    }

    /// Takes up to `max` bytes of that retransmission.
    pub(crate) fn take_copy(&mut self, max: usize, buffer: &SendBuffer) -> Option<Range<Offset>> {
        let range = self.next_copy(buffer)?;
        let end = range.end.min(range.start.plus_len(max));
        self.uncopied.remove_below(end.get());
        Some(range.start..end)
    }

    fn next_copy(&mut self, buffer: &SendBuffer) -> Option<Range<Offset>> {
        loop {
            let range = self.uncopied.first()?;
            match buffer.first_unacked(Offset::new(range.start)..Offset::new(range.end)) {
                Some(range) => return Some(range),
                None => self.uncopied.pop_first(),
            };
        }
    }

    /// Returns roughly the size of the next payload, without encoding it.
    pub(crate) fn expected_len(&self, flight: &Flight) -> usize {
        let round = self.rounds.front().copied().unwrap_or(0);
        let gap = flight.sent.len_since(self.protected).max(round);
        self.next_len().unwrap_or(gap.min(flight.room))
    }

    /// Encodes what is due, and returns what to send.
    pub(crate) fn poll(&mut self, flight: &Flight, buffer: &SendBuffer) -> Due {
        let is_small = flight.is_small_from(self.protected);
        if flight.timeouts > if is_small { TIMEOUTS_MAX } else { 0 } {
            return Due::Nothing;
        }
        if self.ready.is_empty() && self.fin_copies == 0 {
            let at = match self.starts_at {
                // The ACK would need a packet of its own.
                Some(_) if is_small && flight.is_ack_due => flight.now,
                Some(at) => at,
                None if self.rounds.is_empty() => return Due::Nothing,
                None => self.encoded_at + (flight.rtt / SPACING_PARTS).max(SPACING_MIN),
            };
            if flight.now < at {
                return Due::At(at);
            }
            match is_small {
                true => self.encode_round(flight, buffer),
                false => self.encode_block(flight, buffer),
            }
            if self.protected.max(flight.data_end) < flight.sent {
                self.fin_copies = flight.copies();
            }
            (self.protected, self.starts_at, self.encoded_at) = (flight.sent, None, flight.now);
        }
        match self.next_len() {
            Some(len) => Due::Repair(len),
            None if self.fin_copies > 0 => Due::FinCopy,
            None => Due::Nothing,
        }
    }

    fn encode_round(&mut self, flight: &Flight, buffer: &SendBuffer) {
        if let new @ 1.. = flight.data_end.len_since(self.protected) {
            self.rounds.resize(flight.copies().into(), 0);
            self.rounds.iter_mut().for_each(|it| *it = new.max(*it));
        }
        let range = flight.tail(WINDOW_BYTES);
        let Some(gap) = self.rounds.pop_front().filter(|_| !range.is_empty()) else {
            return;
        };
        let (data, gap) = (
            buffer.slices(range.clone()).concat(),
            gap.min(SlidingRepair::gap_max(flight.room)),
        );
        self.key = self.key.wrapping_add(1);
        let payload = match data.len() <= gap {
            true => copy_payload(&data),
            false => {
                SlidingRepair::encode(range.start, &data, gap, self.key).map(|it| it.payload())
            }
        };
        self.ready.extend(payload);
        self.ready_for = range;
    }

    fn encode_block(&mut self, flight: &Flight, buffer: &SendBuffer) {
        // A message that still lacks rounds gets the protection of this block instead.
        let earlier = self.rounds.drain(..).sum::<usize>();
        let new = flight.data_end.len_since(self.protected);
        let mut len = (new.saturating_add(earlier))
            .min(flight.data_end.len_since(flight.reported))
            .min(REPAIR_BLOCK_BYTES_MAX);
        while flight.cells(len) > CELLS_MAX {
            len -= len / 4;
        }
        let range = flight.tail(len);
        let payloads = block_payloads(flight, &buffer.slices(range.clone()), range_len(&range));
        self.ready.extend(payloads.unwrap_or_default());
        let covered_from = match self.ready.is_empty() {
            true => range.end,
            false => range.start,
        };
        if self.protected < covered_from {
            self.skipped = self.protected..covered_from;
        }
        self.ready_for = range;
    }

    /// Returns the size of the payload that [`Self::take`] returns.
    pub(crate) fn next_len(&self) -> Option<usize> {
        self.ready.front().map(Vec::len)
    }

    pub(crate) fn take(&mut self) -> Option<Outgoing> {
        Some(Outgoing {
            payload: self.ready.pop_front()?,
            range: self.ready_for.clone(),
        })
    }

    pub(crate) fn on_fin_copy_sent(&mut self) {
        self.fin_copies -= 1;
    }

    /// Returns the bytes of memory held.
    pub(crate) fn memory(&self) -> usize {
        // Only the last payload of a block is shorter than the others.
        self.ready.len() * self.next_len().unwrap_or(0) + self.uncopied.memory()
    }
}

/// Returns the payloads that protect a block of `len` bytes, if it needs any.
fn block_payloads(flight: &Flight, data: &[&[u8]], len: usize) -> Option<Vec<Vec<u8>>> {
    if len > 0 && HEADER_BYTES + len <= flight.room {
        let copies = flight.copies().into();
        return Some(vec![copy_payload(&data.concat())?; copies]);
    }
    let cells = flight.cells(len);
    SparseRepair::encode(data, cells, flight.room)
}

#[cfg(test)]
mod tests;
