//! Everything that a connection buffers, and the account that pays for it.
//!
//! Invariant: the account covers all memory held. Only this module can reach it, so each call that
//! may allocate goes through a method here. The connection makes the other calls on the four buffers
//! itself.

mod datagrams;
mod fec;
mod stall;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::datagrams::Datagrams;
pub(super) use self::datagrams::Flight;
use self::fec::Fec;
use self::stall::{Progress, StallState};
use crate::config::Config;
use crate::limits::heap_total;
use crate::stream::budget::{Account, Budget, IdleAccount};
use crate::stream::{
    Advertisement, Cumulative, NoData, ReceiveConditions, Received, Receiver, Refusal,
    SendConditions, Sender, Source, Unwritten, Wake, first_window,
};
use crate::time::{Nanos, Time};
use crate::wire::{AckFields, Data, Offset, PacketRun};

#[derive(Debug, Serialize, Deserialize)]
#[repr(C)]
pub(super) struct Buffers {
    pub sender: Sender,
    pub receiver: Receiver,
    pub datagrams: Datagrams,
    pub fec: Fec,
    #[serde(skip)]
    account: Account,
    stall: StallState,
}

impl Buffers {
    pub(super) fn new(now: Time, config: &Config) -> Self {
        Buffers {
            sender: Sender::new(config),
            receiver: Receiver::new(now, config),
            datagrams: Datagrams::default(),
            fec: Fec::default(),
            account: Account::default(),
            stall: StallState::Unwatched,
        }
    }

    // --- the account ---

    /// Draws all memory from an endpoint's budget.
    pub(super) fn set_budget(&mut self, budget: Arc<Budget>) {
        self.account = Account::with(budget);
    }

    /// Lowers a window that has not been announced yet, if memory is tight.
    pub(super) fn limit_first_window(&mut self, configured: u32) {
        if self.account.is_tight() {
            let window = first_window(configured, self.account.share());
            self.receiver.set_first_window(window);
        }
    }

    /// Returns the bytes of memory held.
    #[inline]
    pub(super) fn memory(&self) -> usize {
        heap_total([
            self.sender.memory(),
            self.receiver.memory(),
            self.datagrams.memory(),
            self.fec.memory(),
        ])
    }

    /// Reports the memory to the budget. Growth has been admitted beforehand.
    #[inline]
    pub(super) fn settle(&mut self) {
        self.account.settle(self.memory());
    }

    /// Returns all memory that is not held to the budget.
    pub(super) fn trim(&mut self) {
        self.account.trim(self.memory());
    }

    /// Frees unused capacity.
    pub(super) fn shrink(&mut self) {
        self.sender.shrink();
        self.receiver.shrink();
        self.fec.rest();
        self.trim();
    }

    /// Returns both buffers of a quiet connection to their first sizes.
    pub(super) fn on_idle(&mut self, path: SendConditions) {
        self.receiver.on_idle(&mut self.account);
        self.sender.on_idle(&self.account, path);
    }

    /// Returns whether there is memory for what only saves time, such as FEC.
    pub(super) fn has_unused_share(&self) -> bool {
        self.account.has_unused_share()
    }

    /// Retains recently read data for FEC as far as memory allows.
    pub(super) fn keep_history(&mut self) {
        self.receiver.keep_history(self.account.history_allowance());
    }

    /// Returns whether no data is held, so that the connection can be packed.
    #[inline(always)]
    pub(super) fn is_empty(&self) -> bool {
        self.sender.snd_una() == self.sender.end()
            && self.receiver.read_offset() == self.receiver.highest()
            && self.datagrams.is_empty()
            && !self.fec.is_restoring()
    }

    pub(super) fn pack_account(&mut self) -> IdleAccount {
        IdleAccount::new(std::mem::take(&mut self.account))
    }

    pub(super) fn unpack_account(&mut self, mut account: IdleAccount) {
        self.account = account.take();
    }

    // --- sending ---

    #[inline]
    pub(super) fn write(
        &mut self,
        source: Source<'_>,
        path: impl Fn() -> SendConditions,
    ) -> Result<usize, Unwritten> {
        let received = || self.receiver.memory();
        self.sender.write(source, &mut self.account, received, path)
    }

    /// Sizes the send buffer after an ACK of new packets.
    #[inline]
    pub(super) fn tune_sender(&mut self, path: SendConditions) {
        self.sender.tune(&self.account, path);
    }

    /// See [`Sender::before_ack`].
    #[inline]
    pub(super) fn before_ack(&mut self, gap: impl FnOnce() -> Nanos) {
        self.sender.before_ack(&self.account, gap);
    }

