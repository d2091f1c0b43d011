//! Lamport clocks, which give each event a number greater than that of every causally earlier event
//! (Lamport 1978).

use std::sync::atomic::Ordering;

use portable_atomic::AtomicU64;
use serde::{Deserialize, Serialize};

/// The largest accepted timestamp. A billion events per second would reach it in 292 years.
pub const STAMP_MAX: u64 = 1 << 63;
/// A received timestamp up to this value is adopted in full, however far ahead of the local counter
/// it is. Normal counting never gets this high, so a larger timestamp indicates a faulty process.
const JUMP_LIMIT: u64 = 1 << 62;
/// Above [`JUMP_LIMIT`], the most that one received timestamp may add to the local counter.
///
/// A faulty peer therefore needs 2^30 messages to push the counter to its maximum. Correct
/// processes can still catch up with each other: if N faulty messages push process A ahead, then
/// process B catches up after receiving N messages from A.
const STEP_MAX: u64 = 1 << 32;

/// A Lamport clock: a monotonic logical counter that threads can share.
///
/// ```
/// # use aqueduct_rpc as aqueduct;
/// use aqueduct::clock::Lamport;
///
/// let (here, there) = (Lamport::new(), Lamport::new());
/// let sent = here.stamp_send();
/// let received = there.merge_recv(sent)?;
/// assert!(sent < received);
/// # Ok::<(), aqueduct::clock::StampError>(())
/// ```
#[derive(Debug, Default)]
pub struct Lamport(AtomicU64);

/// The error for a timestamp above [`STAMP_MAX`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("Lamport timestamp {0} exceeds the limit of 2^63")]
pub struct StampError(pub u64);

impl Lamport {
    /// Creates a clock at 0. Its first timestamp is 1.
    pub const fn new() -> Self {
        Lamport(AtomicU64::new(0))
    }

    /// Creates a clock that continues after `stamp`, a timestamp saved before a restart.
    ///
    /// # Errors
    /// [`StampError`] if `stamp` exceeds [`STAMP_MAX`].
    pub fn resume(stamp: u64) -> Result<Self, StampError> {
        Ok(Lamport(AtomicU64::new(check_range(stamp)?)))
    }

    /// Returns the timestamp of the latest event, or 0 if there has been none.
    pub fn now(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    /// Counts a local event and returns its timestamp.
    pub fn tick(&self) -> u64 {
        self.advance(0)
    }

    /// Counts a send event and returns the timestamp for the message.
    pub fn stamp_send(&self) -> u64 {
        self.tick()
    }

    /// Merges a received timestamp into the clock, and returns the timestamp of the receive event.
    ///
    /// Above 2^62, one received timestamp advances the clock by at most 2^32, so that a faulty peer
    /// cannot push the clock out of range.
    ///
    /// # Errors
    /// [`StampError`] if `stamp` exceeds [`STAMP_MAX`]. The clock is then unchanged.
    pub fn merge_recv(&self, stamp: u64) -> Result<u64, StampError> {
        Ok(self.advance(check_range(stamp)?))
    }

    /// Merges the received timestamp `seen` with [`merge_bounded`], and returns the next timestamp.
    /// No two threads get the same timestamp.
    fn advance(&self, seen: u64) -> u64 {
        let next = |now: u64| increment(merge_bounded(now, seen));
        let order = Ordering::SeqCst;
        let before = self.0.fetch_update(order, order, |now| Some(next(now)));
        next(before.unwrap_or_else(|now| now))
    }
}

/// Returns the greater of the local counter `now` and the received counter `seen`. Beyond
/// [`JUMP_LIMIT`], the increase is capped at [`STEP_MAX`].
pub(super) fn merge_bounded(now: u64, seen: u64) -> u64 {
    now.max(seen.min(now.max(JUMP_LIMIT).saturating_add(STEP_MAX)))
}

/// Increments a counter, saturating at the largest value that peers accept.
pub(super) fn increment(now: u64) -> u64 {
    now.saturating_add(1).min(STAMP_MAX)
}

fn check_range(stamp: u64) -> Result<u64, StampError> {
    if stamp > STAMP_MAX {
        return Err(StampError(stamp));
    }
    Ok(stamp)
}

/// A Lamport timestamp paired with the name of the process that issued it. These pairs have a total
/// order that is consistent with causality.
///
/// ```
/// # use aqueduct_rpc as aqueduct;
/// use aqueduct::clock::Stamp;
///
/// let mut log = [Stamp::new(2, "b"), Stamp::new(2, "a"), Stamp::new(1, "c")];
/// log.sort();
/// assert_eq!(log.map(|stamp| stamp.node), ["c", "a", "b"]);
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Stamp<N> {
    /// The Lamport timestamp.
    pub time: u64,
    /// The unique name of the process that issued the timestamp.
    pub node: N,
}

impl<N> Stamp<N> {
    /// Creates a timestamp from a clock value and a process name.
    pub const fn new(time: u64, node: N) -> Self {
        Stamp { time, node }
    }
}
