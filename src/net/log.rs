//! Emits the library's `tracing` events on a thread of their own, `aqueduct-log`.
//!
//! Nothing waits for that thread, so a subscriber may block, panic or use a stream. The thread
//! starts with the first event that is wanted. Each event keeps the subscriber and the span in
//! which it arose.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct_proto::internal::{LogEvent, LogSink, set_log_sink};
use tracing::callsite::{Callsite, DefaultCallsite};
use tracing::level_filters::LevelFilter;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Level, Metadata, Span, dispatcher};

use crate::runtime::sys::{lock, process, spawn};

/// The most events that wait for a blocked subscriber. Further events are dropped, and counted.
const EVENTS_MAX: usize = 4_096;
/// How long the exit waits for the subscriber.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static LOG: Log = Log::new();
static IS_BYPASSED: AtomicBool = AtomicBool::new(false);

/// Makes all later events of the library go through the queue.
pub(super) fn install() {
    let push = |event: LogEvent| match IS_BYPASSED.load(Relaxed) {
        true => event(),
        false => LOG.push(event),
    };
    set_log_sink(LogSink { wants, push });
}

/// Emits all later events on the thread on which they arise. This is for a program whose subscriber
/// only adds them to a queue of its own, and so never blocks, panics or uses a stream.
pub fn bypass_log_queue() {
    IS_BYPASSED.store(true, Relaxed);
}

/// Whether a subscriber may want the events of a callsite, or else the `log` crate's logger.
///
/// It uses only the cached interest. Calling a subscriber's `enabled` without then passing it the
/// event would make per-layer filters drop the thread's next event.
fn wants(callsite: &'static DefaultCallsite) -> bool {
    let metadata = callsite.metadata();
    let is_traced = *metadata.level() <= LevelFilter::current() && !callsite.interest().is_never();
    is_traced || is_logged(metadata)
}

/// With its `log` feature, `tracing` passes events to that crate while there is no subscriber.
fn is_logged(metadata: &Metadata<'_>) -> bool {
    let level = match *metadata.level() {
        Level::ERROR => log::Level::Error,
        Level::WARN => log::Level::Warn,
        Level::INFO => log::Level::Info,
        Level::DEBUG => log::Level::Debug,
        Level::TRACE => log::Level::Trace,
    };
    level <= log::max_level()
        && dispatcher::get_default(Dispatch::is::<NoSubscriber>)
        && log::log_enabled!(target: metadata.target(), level)
}

/// Waits a limited time until the queued events have been emitted.
pub(super) fn flush() {
    LOG.flush(FLUSH_TIMEOUT);
}

struct Log {
    queue: Mutex<Queue>,
    filled: Condvar,
    emptied: Condvar,
}

struct Queue {
    /// Each event with the subscriber of the thread on which it arose.
    events: VecDeque<(Dispatch, LogEvent)>,
    dropped: usize,
    has_thread: bool,
    /// The thread has events to emit, or is emitting the last.
    is_busy: bool,
    /// The process whose state this is. A forked child inherits the events, but not the thread.
    process: u32,
}

impl Log {
    const fn new() -> Self {
        Log {
            queue: Mutex::new(Queue::new(0)),
            filled: Condvar::new(),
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
        drop((self.emptied).wait_timeout_while(queue, timeout, |it| it.is_busy));
    }

    /// Has the thread emit the queued events. If the system refuses a thread, they stay queued for
    /// the next attempt.
    fn start(&'static self, queue: &mut Queue) {
        if !queue.is_busy && !queue.events.is_empty() {
            queue.has_thread =
                queue.has_thread || spawn("aqueduct-log".into(), || self.run()).is_ok();
            queue.is_busy = queue.has_thread;
            self.filled.notify_one();
        }
    }

    fn run(&self) {
        loop {
            let (subscriber, event, dropped) = self.next();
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

    /// Waits for the next event, and also returns the number of those dropped.
    fn next(&self) -> (Dispatch, LogEvent, usize) {
        let mut queue = self.queue();
        let (subscriber, event) = loop {
            if let Some(next) = queue.events.pop_front() {
                break next;
            }
            (queue.events, queue.is_busy) = (VecDeque::new(), false);
            self.emptied.notify_all();
            queue = (self.filled.wait(queue)).unwrap_or_else(PoisonError::into_inner);
        };
        // One report follows the last queued event, so that reports do not add to the load.
        let dropped = match queue.events.is_empty() {
            true => std::mem::take(&mut queue.dropped),
            false => 0,
        };
        (subscriber, event, dropped)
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
            is_busy: false,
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
        assert!(!LOG.queue().is_busy);
    }

    #[test]
    fn one_thread_emits_all_events_in_spite_of_panics_and_pauses() {
        static LOG: Log = Log::new();
        let threads = [(); 3].map(|()| {
            let (sender, emitted) = mpsc::channel();
            LOG.push(Box::new(|| panic!("a subscriber's fault")));
            LOG.push(Box::new(move || {
                sender.send(std::thread::current().id()).unwrap()
            }));
            LOG.flush(LONG);
            emitted.try_recv().unwrap()
        });
        assert_eq!(threads, [threads[0]; 3]);
    }
}
