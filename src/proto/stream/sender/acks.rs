//! Applies what the peer has acknowledged, and what was lost.

#![deny(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    clippy::as_conversions
)]

use std::ops::Range;
use std::time::Duration;

use super::{SendConditions, Sender};
use crate::stream::budget::Account;
use crate::stream::{SendHalf, Wake};
use crate::time::Nanos;
use crate::wire::{AckFields, Offset};

/// If bursts of writes are at most this far apart, the send buffer keeps its memory between them.
const BURST_GAP_MAX: Nanos = Nanos::of(Duration::from_millis(20));

/// The effect of the cumulative fields of an ACK block.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cumulative {
    pub(crate) wake: Wake,
    pub(crate) has_window_advanced: bool,
}

impl Sender {
    /// Precedes the ranges of an ACK. `gap` returns how long the writer had paused before that data.
    #[inline]
    pub(crate) fn before_ack(&mut self, account: &Account, gap: impl FnOnce() -> Nanos) {
        if self.buffer.is_between_bursts() {
            self.buffer
                .before_ack(gap() < BURST_GAP_MAX && !account.is_tight());
        }
    }

    /// Frees acknowledged data. [`Sender::poll_writer`] must follow the last range of an ACK.
    #[inline(always)]
    pub(crate) fn on_acked(&mut self, range: Range<Offset>) -> Wake {
        let before = self.snd_una();
        self.buffer.on_acked(range);
        let has_advanced = self.snd_una() > before;
        // If memory is still short, the next write sets this again.
        self.lacks_memory &= !has_advanced;
        Wake::delivery_if(has_advanced)
    }

    /// Queues the contents of a lost packet again.
    pub(crate) fn on_lost(&mut self, range: Range<Offset>, fin: bool) {
        self.buffer.on_lost(range);
        if fin {
            self.half.on_fin_lost();
        }
    }

    /// Applies the offset, window and unread count of an ACK block. They make up for any earlier ACK
    /// that was lost.
    #[inline]
    pub(crate) fn on_cumulative(
        &mut self,
        fields: &AckFields,
        account: &Account,
        path: impl Fn() -> SendConditions,
    ) -> Cumulative {
        let mut wake = Wake::default();
        if fields.ack_offset > self.snd_una() {
            wake = self.on_acked(self.snd_una()..fields.ack_offset);
        }
        if self.fin_ever_sent && fields.ack_offset == self.end().plus(1) {
            self.half.on_fin_acked();
            wake.delivery = true;
        }
        if std::mem::replace(&mut self.is_peer_short, fields.dropped) != fields.dropped {
            self.tune(account, path());
            wake.writer = !fields.dropped && self.writer_waits;
        }
        if fields.dropped {
            self.credit.withdraw(fields.ack_offset, fields.window);
        }
        let has_window_advanced = self.credit.update(fields.ack_offset, fields.window);
        if has_window_advanced {
            self.window_probes = 0;
        }
        self.fit_to_window();
        let received = fields.ack_offset.min(self.end());
        let read = Offset::new(received.get().saturating_sub(u64::from(fields.unread)));
        if read >= self.read_by_peer {
            wake.delivery |= read > self.read_by_peer;
            self.read_by_peer = read;
            self.unread_at_peer = fields.unread;
        }
        wake.writer |= self.poll_writer(path).writer;
        Cumulative {
            wake,
            has_window_advanced,
        }
    }

    /// Returns whether all written data, and the FIN if one is due, is acknowledged.
    #[inline]
    pub(crate) fn is_all_acked(&self) -> bool {
        self.snd_una() == self.end() && matches!(self.half, SendHalf::Open | SendHalf::FinAcked)
    }

    pub(crate) fn is_all_read_by_peer(&self) -> bool {
        self.read_by_peer >= self.end()
    }

    pub(crate) fn unread_at_peer(&self) -> u32 {
        self.unread_at_peer
    }

    pub(crate) fn is_peer_short(&self) -> bool {
        self.is_peer_short
    }
}