    /// Applies the cumulative fields of an ACK block.
    #[inline]
    pub(super) fn on_cumulative(
        &mut self,
        fields: &AckFields,
        path: impl Fn() -> SendConditions,
    ) -> Cumulative {
        self.sender.on_cumulative(fields, &self.account, path)
    }

    /// See [`Sender::on_stalemate`].
    pub(super) fn on_stalemate(&mut self, path: SendConditions) -> Wake {
        self.sender.on_stalemate(&self.account, path)
    }

    pub(super) fn send_datagram(&mut self, now: Time, data: &[u8]) {
        self.datagrams.expire(now);
        let after = self.memory().saturating_add(data.len());
        self.datagrams.send(now, data, self.account.admits(after));
    }

    // --- receiving ---

    #[inline(always)]
    pub(super) fn on_data(&mut self, data: &Data<'_>, fin: bool) -> Result<Received, Refusal> {
        let (receiver, reserve) = self.receiving();
        receiver.on_data(data, fin, reserve)
    }

    /// Takes a run of packets at once, or returns `None` if each must be handled by itself.
    #[inline]
    pub(super) fn on_run(&mut self, packets: &PacketRun<'_>) -> Option<Wake> {
        let (receiver, reserve) = self.receiving();
        receiver.on_run(packets, reserve)
    }

    /// Returns the receiver, and the function with which it reserves memory.
    #[inline]
    fn receiving(&mut self) -> (&mut Receiver, impl FnOnce(usize) -> bool) {
        let reserve = |memory: usize| {
            let others = [
                self.sender.memory(),
                self.datagrams.memory(),
                self.fec.memory(),
            ];
            self.account
                .admits(memory.saturating_add(heap_total(others)))
        };
        (&mut self.receiver, reserve)
    }

    /// Keeps a datagram if the application wants it and there is memory. Returns whether it did.
    pub(super) fn on_datagram(&mut self, data: &[u8], is_wanted: bool) -> bool {
        // A connection is never evicted for its unread datagrams, so they must not fill the last
        // quarter of the budget.
        let may_queue = !self.datagrams.has_arrived() || self.account.has_unused_share();
        let after = self.memory().saturating_add(data.len());
        let is_kept = may_queue && self.account.admits(after) && is_wanted;
        self.datagrams.on_received(data, is_kept);
        is_kept
    }

    pub(super) fn read_bytes(&mut self, max: usize) -> Result<Bytes, NoData> {
        self.receiver.read_bytes(max, &self.account)
    }

    /// Returns what an ACK block says about the incoming stream.
    #[inline]
    pub(super) fn advertise(&mut self, mss: u64) -> Advertisement {
        self.receiver.advertise(mss, &self.account)
    }

    /// Returns whether the receive window has opened enough to tell the peer.
    #[inline]
    pub(super) fn wants_window_update(&self, mss: u64) -> bool {
        self.receiver.wants_update(mss, &self.account)
    }

    /// Returns how far the receive window would let the peer send.
    pub(super) fn window_end(&self) -> Offset {
        self.receiver.window_end(&self.account)
    }

    /// Sizes the receive window at the end of a round trip. Returns true if it needs an RTT sample.
    pub(super) fn tune_receiver(&mut self, now: Time, path: ReceiveConditions) -> bool {
        self.receiver.tune(now, path, &self.account)
    }

    /// See [`Receiver::keep_ahead`].
    #[inline]
    pub(super) fn keep_ahead(&mut self) {
        self.receiver.keep_ahead(&mut self.account);
    }

    // --- stalls ---

    /// Checks the progress. If this finds a new stall, it returns when that began.
    pub(super) fn check_stall(&mut self, now: Time) -> Option<Time> {
        self.stall.check(now, self.progress())
    }

    /// Returns whether a timer must repeat the check, even if the connection has no activity.
    pub(super) fn is_watched(&self) -> bool {
        self.stall.is_watched()
    }

    /// Returns whether a stall has been reported. Only new progress then needs another check.
    #[inline]
    pub(super) fn has_reported_stall(&self) -> bool {
        self.stall.is_reported()
    }

    /// Returns whether a reported stall still continues.
    pub(super) fn is_stalled(&self) -> bool {
        self.stall.is_stalled(self.progress().done)
    }

    fn progress(&self) -> Progress {
        let (read, acked) = (self.receiver.read_offset(), self.sender.snd_una());
        let received = self.receiver.highest().since(read);
        Progress {
            held: received.saturating_add(self.sender.end().since(acked)),
            done: read.get().saturating_add(acked.get()),
        }
    }
}
