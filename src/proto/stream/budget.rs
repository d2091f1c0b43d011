//! The memory budget that all connections of one endpoint share.
//!
//! | Budget in use | Effect |
//! |---|---|
//! | Below 3/4 | Windows and buffers are tuned normally |
//! | From 3/4 | No window or send buffer exceeds a connection's share |
//! | From 15/16 | All of them are small, SYNs are ignored, and the longest-stalled connections are reset |
//! | All | Incoming data is dropped |
//!
//! The advertised receive windows may add up to more than the budget. Memory is reserved when data
//! arrives, and data that does not fit is dropped as if the network had lost it. Only an eviction
//! discards acknowledged data to free memory.
//!
//! The leads of receive windows are a guess about the sender, so they are counted when they are offered.
//!
//! A *share* is three times the memory that is left below 15/16, divided among the connections that
//! hold more than 32 KiB and one new connection. From 3/4 on, at most 64 KiB can be written beyond
//! the peer's window, but credit that was already granted stays valid.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::limits::{REPAIR_HISTORY_BYTES_MAX, SLAB_BYTES};
use crate::wire::{Slab, len_u64};

/// Connections reserve memory in steps of this size, so that few packets touch the shared counter.
const STEP: usize = 16 << 10;
/// A connection returns its unused reservation once that exceeds this size.
const SLACK_MAX: usize = 2 * STEP;
/// The leads of all receive windows add up to at most the budget divided by this.
const LEAD_PARTS: usize = 16;
/// A connection counts for the size of a share if it holds more than this. Smaller ones, such as idle
/// ones, have nothing to give up.
const HOLDER_MIN: usize = 2 * STEP;
/// The shares add up to this multiple of the memory that is left, because a reader that keeps up holds
/// little of its window. When pressure begins, that is 3/4 of what the connections hold.
const SHARE_FACTOR: usize = 3;
/// The room within its share that a connection needs for buffers that it can do without.
const OPTIONAL_BYTES: usize = 128 << 10;
/// The history for error correction once a quarter of the budget is in use.
const SHORT_HISTORY_BYTES: usize = 48 << 10;

/// The memory budget of one endpoint: its limit, and how much its connections have reserved.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_proto::*, aqueduct_proto as protocol}; }
/// use aqueduct::protocol::connection::Budget;
///
/// let budget = Budget::new(1 << 20);
/// assert_eq!((budget.limit(), budget.held()), (1 << 20, 0));
/// assert!(!budget.is_tight() && !budget.is_exhausted());
/// ```
#[derive(Debug)]
pub struct Budget {
    limit: usize,
    held: AtomicUsize,
    leads: AtomicUsize,
    /// The number of connections that hold more than [`HOLDER_MIN`].
    holders: AtomicUsize,
}

impl Budget {
    /// Creates an unused budget of `limit` bytes.
    pub fn new(limit: usize) -> Self {
        Budget {
            limit,
            held: AtomicUsize::new(0),
            leads: AtomicUsize::new(0),
            holders: AtomicUsize::new(0),
        }
    }

    /// Returns the limit in bytes.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the bytes in use, rounded up for each connection.
    pub fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Returns whether 3/4 of the budget is in use. Each connection is then kept to its share.
    pub fn is_tight(&self) -> bool {
        self.held() >= self.limit - self.limit / 4
    }

    /// Returns the most that one connection's window or send buffer should take.
    ///
    /// Those who hold more free it only as their data is read. A share therefore shrinks with what is
    /// left before evictions begin, so that further readers that stop do not cause any.
    #[inline]
    pub(crate) fn share(&self) -> usize {
        if !self.is_tight() {
            return usize::MAX;
        }
        let left = self.exhausted_at().saturating_sub(self.held());
        left * SHARE_FACTOR / (self.holders.load(Ordering::Relaxed) + 1)
    }

    /// Returns whether 15/16 of the budget is in use. New connections are then ignored, and the
    /// longest-stalled ones are evicted.
    pub fn is_exhausted(&self) -> bool {
        self.held() >= self.exhausted_at()
    }

    fn exhausted_at(&self) -> usize {
        self.limit - self.limit / 16
    }

    /// Returns whether at least 1/8 of the budget is free, so that eviction can stop.
    pub fn is_relieved(&self) -> bool {
        self.held() <= self.limit - self.limit / 8
    }

    /// Reserves `bytes` if they fit within the limit, and returns whether they did.
    fn try_reserve(&self, bytes: usize) -> bool {
        let reserve = |held: usize| held.checked_add(bytes).filter(|sum| *sum <= self.limit);
        self.held
            .try_update(Ordering::Relaxed, Ordering::Relaxed, reserve)
            .is_ok()
    }

