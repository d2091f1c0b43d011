//! The vector clock of this process, shared by its threads.

use std::sync::{Mutex, MutexGuard, PoisonError};

use super::vector::{ClockError, VectorClock};

/// The thread-safe vector clock of this process.
///
/// ```
/// # use aqueduct_rpc as aqueduct;
/// use aqueduct::clock::OwnClock;
///
/// let (here, there) = (OwnClock::new("a"), OwnClock::new("b"));
/// let sent = here.tick();
/// let received = there.merge_recv(&sent)?;
/// assert!(sent < received);
/// assert!(here.now().is_concurrent(&OwnClock::new("c").now()));
/// # Ok::<(), aqueduct::clock::ClockError>(())
/// ```
#[derive(Debug)]
pub struct OwnClock<N: Ord> {
    node: N,
    /// The current timestamp. Invariant: it has an entry for this process, `self.node`.
    clock: Mutex<VectorClock<N>>,
}

impl<N: Ord + Clone> OwnClock<N> {
    /// Creates the clock of a uniquely named process, and counts its start as the first event.
    pub fn new(node: N) -> Self {
        let own = OwnClock {
            node,
            clock: Mutex::new(VectorClock::new()),
        };
        own.tick();
        own
    }

    /// Counts a local or send event and returns its timestamp.
    pub fn tick(&self) -> VectorClock<N> {
        self.tick_in(&mut self.lock())
    }

    /// Merges a received timestamp and returns that of the receive event.
    ///
    /// # Errors
    /// [`ClockError::Full`] if there would be too many processes. The clock is unchanged.
    pub fn merge_recv(&self, stamp: &VectorClock<N>) -> Result<VectorClock<N>, ClockError> {
        self.merge_recv_unless(stamp, |_| false)
    }

    /// Like [`OwnClock::merge_recv`], but also fails with [`ClockError::Full`] if the merge adds
    /// processes and `is_too_large` rejects the merged clock.
    pub(crate) fn merge_recv_unless(
        &self,
        stamp: &VectorClock<N>,
        is_too_large: impl FnOnce(&VectorClock<N>) -> bool,
    ) -> Result<VectorClock<N>, ClockError> {
        let mut clock = self.lock();
        let mut merged = clock.clone();
        merged.merge(stamp)?;
        if merged.len() > clock.len() && is_too_large(&merged) {
            return Err(ClockError::Full);
        }
        *clock = merged;
        Ok(self.tick_in(&mut clock))
    }

    /// Returns the timestamp of the latest event.
    pub fn now(&self) -> VectorClock<N> {
        self.lock().clone()
    }

    /// Removes a process that has left permanently. See [`VectorClock::remove`].
    ///
    /// This clock's own process is never removed.
    pub fn remove(&self, node: &N) {
        if *node != self.node {
            self.lock().remove(node);
        }
    }

    fn lock(&self) -> MutexGuard<'_, VectorClock<N>> {
        self.clock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn tick_in(&self, clock: &mut VectorClock<N>) -> VectorClock<N> {
        clock
            .tick(self.node.clone())
            .expect("the clock always has room for its own process");
        clock.clone()
    }
}
