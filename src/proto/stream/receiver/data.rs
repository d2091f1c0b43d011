//! Takes in the peer's data.
//!
//! Before the buffer grows, a method calls `reserve` with the most memory that it may then hold.

#![deny(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    clippy::as_conversions
)]

use std::sync::Arc;

use super::Receiver;
use crate::error::PeerFault;
use crate::stream::Wake;
use crate::wire::{Data, PacketRun, Slab};

/// The effect of a segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Received {
    pub(crate) wake: Wake,
    pub(crate) has_new_bytes: bool,
    /// It carried data or a FIN, but nothing new.
    pub(crate) is_duplicate: bool,
    pub(crate) is_out_of_order: bool,
    /// It follows a gap or fills one.
    pub(crate) is_among_gaps: bool,
    /// It is the first FIN or fills the last gap, so the peer needs an ACK at once.
    pub(crate) is_urgent: bool,
}

/// Why a segment must not be acknowledged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Refusal {
    /// It does not fit the window or the memory. If it had a FIN, the final size stays recorded.
    NoRoom,
    Fault(PeerFault),
}

impl Receiver {
    /// Takes one segment.
    #[inline(always)]
    pub(crate) fn on_data(
        &mut self,
        data: &Data<'_>,
        fin: bool,
        reserve: impl FnOnce(usize) -> bool,
    ) -> Result<Received, Refusal> {
        let end = data.offset.plus_len(data.payload.len());
        let highest = self.highest();
        self.half.check(end, fin, highest).map_err(Refusal::Fault)?;
        let is_empty = data.payload.is_empty() && !fin;
        self.takes_remainder |= is_empty && data.offset > highest;
        let is_first_fin = fin && self.half.on_fin(end);
        let room = self.buffer.room_for(data.offset, data.payload.len());
        if room > 0 && !reserve(self.memory().saturating_add(room)) {
            return Err(Refusal::NoRoom);
        }
        let inserted = self.buffer.insert(data.offset, data.payload, self.edge());
        let inserted = inserted.map_err(|_| Refusal::NoRoom)?;
        let completes = self.half.on_received(self.rcv_nxt());
        self.discard_after_shutdown();
        Ok(Received {
            wake: Wake::reader_if(inserted.advanced > 0 || completes),
            has_new_bytes: inserted.new > 0,
            is_duplicate: inserted.new == 0 && !is_first_fin && !is_empty,
            is_out_of_order: inserted.out_of_order,
            is_among_gaps: inserted.out_of_order || inserted.filled_gap,
            is_urgent: is_first_fin || (inserted.filled_gap && self.buffer().gaps() == 0),
        })
    }

    /// Takes a run of packets that continues the stream, and fits the window and the memory. Otherwise
    /// takes nothing, and returns `None`.
    pub(crate) fn on_run(
        &mut self,
        packets: &PacketRun<'_>,
        reserve: impl FnOnce(usize) -> bool,
    ) -> Option<Wake> {
        let (first, last, edge) = (packets.first(), packets.last(), self.edge());
        let continues = first.offset == self.rcv_nxt()
            && self.buffer.gaps() == 0
            && self.half.final_size().is_none()
            && self.shut_at.is_none();
        if !continues || last.offset.plus(last.payload_len.into()) > edge {
            return None;
        }
        let room = self.buffer.room_for(first.offset, first.payload_len.into());
        let growth = room.saturating_add(packets.bytes().len());
        if room > 0 && !reserve(self.memory().saturating_add(growth)) {
            return None;
        }
        for (at, payload) in packets.payloads() {
            let inserted = self.buffer.insert(at, payload, edge);
            debug_assert!(inserted.is_ok(), "the run was checked to fit");
        }
        Some(Wake::reader_if(true))
    }

    /// Starts a receive (GRO) batch, whose data may stay in `slab`.
    #[inline]
    pub(crate) fn begin_batch(&mut self, slab: &Arc<Slab>, len: usize) {
        self.buffer.begin_receive_batch(slab, len);
    }

    #[inline]
    pub(crate) fn end_batch(&mut self) {
        self.buffer.end_receive_batch();
    }

    /// Retains the last `bytes` that were read for FEC decoding.
    pub(crate) fn keep_history(&mut self, bytes: usize) {
        self.buffer.keep_history(bytes);
    }
}
