//! Chooses the bytes of the next packet, within the peer's window.

use std::ops::Range;

use super::Sender;
use crate::stream::SendHalf;
use crate::wire::Offset;

/// A packet with this much payload is worth sending even if it is not full. On loopback a full
/// packet has 64 KiB, which is often the whole window.
const WORTH_SENDING: u64 = 16 << 10;

/// What the stream has to send. Retransmissions go before new data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Next {
    Lost,
    New,
    /// New data waits for the peer's window.
    Blocked,
    /// Only the FIN, which needs no space in that window.
    Fin,
    Nothing,
}

impl Sender {
    /// Returns what to send, if a full packet has room for `room` bytes of the stream.
    #[inline]
    pub(crate) fn next(&self, room: impl FnOnce() -> u64) -> Next {
        match self.unsent() {
            _ if self.has_lost() => Next::Lost,
            0 if self.half == SendHalf::FinQueued => Next::Fin,
            0 => Next::Nothing,
            _ if self.end() <= self.limit() || self.may_send_part(room()) => Next::New,
            _ => Next::Blocked,
        }
    }

    /// Applies silly window avoidance (RFC 9293 s3.8.6.2.1).
    fn may_send_part(&self, room: u64) -> bool {
        let (snd_nxt, enough) = (self.snd_nxt(), room.min(WORTH_SENDING));
        (self.may_send_small && snd_nxt < self.limit())
            || self.credit.is_worth_sending(snd_nxt, self.unsent(), enough)
    }

    /// Takes up to `max` bytes that were declared lost.
    pub(crate) fn take_lost(&mut self, max: usize) -> Option<Range<Offset>> {
        self.buffer.take_lost(max)
    }

    /// Takes up to `max` unsent bytes that fit the peer's window.
    #[inline]
    pub(crate) fn take_new(&mut self, max: usize) -> Option<Range<Offset>> {
        self.buffer.take_new(max, self.limit())
    }

    /// Takes up to `max` of the oldest unacknowledged bytes, for a probe.
    pub(crate) fn take_oldest(&mut self, max: usize) -> Option<Range<Offset>> {
        self.buffer.take_oldest(max)
    }

    /// Records a DATA packet. Returns true if it repeats the FIN.
    #[inline]
    pub(crate) fn on_sent(&mut self, fin: bool) -> bool {
        self.may_send_small = false;
        if fin {
            self.half.on_fin_sent();
        }
        fin && std::mem::replace(&mut self.fin_ever_sent, true)
    }

    /// Handles the zero-window timer. Returns true if the window allows a small segment, which then
    /// replaces the PROBE.
    pub(crate) fn on_zero_window(&mut self) -> bool {
        self.window_probes = self.window_probes.saturating_add(1);
        let has_room = self.snd_nxt() < self.limit();
        self.may_send_small |= has_room;
        has_room
    }

    /// Asks the peer to buffer the unsent rest of the stream.
    pub(crate) fn offer_remainder(&mut self) {
        self.offers_remainder = true;
    }

    /// Returns the end of the stream while that request is open. Probes carry the offset.
    pub(crate) fn remainder_end(&self) -> Option<Offset> {
        (self.offers_remainder && self.end() > self.limit()).then_some(self.end())
    }

    /// Returns whether the application has nothing to add at `offset`, so that PSH is due.
    pub(crate) fn is_pushed_at(&self, offset: Offset) -> bool {
        offset == self.end() && !self.write_was_partial
    }

    /// Returns whether writing is shut down, and the FIN is not yet acknowledged.
    pub(crate) fn owes_fin(&self) -> bool {
        matches!(self.half, SendHalf::FinQueued | SendHalf::FinSent)
    }

    pub(crate) fn has_lost(&self) -> bool {
        self.buffer.has_lost()
    }

    /// Returns the right edge of the peer's window.
    pub(crate) fn limit(&self) -> Offset {
        self.credit.limit()
    }

    /// Returns the end offset of all data sent so far, counting the FIN as one byte.
    pub(crate) fn sent_end(&self) -> Offset {
        self.snd_nxt().plus(self.fin_ever_sent.into())
    }

    pub(crate) fn window_probes(&self) -> u32 {
        self.window_probes
    }
}
