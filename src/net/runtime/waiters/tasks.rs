//! The wakers of waiting tasks.
//!
//! Each future or poll function has its own [`WakerSlot`]. A new waker replaces only the previous
//! one in its slot, so concurrent futures do not overwrite each other's wakers.

use std::sync::atomic::Ordering;
use std::task::Waker;

use crate::runtime::sys::{AtomicUsize, Mutex, lock};

/// The index that a `WakerSlot` holds while it has no entry in the table of wakers.
const NONE: usize = usize::MAX;

/// A task's entry in a single [`Tasks`]. Its owner must release it with [`Tasks::leave`].
#[derive(Debug)]
pub(crate) struct WakerSlot(AtomicUsize);

impl Default for WakerSlot {
    fn default() -> Self {
        WakerSlot(AtomicUsize::new(NONE))
    }
}

/// Wakers that wait for one kind of event.
#[derive(Debug, Default)]
pub(crate) struct Tasks {
    /// Allocated on first use, because most streams are idle or are read by threads.
    table: Mutex<Option<Box<Table>>>,
    /// The number of registered wakers. It changes only while `table` is locked.
    count: AtomicUsize,
}

/// The table of wakers. Its length is the peak number of slots in use.
#[derive(Debug, Default)]
struct Table {
    wakers: Vec<Option<Waker>>,
    /// The indices that belong to no slot.
    free: Vec<usize>,
}

impl Tasks {
    /// Registers a waker for the next [`Tasks::wake`] only. Returns the waker that it replaces.
    #[must_use = "drop the waker after releasing all locks, because its destructor may take them"]
    #[inline(always)]
    pub(crate) fn enter(&self, slot: &WakerSlot, waker: &Waker) -> Option<Waker> {
        let mut table = lock(&self.table);
        let table = table.get_or_insert_default();
        let mut index = slot.0.load(Ordering::Relaxed);
        if index == NONE {
            index = table.reserve();
            slot.0.store(index, Ordering::Relaxed);
        }
        match &mut table.wakers[index] {
            Some(known) if known.will_wake(waker) => None,
            Some(known) => Some(std::mem::replace(known, waker.clone())),
            none => {
                *none = Some(waker.clone());
                self.count.fetch_add(1, Ordering::Relaxed);
                None
            }
        }
    }

    /// Releases a slot, and drops its waker without waking it.
    pub(crate) fn leave(&self, slot: &WakerSlot) {
        let index = slot.0.swap(NONE, Ordering::Relaxed);
        if index == NONE {
            return;
        }
        let mut table = lock(&self.table);
        let waker = table.as_mut().and_then(|table| {
            table.free.push(index);
            table.wakers[index].take()
        });
        if waker.is_some() {
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
        // The waker's destructor may take this lock.
        drop(table);
    }

    /// Whether any task waits.
    pub(crate) fn any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// Wakes all waiting tasks. It releases its lock first, because a waker can run arbitrary code.
    #[inline]
    pub(crate) fn wake(&self) {
        if self.any() {
            self.wake_all();
        }
    }

    fn wake_all(&self) {
        let mut table = lock(&self.table);
        match table.as_deref_mut().map(|table| &mut table.wakers[..]) {
            // There is nearly always a single slot, and this avoids an allocation for it.
            Some([only]) => {
                let waker = only.take();
                self.count.store(0, Ordering::Relaxed);
                drop(table);
                waker.into_iter().for_each(wake);
            }
            Some(slots) => {
                let mut waiting = slots.iter_mut().filter_map(Option::take);
                let (first, others): (_, Vec<_>) = (waiting.next(), waiting.collect());
                self.count.store(0, Ordering::Relaxed);
                drop(table);
                first.into_iter().chain(others).for_each(wake);
            }
            None => {}
        }
    }
}

#[inline]
fn wake(waker: Waker) {
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    super::batch::wake(waker);
    #[cfg(not(all(feature = "tokio", target_os = "linux")))]
    waker.wake();
}

impl Table {
    #[cold]
    fn reserve(&mut self) -> usize {
        self.free.pop().unwrap_or_else(|| {
            self.wakers.push(None);
            self.wakers.len() - 1
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::Wake;

    use super::*;

    /// A waker that counts its wakeups.
    #[derive(Default)]
    struct Notifier(AtomicUsize);

    impl Wake for Notifier {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    impl Notifier {
        fn new() -> (Arc<Notifier>, Waker) {
            let notifier = Arc::new(Notifier::default());
            (notifier.clone(), notifier.into())
        }

        fn wakeups(&self) -> usize {
            self.0.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn latest_waker_of_each_slot_is_woken_once() {
        let tasks = Tasks::default();
        let (slots, notifiers): (Vec<_>, Vec<_>) = (0..3)
            .map(|_| (WakerSlot::default(), Notifier::new()))
            .unzip();
        for (slot, (_, waker)) in slots.iter().zip(&notifiers) {
            assert!(tasks.enter(slot, waker).is_none());
        }
        let (late, late_waker) = Notifier::new();
        assert!(tasks.enter(&slots[1], &late_waker).is_some());
        tasks.wake();
        tasks.wake();
        assert!(!tasks.any());
        let wakeups: Vec<_> = notifiers
            .iter()
            .map(|(notifier, _)| notifier.wakeups())
            .collect();
        assert_eq!((wakeups, late.wakeups()), (vec![1, 0, 1], 1));
    }

    #[test]
    fn released_slot_is_reused_and_not_woken() {
        let tasks = Tasks::default();
        let (notifier, waker) = Notifier::new();
        for _ in 0..1_000 {
            let slot = WakerSlot::default();
            assert!(tasks.enter(&slot, &waker).is_none());
            tasks.leave(&slot);
            tasks.leave(&slot);
        }
        assert!(!tasks.any());
        tasks.wake();
        assert_eq!(notifier.wakeups(), 0);
        assert_eq!(
            lock(&tasks.table).as_ref().map(|table| table.wakers.len()),
            Some(1)
        );
    }
}
