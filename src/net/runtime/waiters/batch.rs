//! Collects the wakeups of tasks, so that they can be delivered together.
//!
//! When a tokio task wakes more than one task, the runtime also wakes an idle worker thread. That
//! thread often runs a single task and sleeps again, which costs more than a small request does.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::task::Waker;

thread_local! {
    /// The number of wakeups so far, while this thread is inside [`collect`].
    static COUNT: Cell<Option<usize>> = const { Cell::new(None) };
    /// Whether the current [`collect`] stores wakers, or only counts them.
    static HOLDS: Cell<bool> = const { Cell::new(false) };
    static HELD: RefCell<Vec<Waker>> = const { RefCell::new(Vec::new()) };
}

/// Wakes a task. Inside [`collect`], its waker may instead be stored for delivery afterwards.
#[inline]
pub(super) fn wake(waker: Waker) {
    let count = COUNT.get();
    COUNT.set(count.map(|count| count + 1));
    match count {
        Some(1..) if HOLDS.get() => HELD.with_borrow_mut(|held| held.push(waker)),
        _ => waker.wake(),
    }
}

/// Runs `work`, and returns its result and the number of tasks that it woke.
///
/// If `holds` is set, only the first task is woken directly. The other wakers are passed to
/// `deliver`, which must remove them from the vector.
pub(crate) fn collect<T>(
    holds: bool,
    work: impl FnOnce() -> T,
    deliver: impl FnOnce(&mut Vec<Waker>),
) -> (T, usize) {
    let (outer, outer_holds) = (COUNT.replace(Some(0)), HOLDS.replace(holds));
    let result = catch_unwind(AssertUnwindSafe(work));
    let count = COUNT.replace(outer).unwrap_or(0);
    HOLDS.set(outer_holds);
    if holds && count > 1 {
        HELD.with_borrow_mut(deliver);
    }
    (result.unwrap_or_else(|panic| resume_unwind(panic)), count)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Counter(AtomicUsize);

    impl Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn batch_defers_all_but_first_wakeup_even_on_panic() {
        let (counter, mut held) = (Arc::new(Counter::default()), Vec::new());
        let wake_three = || (0..3).for_each(|_| wake(counter.clone().into()));
        let woken = || counter.0.load(Ordering::Relaxed);
        let ((), count) = collect(true, wake_three, |wakers| held.append(wakers));
        assert_eq!((count, woken(), held.len()), (3, 1, 2));

        let fail = || {
            wake_three();
            panic!("a waker has failed");
        };
        let failing = || collect(true, fail, |wakers| held.append(wakers));
        assert!(catch_unwind(AssertUnwindSafe(failing)).is_err());
        wake_three();
        assert_eq!((woken(), held.len()), (5, 4));
    }
}