    fn reserve(&self, bytes: usize) {
        self.held.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records that a connection's reservation has changed.
    fn count_holder(&self, before: usize, after: usize) {
        match (before > HOLDER_MIN, after > HOLDER_MIN) {
            (false, true) => _ = self.holders.fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = self.holders.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
    }

    fn release(&self, bytes: usize) {
        let before = self.held.fetch_sub(bytes, Ordering::Relaxed);
        debug_assert!(before >= bytes, "more memory was released than reserved");
    }
}

/// One connection's reservation from the budget. After [`Account::settle`], it covers all of the
/// connection's memory.
#[derive(Debug, Default)]
pub(crate) struct Account {
    /// The endpoint's budget, or `None` for a connection without an endpoint, whose memory is
    /// unlimited.
    budget: Option<Arc<Budget>>,
    held: usize,
    lead: usize,
}

impl Account {
    /// Creates an empty account that reserves from `budget`.
    pub(crate) fn with(budget: Arc<Budget>) -> Self {
        Account {
            budget: Some(budget),
            held: 0,
            lead: 0,
        }
    }

    /// Returns whether the endpoint is under memory pressure.
    pub(crate) fn is_tight(&self) -> bool {
        self.budget.as_ref().is_some_and(|budget| budget.is_tight())
    }

    /// Returns [`Budget::share`].
    #[inline]
    pub(crate) fn share(&self) -> usize {
        self.budget.as_ref().map_or(usize::MAX, |it| it.share())
    }

    /// Returns whether the share has room for optional buffers, such as those of error correction.
    pub(crate) fn has_unused_share(&self) -> bool {
        self.share().saturating_sub(self.held) >= OPTIONAL_BYTES
    }

    /// Returns how many bytes a receiver may retain after they are read, for error correction.
    pub(crate) fn history_allowance(&self) -> usize {
        match &self.budget {
            Some(_) if !self.has_unused_share() => 0,
            Some(budget) if budget.held() > budget.limit / 4 => SHORT_HISTORY_BYTES,
            _ => REPAIR_HISTORY_BYTES_MAX,
        }
    }

    /// Returns whether at least half of the budget is free, which leaves a margin before memory
    /// pressure.
    pub(crate) fn is_half_free(&self) -> bool {
        let is_half_free = |budget: &Arc<Budget>| budget.held() <= budget.limit / 2;
        self.budget.as_ref().is_none_or(is_half_free)
    }

    /// Tries to extend the reservation to `memory` bytes, and returns whether it now covers them.
    pub(crate) fn admits(&mut self, memory: usize) -> bool {
        let Some(budget) = &self.budget else {
            return true;
        };
        if memory <= self.held {
            return true;
        }
        let more = memory.next_multiple_of(STEP) - self.held;
        let admitted = budget.try_reserve(more);
        if admitted {
            budget.count_holder(self.held, self.held + more);
            self.held += more;
        }
        admitted
    }

    /// Adjusts the reservation to the `memory` bytes in use, even if that exceeds the budget's
    /// limit. A reservation that is only slightly too large is left unchanged.
    #[inline]
    pub(crate) fn settle(&mut self, memory: usize) {
        if memory > self.held || self.held - memory > SLACK_MAX {
            self.set(memory.next_multiple_of(STEP));
        }
    }

    /// Like [`Account::settle`], but keeps no excess. It is meant for idle connections.
    pub(crate) fn trim(&mut self, memory: usize) {
        self.set(memory);
    }

    /// Returns how much of the `wanted` lead the receive window may have. An earlier lead stays
    /// reserved as far as it is `filled` with unread data, or may still be.
    pub(crate) fn reserve_lead(&mut self, wanted: u64, filled: u64) -> u64 {
        let Some(budget) = &self.budget else {
            return wanted;
        };
        let wanted = if wanted > 0 && self.is_half_free() {
            wanted
        } else {
            0
        };
        let target = wanted.max(filled.min(len_u64(self.lead)));
        let target = usize::try_from(target).unwrap_or(usize::MAX) / STEP * STEP;
        let before = self.lead;
        if target != before {
            let update = |all: usize| {
                let others = all - before;
                self.lead = target.min(budget.limit / LEAD_PARTS - others);
                Some(others + self.lead)
            };
            let _ = (budget.leads).try_update(Ordering::Relaxed, Ordering::Relaxed, update);
        }
        wanted.min(len_u64(self.lead))
    }

    /// Wraps a receive buffer as `Bytes` for the application. The buffer counts against the budget
    /// until its last slice is dropped.
    pub(crate) fn lend(&self, slab: Arc<Slab>) -> Bytes {
        if let Some(budget) = &self.budget {
            budget.reserve(SLAB_BYTES);
        }
        Bytes::from_owner(Lent {
            slab,
            budget: self.budget.clone(),
        })
    }

    #[inline(never)]
    fn set(&mut self, held: usize) {
        let Some(budget) = &self.budget else {
            return;
        };
        if held > self.held {
            budget.reserve(held - self.held);
        } else {
            budget.release(self.held - held);
        }
        budget.count_holder(self.held, held);
        self.held = held;
    }
}

/// The account of a packed connection, which has no lead and so takes less memory.
#[derive(Debug)]
pub(crate) struct IdleAccount {
    budget: Option<Arc<Budget>>,
    held: usize,
}

impl IdleAccount {
    pub(crate) fn new(mut account: Account) -> Self {
        account.reserve_lead(0, 0);
        IdleAccount {
            budget: account.budget.take(),
            held: account.held,
        }
    }

    pub(crate) fn take(&mut self) -> Account {
        Account {
            budget: self.budget.take(),
            held: self.held,
            lead: 0,
        }
    }
}

impl Drop for IdleAccount {
    fn drop(&mut self) {
        drop(self.take());
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.set(0);
        self.reserve_lead(0, 0);
    }
}

/// A receive buffer of which the application holds slices.
struct Lent {
    slab: Arc<Slab>,
    budget: Option<Arc<Budget>>,
}

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        (*self.slab).as_ref()
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        if let Some(budget) = &self.budget {
            budget.release(SLAB_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_reserves_in_steps_and_releases_on_drop() {
        let budget = Arc::new(Budget::new(10 * STEP));
        let mut one = Account::with(Arc::clone(&budget));
        let mut two = Account::with(Arc::clone(&budget));
        assert!(one.admits(1) && two.admits(STEP + 1));
        assert_eq!(budget.held(), 3 * STEP);
        assert!(one.admits(STEP), "the reservation already covers this");
        assert_eq!(budget.held(), 3 * STEP);
        one.settle(4 * STEP);
        assert_eq!(budget.held(), 6 * STEP);
        one.settle(2 * STEP);
        assert_eq!(budget.held(), 6 * STEP, "a small excess stays reserved");
        one.settle(STEP);
        assert_eq!(budget.held(), 3 * STEP);
        two.trim(7);
        assert_eq!(budget.held(), STEP + 7);
        drop((one, two));
        assert_eq!(budget.held(), 0);
    }

    #[test]
    fn reservation_beyond_limit_fails_and_reserves_nothing() {
        let budget = Arc::new(Budget::new(4 * STEP));
        let mut account = Account::with(Arc::clone(&budget));
        assert!(!account.is_tight());
        assert!(account.admits(3 * STEP));
        assert!(account.is_tight() && !budget.is_exhausted());
        assert!(!account.admits(4 * STEP + 1));
        assert_eq!(budget.held(), 3 * STEP);
        assert!(account.admits(4 * STEP));
        assert!(budget.is_exhausted() && !budget.is_relieved());
        assert!(!account.admits(usize::MAX - STEP));
        account.trim(3 * STEP);
        assert!(budget.is_relieved());
    }

    #[test]
    fn share_divides_what_is_left_among_the_holders() {
        let budget = Arc::new(Budget::new(1_024 * STEP));
        let mut accounts = [(); 10].map(|()| Account::with(Arc::clone(&budget)));
        assert!(accounts.iter_mut().all(|it| it.admits(HOLDER_MIN)));
        assert!(accounts[..2].iter_mut().all(|it| it.admits(260 * STEP)));
        assert_eq!(budget.share(), usize::MAX);
        accounts[2].settle(260 * STEP);
        assert_eq!(budget.share(), 166 * STEP * 3 / 4);
        assert!(accounts[9].has_unused_share() && !accounts[0].has_unused_share());
        accounts[2].settle(440 * STEP);
        assert_eq!(budget.share(), 0);
        accounts[1].trim(0);
        accounts[2].settle(520 * STEP);
        assert_eq!(budget.share(), 166 * STEP);
        drop(accounts);
        assert_eq!(budget.holders.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn zero_copy_buffer_uses_budget_until_last_slice_drops() {
        let budget = Arc::new(Budget::new(10 * SLAB_BYTES));
        let account = Account::with(Arc::clone(&budget));
        let slab = Arc::new(Slab::new());
        let lent = account.lend(Arc::clone(&slab));
        let slices = [lent.slice(..9_000), lent.slice(9_000..20_000)];
        drop((lent, account));
        assert_eq!(budget.held(), SLAB_BYTES);
        let [first, second] = slices;
        drop(first);
        assert_eq!(budget.held(), SLAB_BYTES);
        drop(second);
        assert_eq!((budget.held(), Arc::strong_count(&slab)), (0, 1));
    }

    #[test]
    fn account_without_budget_has_no_limit() {
        let mut account = Account::default();
        assert!(account.admits(usize::MAX) && !account.is_tight());
        account.settle(usize::MAX - STEP);
    }

    #[test]
    fn leads_share_a_sixteenth_until_their_data_is_read() {
        const MIB: u64 = 1 << 20;
        let budget = Arc::new(Budget::new(64 << 20));
        let [mut first, mut second] = [(); 2].map(|()| Account::with(budget.clone()));
        assert_eq!(first.reserve_lead(3 * MIB, 0), 3 * MIB);
        assert_eq!(second.reserve_lead(9 * MIB, 0), MIB);
        assert_eq!(first.reserve_lead(0, 2 * MIB), 0);
        assert_eq!(second.reserve_lead(9 * MIB, 0), 2 * MIB);
        drop(first);
        assert_eq!(second.reserve_lead(9 * MIB, 0), 4 * MIB);
        second.settle(33 << 20);
        assert_eq!(
            second.reserve_lead(9 * MIB, 0),
            0,
            "half of the budget is in use"
        );
    }
}
