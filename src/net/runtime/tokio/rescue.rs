//! Drives the shards of runtimes that are blocked or parked.
//!
//! One thread per process watches every shard that a task drives. A shard is in one of two modes:
//!
//! * While the shard's task keeps running, the thread checks on it every [`GRACE`].
//! * If the task has not run between two checks, the thread finishes any work that was left, and
//!   waits on the shard's epoll descriptor. An idle shard therefore causes no wakeups.
//!
//! If an event arrives and the task does not run within [`GRACE`], the shard is *stalled*. The
//! thread then serves each event at once, until the task runs again.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::os::fd::AsFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use aqueduct_proto::time::Time;
use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::eventfd::{EfdFlags, EventFd};
use portable_atomic::AtomicU64;

use crate::runtime::shard::Shard;
use crate::runtime::sys::{Mutex, Process, clock, lock};
use crate::runtime::thread;

/// How long a shard may wait for its driver task before the rescue thread steps in. This is below
/// the default ACK delay, which every peer tolerates.
const GRACE: Duration = Duration::from_millis(5);
/// The epoll key of [`Rescue::wakeup`]. The keys of shards start at 1.
const WAKEUP: u64 = 0;

/// The state of a driver task that has run since the rescue thread last checked on it.
const RAN: u8 = 0;
/// The state of a driver task that has not run since the rescue thread's last check, while
/// another check is scheduled.
const CHECKING: u8 = 1;
/// The state of a driver task for which no check is scheduled. The task must notify the rescue
/// thread when it runs.
const ARMED: u8 = 2;

/// Runs a shard's event loop without blocking. Returns false if another thread is running it.
pub(super) type Serve = fn(&Arc<Shard>) -> bool;

static RESCUE: Mutex<Option<Arc<Rescue>>> = Mutex::new(None);

/// The state that the rescue thread shares with the driver tasks.
#[derive(Debug)]
struct Rescue {
    epoll: Epoll,
    wakeup: EventFd,
    messages: Mutex<Vec<Message>>,
    next_key: AtomicU64,
    process: Process,
}

#[derive(Debug)]
enum Message {
    Add(u64, Entry),
    /// The driver task with this key has run while its state was [`ARMED`].
    Resumed(u64),
    Remove(u64),
}

#[derive(Debug)]
struct Entry {
    shard: Weak<Shard>,
    state: Arc<AtomicU8>,
    /// An event arrived, and the shard's driver task has not run since.
    has_missed_event: bool,
}

/// A task's registration with the rescue thread.
#[derive(Debug)]
pub(super) struct Watch {
    rescue: Arc<Rescue>,
    key: u64,
    state: Arc<AtomicU8>,
}

impl Watch {
    /// Registers a shard, and starts the thread if this process has none.
    pub(super) fn new(shard: &Arc<Shard>, serve: Serve) -> io::Result<Watch> {
        let rescue = Rescue::of_process(serve)?;
        let key = rescue.next_key.fetch_add(1, Ordering::Relaxed);
        let disarmed = EpollEvent::new(EpollFlags::empty(), key);
        rescue.epoll.add(&shard.context.registry, disarmed)?;
        let state = Arc::new(AtomicU8::new(RAN));
        let entry = Entry {
            shard: Arc::downgrade(shard),
            state: state.clone(),
            has_missed_event: false,
        };
        rescue.send(Message::Add(key, entry));
        Ok(Watch { rescue, key, state })
    }

    /// Records that the driver task has run. Call this last in each poll.
    pub(super) fn on_polled(&self) {
        if self.state.swap(RAN, Ordering::AcqRel) == ARMED {
            self.rescue.send(Message::Resumed(self.key));
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        if !self.rescue.process.is_inherited() {
            self.rescue.send(Message::Remove(self.key));
        }
    }
}

impl Rescue {
    fn of_process(serve: Serve) -> io::Result<Arc<Rescue>> {
        let mut known = lock(&RESCUE);
        if let Some(rescue) = known.as_ref().filter(|it| !it.process.is_inherited()) {
            return Ok(rescue.clone());
        }
        let rescue = Arc::new(Rescue {
            epoll: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            wakeup: EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)?,
            messages: Mutex::default(),
            next_key: AtomicU64::new(WAKEUP + 1),
            process: Process::current()?,
        });
        let readable = EpollEvent::new(EpollFlags::EPOLLIN, WAKEUP);
        rescue.epoll.add(&rescue.wakeup, readable)?;
        let worker = Worker {
            rescue: rescue.clone(),
            serve,
            entries: HashMap::new(),
            checks: VecDeque::new(),
        };
        thread::spawn("aqueduct-rescue".into(), || worker.run())?;
        Ok(known.insert(rescue).clone())
    }

