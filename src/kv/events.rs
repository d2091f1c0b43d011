//! Recent changes to keys ([`EventLog`]), and the watches that wait for them ([`Watchers`]).

mod summary;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

pub(super) use self::summary::Summary;
use super::answer::{Change, Versioned};

/// The maximum number of events that a node keeps.
const EVENTS_MAX: usize = 8_192;
/// The maximum total size of the kept events, in bytes.
const BYTES_MAX: usize = 16 << 20;
/// The size in bytes after which a watch response is cut. It always includes one whole revision.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A key was written or deleted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Event {
    /// The revision of the command that caused the event.
    pub rev: u64,
    /// The key.
    pub key: Bytes,
    /// The new record, or `None` after a deletion.
    pub record: Option<Versioned>,
}

/// The response to a watch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Watched {
    /// All events after the requested revision, up to and including `upto`. There may be none.
    Events {
        /// The events, in revision order.
        events: Vec<Event>,
        /// The revision to continue from.
        upto: u64,
    },
    /// The node may have discarded events under the watched prefix. Read the current state and
    /// watch from its revision.
    Compacted,
}

/// A bounded log of a node's most recent events.
#[derive(Clone, Debug, Default)]
pub(super) struct EventLog {
    events: VecDeque<Event>,
    bytes: usize,
    /// The events up to this revision have been discarded. For them, only the [`Summary`] of when
    /// keys last changed remains.
    compacted_rev: u64,
    summary: Summary,
    /// The number and size of the events since all watchers were last woken.
    turnover: (usize, usize),
}

impl EventLog {
    /// Creates a log that has no information about changes up to this revision.
    pub(super) fn since(rev: u64) -> Self {
        EventLog::resume(rev, Summary::since(rev))
    }

    /// Continues from a summary of all changes up to `rev`.
    pub(super) fn resume(rev: u64, summary: Summary) -> Self {
        EventLog {
            compacted_rev: rev,
            summary,
            ..EventLog::default()
        }
    }

    pub(super) fn into_summary(mut self) -> Summary {
        for event in self.events {
            self.summary.add(event.key, event.rev);
        }
        self.summary
    }

    /// Returns true each time that new events have filled half the log's capacity. The caller
    /// should then wake all waiting watchers, so that they advance their revisions before the log
    /// discards the events at those revisions. Otherwise they would have to rely on the less
    /// precise summary.
    pub(super) fn take_turnover(&mut self) -> bool {
        let is_due = self.turnover.0 >= EVENTS_MAX / 2 || self.turnover.1 >= BYTES_MAX / 2;
        if is_due {
            self.turnover = (0, 0);
        }
        is_due
    }

    pub(super) fn on_change(&mut self, rev: u64, change: &Change) {
        let Change::Record { key, record } = change else {
            return;
        };
        let event = Event {
            rev,
            key: key.clone(),
            record: record.clone(),
        };
        self.bytes += event.cost();
        self.turnover = (self.turnover.0 + 1, self.turnover.1 + event.cost());
        self.events.push_back(event);
        while self.events.len() > EVENTS_MAX || self.bytes > BYTES_MAX {
            let Some(oldest) = self.events.pop_front() else {
                return;
            };
            self.bytes -= oldest.cost();
            self.compacted_rev = oldest.rev;
            self.summary.add(oldest.key, oldest.rev);
        }
    }

    /// Returns the events under `prefix` after the revision `after`. `applied` is the state's
    /// current revision.
    pub(super) fn after(&self, prefix: &[u8], after: u64, applied: u64) -> Watched {
        if after < self.compacted_rev && !self.summary.is_unchanged(prefix, after) {
            return Watched::Compacted;
        }
        let first = self.events.partition_point(|event| event.rev <= after);
        let (mut events, mut bytes) = (Vec::<Event>::new(), 0);
        for event in self.events.range(first..) {
            // Never split a revision, because the client continues with the next one.
            let is_same_rev = events.last().is_some_and(|last| last.rev == event.rev);
            if bytes > RESPONSE_BYTES_MAX && !is_same_rev {
                let upto = event.rev - 1;
                return Watched::Events { events, upto };
            }
            if event.key.starts_with(prefix) {
                bytes += event.cost();
                events.push(event.clone());
            }
        }
        let upto = applied.max(after);
        Watched::Events { events, upto }
    }
}

impl Event {
    fn cost(&self) -> usize {
        let value = self.record.as_ref().map_or(0, |record| record.value.len());
        64 + self.key.len() + value
    }
}

/// The registry of waiting watches. An event wakes only the watches whose prefix matches its key.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    waiting: Mutex<BTreeMap<Bytes, Arc<Notify>>>,
}

/// A subscription to the events under one prefix.
#[derive(Debug)]
pub(super) struct Watcher {
    watchers: Arc<Watchers>,
    prefix: Bytes,
    notify: Arc<Notify>,
}

