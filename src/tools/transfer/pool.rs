//! The threads that help all senders to sync. A journaling file system combines concurrent syncs
//! into one commit.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;

const HELPERS_MAX: usize = 15;

/// Each running helper has one of these locked.
static PLACES: [Mutex<()>; HELPERS_MAX] = [const { Mutex::new(()) }; HELPERS_MAX];

/// Returns the result for each item. The caller works too, so it needs no helper to be free.
pub(super) fn in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let take = || {
        let index = next.fetch_add(1, Relaxed);
        Some((index, work(items.get(index)?)))
    };
    let drain = || Vec::from_iter(std::iter::from_fn(take));
    let free = PLACES.iter().filter_map(|it| it.try_lock().ok());
    let places = Vec::from_iter(free.take(items.len().saturating_sub(1)));
    let mut results = thread::scope(|scope| {
        let start = |_| thread::Builder::new().spawn_scoped(scope, drain).ok();
        let helpers = Vec::from_iter(places.iter().map_while(start));
        let mut results = drain();
        for helper in helpers {
            results.extend(helper.join().expect("syncing does not panic"));
        }
        results
    });
    results.sort_unstable_by_key(|it| it.0);
    results.into_iter().map(|it| it.1).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn senders_share_the_helpers_and_get_their_results_in_order() {
        let (running, items) = (AtomicUsize::new(0), Vec::from_iter(0..50));
        let work = |item: &u8| {
            assert!(running.fetch_add(1, Relaxed) < 8 + HELPERS_MAX);
            thread::park_timeout(Duration::from_millis(5));
            running.fetch_sub(1, Relaxed);
            *item
        };
        thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| assert_eq!(in_parallel(&items, work), items));
            }
        });
    }
}