    fn send(&self, message: Message) {
        lock(&self.messages).push(message);
        if let Err(error) = self.wakeup.write(1) {
            aqueduct_proto::log!(WARN, %error, "cannot wake the rescue thread");
        }
    }

    /// Requests one event for a shard's descriptor, or none if `flags` is empty.
    fn set_interest(&self, key: u64, shard: &Shard, flags: EpollFlags) {
        let mut event = EpollEvent::new(flags | EpollFlags::EPOLLONESHOT, key);
        let descriptor = shard.context.registry.as_fd();
        if let Err(error) = self.epoll.modify(descriptor, &mut event) {
            aqueduct_proto::log!(WARN, %error, "the rescue thread cannot watch an event loop");
        }
    }
}

/// The private state of the rescue thread.
struct Worker {
    rescue: Arc<Rescue>,
    serve: Serve,
    entries: HashMap<u64, Entry>,
    /// Scheduled checks, earliest first, and at most one per shard.
    checks: VecDeque<(Time, u64)>,
}

impl Worker {
    fn run(mut self) {
        let mut events = [EpollEvent::empty(); 64];
        loop {
            let count = match self.rescue.epoll.wait(&mut events, self.timeout()) {
                Ok(count) => count,
                Err(Errno::EINTR) => 0,
                Err(error) => {
                    return aqueduct_proto::log!(WARN, %error, "the rescue thread has stopped");
                }
            };
            for event in &events[..count] {
                match event.data() {
                    WAKEUP => self.read_messages(),
                    key => self.on_event(key),
                }
            }
            let now = clock::now();
            while let Some(&(_, key)) = self.checks.front().filter(|(at, _)| *at <= now) {
                self.checks.pop_front();
                self.check(key);
            }
        }
    }

    fn timeout(&self) -> EpollTimeout {
        let millis = self.checks.front().map(|(at, _)| {
            let left = (*at - clock::now()).as_micros().div_ceil(1_000);
            u16::try_from(left).unwrap_or(u16::MAX)
        });
        millis.into()
    }

    fn schedule_check(&mut self, key: u64) {
        self.checks.push_back((clock::now() + GRACE, key));
    }

    fn read_messages(&mut self) {
        // Reset the eventfd. The read cannot fail, because its event shows that the counter is
        // nonzero.
        let _ = self.rescue.wakeup.read();
        let messages = std::mem::take(&mut *lock(&self.rescue.messages));
        for message in messages {
            match message {
                Message::Add(key, entry) => {
                    self.entries.insert(key, entry);
                    self.schedule_check(key);
                }
                Message::Resumed(key) => {
                    if let Some(shard) = self.entries.get(&key).and_then(|it| it.shard.upgrade()) {
                        self.rescue.set_interest(key, &shard, EpollFlags::empty());
                    }
                    self.schedule_check(key);
                }
                Message::Remove(key) => drop(self.entries.remove(&key)),
            }
        }
    }

    fn on_event(&mut self, key: u64) {
        let Some(entry) = self.entries.get_mut(&key) else {
            return;
        };
        if entry.has_missed_event && entry.state.load(Ordering::Acquire) == ARMED {
            self.serve_and_arm(key);
        } else if entry.transition(ARMED, CHECKING) {
            entry.has_missed_event = true;
            self.schedule_check(key);
        }
    }

    fn check(&mut self, key: u64) {
        let Some(entry) = self.entries.get_mut(&key) else {
            return;
        };
        if entry.transition(CHECKING, ARMED) {
            return self.serve_and_arm(key);
        }
        entry.state.store(CHECKING, Ordering::Release);
        entry.has_missed_event = false;
        self.schedule_check(key);
    }

    fn serve_and_arm(&mut self, key: u64) {
        let Some(entry) = self.entries.get_mut(&key) else {
            return;
        };
        let is_task_driven = |it: &Arc<Shard>| it.driver_lock.is_task_driven();
        let Some(shard) = entry.shard.upgrade().filter(is_task_driven) else {
            return;
        };
        // A waker that panics must not stop the service of other shards.
        let served = catch_unwind(AssertUnwindSafe(|| (self.serve)(&shard)));
        // If another thread is running the loop, the shard no longer counts as stalled. At the next
        // event, the task again gets `GRACE` to run.
        entry.has_missed_event &= served.unwrap_or(false);
        self.rescue.set_interest(key, &shard, EpollFlags::EPOLLIN);
    }
}

impl Entry {
    fn transition(&self, from: u8, to: u8) -> bool {
        self.state
            .compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }
}
