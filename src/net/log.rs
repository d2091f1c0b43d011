//! Emits the library's `tracing` events on a thread of their own, `aqueduct-log`.
//!
//! Nothing waits for that thread, so a subscriber may block, panic or use a stream. The thread runs
//! only while events are queued. Each event keeps the subscriber and the span in which it arose.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

use aqueduct_proto::internal::{LogEvent, set_log_sink};
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Span, dispatcher};

use crate::runtime::sys::{lock, process, spawn};

/// The most events that wait for a blocked subscriber. Further events are dropped, and counted.
const EVENTS_MAX: usize = 4_096;
/// How long the exit waits for the subscriber.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static LOG: Log = Log::new();

/// Makes all later events of the library go through the queue.
pub(super) fn install() {
    set_log_sink(|event| LOG.push(event));
}

/// Waits a limited time until the queued events have been emitted.
pub(super) fn flush() {
    LOG.flush(FLUSH_TIMEOUT);
}

struct Log {
    queue: Mutex<Queue>,
    emptied: Condvar,
}

struct Queue {
    /// Each event with the subscriber of the thread on which it arose.
    events: VecDeque<(Dispatch, LogEvent)>,
    dropped: usize,
    has_thread: bool,
    /// The process whose state this is. A forked child inherits the events, but not the thread.
    process: u32,
}

impl Log {
    const fn new() -> Self {
        Log {
            queue: Mutex::new(Queue::new(0)),
            emptied: Condvar::new(),
        }
    }

    fn push(&'static self, event: LogEvent) {
        let subscriber = dispatcher::get_default(Dispatch::clone);
        let span = Span::current();
        let event = Box::new(move || span.in_scope(event));
        let mut queue = self.queue();
        match queue.events.len() < EVENTS_MAX {
            true => queue.events.push_back((subscriber, event)),
            false => queue.dropped = queue.dropped.saturating_add(1),
        }
        self.start(&mut queue);
    }

    fn flush(&'static self, timeout: Duration) {
        let mut queue = self.queue();
        self.start(&mut queue);
        drop((self.emptied).wait_timeout_while(queue, timeout, |it| it.has_thread));
    }

    /// If the system refuses a thread, the events stay queued for the next attempt.
    fn start(&'static self, queue: &mut Queue) {
        if !queue.has_thread && !queue.events.is_empty() {
            queue.has_thread = spawn("aqueduct-log".into(), || self.run()).is_ok();
        }
    }

    fn run(&self) {
        while let Some((subscriber, event, dropped)) = self.next() {
            let emit = move || {
                event();
                if dropped > 0 {
                    tracing::warn!(dropped, "the subscriber is too slow; events were dropped");
                }
            };
            // The panic hook reports a panic, which costs only this event.
            let _ = catch_unwind(AssertUnwindSafe(move || {
                match subscriber.is::<NoSubscriber>() {
                    // Setting any default would stop `tracing` from using the `log` crate.
                    true => emit(),
                    false => dispatcher::with_default(&subscriber, emit),
                }
            }));
        }
    }

    /// Takes the next event, and the number of those dropped. After `None`, the thread must end.
    fn next(&self) -> Option<(Dispatch, LogEvent, usize)> {
        let mut queue = self.queue();
        let Some((subscriber, event)) = queue.events.pop_front() else {
            *queue = Queue::new(queue.process);
            self.emptied.notify_all();
            return None;
        };
        // One report follows the last queued event, so that reports do not add to the load.
        let dropped = match queue.events.is_empty() {
            true => std::mem::take(&mut queue.dropped),
            false => 0,
        };
        Some((subscriber, event, dropped))
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        let (mut queue, process) = (lock(&self.queue), process::id());
        if queue.process != process {
            // Dropping a subscriber would run the application's code.
            std::mem::forget(std::mem::replace(&mut *queue, Queue::new(process)));
        }
        queue
    }
}

impl Queue {
    const fn new(process: u32) -> Self {
        Queue {
            events: VecDeque::new(),
            dropped: 0,
            has_thread: false,
            process,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const LONG: Duration = Duration::from_secs(30);

    #[test]
    fn events_beyond_the_queue_are_dropped_while_the_subscriber_blocks() {
        static LOG: Log = Log::new();
        let ((resume, blocked), (sender, emitted)) = (mpsc::channel::<()>(), mpsc::channel());
        let started = sender.clone();
        LOG.push(Box::new(move || {
            started.send(0).unwrap();
            blocked.recv().unwrap_err();
        }));
        assert_eq!(emitted.recv(), Ok(0));
        for number in 0..EVENTS_MAX + 100 {
            let sender = sender.clone();
            LOG.push(Box::new(move || sender.send(number).unwrap()));
        }
        LOG.flush(Duration::from_millis(10));
        assert_eq!(LOG.queue().dropped, 100);
        drop(resume);
        LOG.flush(LONG);
        assert!(emitted.try_iter().eq(0..EVENTS_MAX));
        assert!(!LOG.queue().has_thread);
    }

    #[test]
    fn events_follow_a_panic_and_the_end_of_the_thread() {
        static LOG: Log = Log::new();
        for round in 0..3 {
            let (sender, emitted) = mpsc::channel();
            LOG.push(Box::new(|| panic!("a subscriber's fault")));
            LOG.push(Box::new(move || sender.send(round).unwrap()));
            LOG.flush(LONG);
            assert_eq!(emitted.try_recv(), Ok(round));
        }
    }
}
