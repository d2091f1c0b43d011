//! Sizes the receive window, and decides what an ACK block says about the stream.

use super::Receiver;
use super::tuner::Round;
use crate::limits::REMAINDER_BYTES_MAX;
use crate::stream::budget::Account;
use crate::stream::{RecvCredit, RecvHalf};
use crate::time::{Nanos, Time};
use crate::wire::{Offset, Window, len_u64};

/// The window is this multiple of the stream range from the first gap to the highest byte received.
const HELD_MULTIPLE: u64 = 2;
/// The window is at most this multiple of all that the application has read. That bounds it for a
/// peer that never fills a gap.
const READ_MULTIPLE: u64 = 8;
/// A lead that data behind a gap has earned is at most this multiple of all that was really read.
const AWAITED_MULTIPLE: u64 = 64;
/// A lead may reach this many initial windows after any read, because an early gap stops reading.
const INITIAL_MULTIPLE: u64 = 4;
/// The smallest window that memory pressure leaves, in bytes. A few packets keep the stream moving.
pub(crate) const SMALL_WINDOW: u32 = 16 << 10;

/// Returns the window to offer in a handshake, for a connection with this share of the memory. It has
/// only two values, because a cookie tells only two apart.
pub(crate) fn first_window(configured: u32, share: usize) -> u32 {
    match u64::from(configured) <= len_u64(share) {
        true => configured,
        false => configured.min(SMALL_WINDOW),
    }
}

/// What the size of the window depends on, apart from the stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReceiveConditions {
    pub(crate) rtt: Option<Nanos>,
    pub(crate) min_rtt: Option<Nanos>,
    pub(crate) is_loopback: bool,
    /// The path holds most of the data in flight, so the window need not fit in the socket buffer.
    pub(crate) is_far: bool,
    /// The total number of packets received.
    pub(crate) packets: u64,
    pub(crate) mss: u64,
}

/// The fields of an ACK block that describe the stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Advertisement {
    pub(crate) ack_offset: Offset,
    pub(crate) window: Window,
    pub(crate) unread: u32,
    /// The driver's limit holds the peer back, rather than an application that does not read.
    pub(crate) is_limited: bool,
}

impl Receiver {
    /// Sets the window that the handshake advertises, before any data has arrived.
    pub(crate) fn set_first_window(&mut self, window: u32) {
        debug_assert!(
            self.highest() == Offset::ZERO,
            "the edge must not move back"
        );
        self.credit = RecvCredit::new(window);
    }

    /// Offers the peer nothing from `limit` on. Data up to the edge of the window is still accepted.
    pub(crate) fn set_limit(&mut self, limit: Option<Offset>) {
        self.limit.set(limit);
    }

    pub(crate) fn set_socket_buffer(&mut self, bytes: u64) {
        self.tuner.set_socket_buffer(bytes);
    }

    /// Returns what to put in an ACK block, and records it as sent.
    #[inline]
    pub(crate) fn advertise(&mut self, mss: u64, account: &Account) -> Advertisement {
        let ack_offset = self.ack_offset();
        let edge = self.credit.advertise(self.window_start(account), mss);
        let offered = self.limit.offer(edge);
        self.reported_unread = u32::try_from(self.buffer.never_read()).unwrap_or(u32::MAX);
        let has_window = || edge.since(ack_offset) >= self.window() / 2;
        Advertisement {
            ack_offset,
            window: Window::saturating(offered.since(ack_offset)),
            unread: self.reported_unread,
            is_limited: offered < edge || (self.limit.is_set() && has_window()),
        }
    }

    /// Returns whether the peer needs a window update at once.
    #[inline(always)]
    pub(crate) fn wants_update(&self, mss: u64, account: &Account) -> bool {
        let (rcv_nxt, edge) = (self.rcv_nxt(), self.edge());
        // Without a receive limit, no update is due while over half of the window is open.
        if edge.since(rcv_nxt) > self.window() / 2 && !self.limit.is_applied() {
            return false;
        }
        let start = self.window_start(account);
        self.half.final_size().is_none()
            && (self.credit.wants_update(rcv_nxt, start, mss)
                || self.limit.wants_update(self.highest(), edge))
    }

    /// Returns whether the application has read all data that the last ACK block reported as unread.
    #[inline]
    pub(crate) fn has_read_report(&self) -> bool {
        self.reported_unread > 0 && self.buffer.never_read() == 0
    }

    /// Returns true once for each such report, if it needs an ACK of its own. It needs none if the
    /// peer has data beyond the given offset and waits for the limit, because a window update follows.
    #[inline]
    pub(crate) fn take_read_report(&mut self, peer_has_more: impl FnOnce(Offset) -> bool) -> bool {
        let is_due =
            self.has_read_report() && !(self.limit.is_applied() && peer_has_more(self.highest()));
        if is_due {
            self.reported_unread = 0;
        }
        is_due
    }

    pub(crate) fn on_rtt_sample(&mut self, now: Time) {
        self.tuner.on_sample(now, self.rcv_nxt());
    }