impl Watchers {
    pub(super) fn watch(self: &Arc<Self>, prefix: &Bytes) -> Watcher {
        let notify = Arc::clone(self.lock().entry(prefix.clone()).or_default());
        Watcher {
            watchers: Arc::clone(self),
            prefix: prefix.clone(),
            notify,
        }
    }

    /// Wakes the watches whose prefix matches this key.
    pub(super) fn on_event(&self, key: &[u8]) {
        let waiting = self.lock();
        if waiting.is_empty() {
            return;
        }
        for len in 0..=key.len() {
            if let Some(notify) = waiting.get(&key[..len]) {
                notify.notify_waiters();
            }
        }
    }

    pub(super) fn wake_all(&self) {
        for notify in self.lock().values() {
            notify.notify_waiters();
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Bytes, Arc<Notify>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Watcher {
    /// Returns a future that completes at the first event after this call, even if it is polled
    /// later.
    pub(super) fn event(&self) -> Notified<'_> {
        self.notify.notified()
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let mut waiting = self.watchers.lock();
        // If only the map and this watcher hold references, no other watch uses the prefix.
        if Arc::strong_count(&self.notify) == 2 {
            waiting.remove(&self.prefix);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn watcher_wakes_only_for_its_prefix() {
        use std::future::Future;
        use std::pin::pin;
        use std::task::{Context, Waker};

        let watchers = Arc::new(Watchers::default());
        let prefixes = ["", "a", "ab", "b"].map(Bytes::from);
        let waiting = prefixes.each_ref().map(|prefix| watchers.watch(prefix));
        let woken = |key: &[u8]| {
            let events = waiting.each_ref().map(Watcher::event);
            watchers.on_event(key);
            events.map(|event| {
                let mut context = Context::from_waker(Waker::noop());
                pin!(event).poll(&mut context).is_ready()
            })
        };
        assert_eq!(woken(b"a"), [true, true, false, false]);
        assert_eq!(woken(b"abc"), [true, true, true, false]);
        assert_eq!(woken(b"c"), [true, false, false, false]);
        drop(waiting);
        assert!(watchers.lock().is_empty());
    }

    fn change(key: String, length: usize) -> Change {
        let record = Versioned {
            value: vec![7; length].into(),
            create_rev: 1,
            mod_rev: 1,
            lease: None,
            is_final: false,
        };
        let record = Some(record);
        let key = key.into();
        Change::Record { key, record }
    }

    fn revs(watched: Watched) -> (Vec<u64>, u64) {
        match watched {
            Watched::Events { events, upto } => {
                (events.iter().map(|event| event.rev).collect(), upto)
            }
            Watched::Compacted => panic!("the events were compacted"),
        }
    }

    #[test]
    fn watch_returns_matching_events_after_the_given_revision() {
        let mut log = EventLog::since(10);
        for rev in 11..=20 {
            log.on_change(rev, &change(format!("{}/{rev}", rev % 2), 1));
        }
        assert_eq!(
            revs(log.after(b"1/", 10, 25)),
            (vec![11, 13, 15, 17, 19], 25)
        );
        assert_eq!(revs(log.after(b"", 17, 25)), (vec![18, 19, 20], 25));
        assert_eq!(
            revs(log.after(b"", 30, 25)),
            (vec![], 30),
            "a lagging node keeps the requested revision"
        );
        assert_eq!(log.after(b"", 9, 25), Watched::Compacted);
    }

    #[test]
    fn event_log_is_bounded_and_reports_compaction() {
        let mut log = EventLog::since(0);
        let many = u64::try_from(EVENTS_MAX).expect("small") + 5;
        for rev in 1..=many {
            log.on_change(rev, &change("k".into(), 1));
        }
        assert_eq!((log.events.len(), log.compacted_rev), (EVENTS_MAX, 5));
        assert_eq!(log.after(b"", 4, many), Watched::Compacted);
        let mut log = EventLog::since(0);
        for rev in 1..=40 {
            log.on_change(rev, &change("k".into(), 1 << 20));
        }
        assert!(
            log.bytes <= BYTES_MAX && log.events.len() >= 14,
            "{}",
            log.events.len()
        );
        let first = log.compacted_rev;
        assert_eq!(
            revs(log.after(b"", first, 40)),
            (vec![first + 1], first + 1),
            "the response size is limited"
        );
    }

    #[test]
    fn watch_response_never_splits_a_revision() {
        let mut log = EventLog::since(0);
        for _ in 0..3 {
            log.on_change(1, &change("k".into(), 1 << 20));
        }
        log.on_change(2, &change("k".into(), 1));
        assert_eq!(revs(log.after(b"", 0, 2)), (vec![1, 1, 1], 1));
        assert_eq!(revs(log.after(b"", 1, 2)), (vec![2], 2));
    }
}