    pub(crate) fn is_tuning_due(&self, now: Time) -> bool {
        self.tuner.is_due(now)
    }

    /// Resizes the window. Returns true if a PROBE should be sent to get an RTT sample.
    #[inline]
    pub(crate) fn tune(&mut self, now: Time, path: ReceiveConditions, account: &Account) -> bool {
        let window = self.window() - self.lead.replace(0);
        self.lead.on_round(self.read_offset(), path.is_far);
        let tuned = self.tuner.on_round(Round {
            now,
            rtt: path.rtt,
            min_rtt: path.min_rtt,
            is_loopback: path.is_loopback,
            read: self.read_offset(),
            received: self.rcv_nxt(),
            packets: path.packets,
            mss: path.mss,
            window,
        });
        let window = match self.buffer.gaps() > 0 && path.is_far {
            true => tuned.window.max(self.window_for_gaps()),
            false => tuned.window,
        };
        let share = len_u64(account.share()).max(SMALL_WINDOW.into());
        self.credit.set_window(window.min(share));
        tuned.wants_sample && self.half.final_size().is_none()
    }

    /// Returns the window that lets the peer keep sending while it fills the gaps.
    ///
    /// Under heavy loss, some segment of each flight is lost three or four times. The application reads
    /// nothing for as many round trips, so a window that is sized by the read rate stops the sender.
    fn window_for_gaps(&self) -> u64 {
        let held = self.highest().since(self.rcv_nxt());
        held.saturating_mul(HELD_MULTIPLE)
            .min(self.read_offset().get().saturating_mul(READ_MULTIPLE))
            .min(self.tuner.max())
    }

    /// Updates the window's lead. Call it after data has arrived or was read.
    #[inline]
    pub(crate) fn keep_ahead(&mut self, account: &mut Account) {
        if self.lead.is_allowed() && self.read_offset() > Offset::ZERO {
            self.update_lead(account);
        }
    }

    #[inline(never)]
    fn update_lead(&mut self, account: &mut Account) {
        let (read, tuned) = (self.read_offset(), self.window() - self.lead.replace(0));
        // Data behind a gap counts as read while the application waits for it.
        let awaited = match read == self.rcv_nxt() {
            true => self.highest(),
            false => read,
        };
        let earned = (awaited.get().saturating_mul(READ_MULTIPLE))
            .min(read.get().saturating_mul(AWAITED_MULTIPLE));
        let most = earned.max(INITIAL_MULTIPLE * self.tuner.initial());
        // Credit cannot be taken back, so the peer may fill all that was offered.
        let (wanted, offered) = match self.half.final_size() {
            None => (
                self.lead
                    .wanted_window(read, self.rcv_nxt(), self.highest()),
                self.edge(),
            ),
            Some(_) => (0, self.highest()),
        };
        let wanted = wanted.min(most).min(self.tuner.max()).saturating_sub(tuned);
        let lead = account.reserve_lead(wanted, offered.since(read.plus(tuned)));
        self.lead.replace(lead);
        self.credit.set_window(tuned + lead);
    }

    /// Returns the window to its initial size. Credit that was already advertised stays valid.
    pub(crate) fn on_idle(&mut self, account: &mut Account) {
        self.lead.on_idle(self.read_offset());
        self.credit.set_window(self.tuner.initial());
        let end = self.read_offset().plus(self.window());
        account.reserve_lead(0, self.highest().since(end));
    }

    /// Returns the cumulative offset for an ACK block. As in TCP, the FIN counts as one byte.
    pub(crate) fn ack_offset(&self) -> Offset {
        match self.half {
            RecvHalf::AllReceived(size) | RecvHalf::AllRead(size) => size.plus(1),
            _ => self.rcv_nxt(),
        }
    }

    pub(crate) fn window(&self) -> u64 {
        self.credit.window()
    }

    /// Returns the offset up to which data is accepted.
    pub(crate) fn edge(&self) -> Offset {
        self.credit.edge()
    }

    /// Returns how far the window would let the peer send, without the driver's limit.
    pub(crate) fn window_end(&self, account: &Account) -> Offset {
        self.window_start(account)
            .plus(self.window())
            .max(self.edge())
    }

    /// Returns whether less than a quarter of the window is on offer. A sender does not use a small
    /// one (RFC 9293 s3.8.6.2).
    #[inline]
    pub(crate) fn blocks_peer(&self) -> bool {
        self.limit.offered_or(self.edge()).since(self.highest()) < self.window() / 4
    }

    /// Returns the offset at which the receive window starts.
    ///
    /// While this side buffers the rest of an exiting peer's stream, the window advances as if the
    /// buffered bytes had been read. The peer therefore never has more than one window of unused
    /// credit, and many peers together cannot overrun the memory budget.
    fn window_start(&self, account: &Account) -> Offset {
        let read = self.read_offset();
        if self.takes_remainder && account.is_half_free() {
            self.rcv_nxt().min(read.plus(REMAINDER_BYTES_MAX))
        } else {
            read
        }
    }
}
