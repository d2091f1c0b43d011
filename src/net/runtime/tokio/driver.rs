//! The driver task, which runs a shard's event loop in place of a background thread.
//!
//! The shard's sockets, mailbox and timer share one epoll descriptor. tokio's reactor watches that
//! descriptor, and wakes the driver task on any event. Running the event loop requires the driver
//! lock, which is free between polls of the driver task. A call that cannot wait for data may
//! then run the loop itself ([`poll_now`]).
//!
//! Invariant: a stand-in that releases the driver lock wakes the driver task through the mailbox if
//! there is something left to do. That is the case if the driver task missed an event while the lock
//! was held, or if work or deadlines remain.
//!
//! While the runtime is blocked or parked, the [`rescue`](super::rescue) thread runs the loop.
//! When the runtime shuts down, dropping the task starts a background thread for the remaining
//! connections. `into_std` also starts a background thread, because blocking calls may keep the
//! runtime from running.

use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker, ready};

use tokio::runtime::{self, Handle};
use tokio::task::yield_now;

use aqueduct_proto::endpoint::Endpoint;

use super::reactor::Registration;
use super::rescue::Watch;
use crate::runtime::event_loop::{CONNECTIONS_PER_ITERATION, EventLoop, Flow, Idle};
use crate::runtime::shard::Shard;
use crate::runtime::shard::loop_state::LoopState;
use crate::runtime::shard::task_state::TaskState;
use crate::runtime::sys::{Mutex, lock, seed};
use crate::runtime::thread;
use crate::runtime::thread::shards;
use crate::runtime::waiters::batch;

/// The most event loop iterations that the driver task runs before it yields to other tasks.
const ITERATIONS_PER_POLL: usize = 4;

/// For each tokio runtime, the shard that is shared by all streams that have a socket of their own.
static COMMON: Mutex<Vec<(runtime::Id, Weak<Shard>)>> = Mutex::new(Vec::new());

/// Starts a shard whose event loop runs in a task of the current tokio runtime. Outside a runtime,
/// the loop runs in a background thread.
///
/// # Panics
/// If the runtime has no reactor (`enable_io`).
pub(crate) fn start(endpoint: Endpoint) -> io::Result<Arc<Shard>> {
    let Ok(handle) = Handle::try_current() else {
        return shards::start(endpoint);
    };
    let (shard, driver) = prepare(endpoint, ShardOwner::Endpoint)?;
    drop(handle.spawn(driver));
    Ok(shard)
}

/// Returns the shard that the current tokio runtime uses for all streams that have a socket of
/// their own. Outside a runtime, returns the process-wide shard for such streams.
///
/// # Panics
/// As [`start`].
pub(crate) fn common() -> io::Result<Arc<Shard>> {
    let Ok(handle) = Handle::try_current() else {
        return shards::common();
    };
    let id = handle.id();
    let mut known = lock(&COMMON);
    known.retain(|(_, shard)| is_task_driven(shard));
    let found = known.iter().find(|(of, _)| *of == id);
    if let Some(shard) = found.and_then(|(.., shard)| shard.upgrade()) {
        return Ok(shard);
    }
    let (shard, driver) = prepare(Endpoint::new(Arc::default(), seed()?), ShardOwner::Runtime)?;
    known.push((id, Arc::downgrade(&shard)));
    drop(known);
    drop(handle.spawn(driver));
    Ok(shard)
}

fn is_task_driven(shard: &Weak<Shard>) -> bool {
    let shard = shard.upgrade().filter(|shard| !shard.is_inherited());
    shard.is_some_and(|it| it.driver_lock.is_task_driven())
}

/// Creates a shard and its driver task, without spawning the task.
fn prepare(endpoint: Endpoint, owner: ShardOwner) -> io::Result<(Arc<Shard>, Driver)> {
    let shard = shards::prepare(endpoint)?;
    match Driver::new(&shard, owner) {
        Ok(driver) => Ok((shard, driver)),
        Err(error) => {
            shard.end();
            Err(error)
        }
    }
}

/// The owner of a shard. While it has an owner, a shard stays open for new connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ShardOwner {
    /// An endpoint owns the shard until that endpoint is dropped.
    Endpoint,
    /// The tokio runtime owns the shard until the runtime drops the driver task.
    Runtime,
}

/// The task that drives a shard's event loop.
#[derive(Debug)]
struct Driver {
    shard: Arc<Shard>,
    reactor: Registration,
    shared: Arc<TaskState>,
    /// Whether the runtime has more than one worker thread. If so, an I/O event may wake another
    /// worker.
    has_other_workers: bool,
    owner: ShardOwner,
    /// Whether the task must run the loop again without waiting for the reactor.
    is_due: bool,
    watch: Watch,
}

impl Driver {
    fn new(shard: &Arc<Shard>, owner: ShardOwner) -> io::Result<Self> {
        let reactor = Registration::new(&shard.context.registry)?;
        shard.driver_lock.begin_task();
        Ok(Driver {
            shard: shard.clone(),
            reactor,
            shared: shard.task.get_or_init(Arc::default).clone(),
            has_other_workers: Handle::current().metrics().num_workers() > 1,
            owner,
            is_due: true,
            watch: Watch::new(shard, serve)?,
        })
    }
}

impl Future for Driver {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.shard.is_inherited() {
            return Poll::Ready(());
        }
        let polled = self.drive(cx);
        self.watch.on_polled();
        polled
    }
}

impl Driver {
    fn drive(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            if !self.is_due && ready!(self.reactor.poll_loop_event(cx)).is_err() {
                // The runtime is shutting down. Dropping this task hands the shard to a thread.
                return Poll::Ready(());
            }
            let (advance, woken) = batch::collect(
                self.has_other_workers,
                || advance(&self.shard),
                |wakers| self.shared.hold(wakers),
            );
            let holds_wakers = woken > 1 && self.has_other_workers;
            if holds_wakers {
                // Only the first of the waiting application tasks was woken directly. The worker
                // thread wakes the others when it next polls for I/O, as it would for TCP sockets.
                let waker = Waker::from(self.shared.clone());
                let _ = pin!(yield_now()).poll(&mut Context::from_waker(&waker));
            }
            self.is_due = match advance {
                Advance::Ended => return Poll::Ready(()),
                // Polling again after the woken tasks keeps the reactor from waking another worker.
                Advance::Idle => holds_wakers,
                Advance::Busy => true,
            };
            if self.is_due {
                if self.has_other_workers {
                    self.reactor.mute();
                }
                // Use `yield_now` instead of waking this task directly, for two reasons. First, the
                // reader may be the future passed to `block_on`, which a current-thread runtime
                // polls only when no task is ready. Second, when a task wakes itself, a
                // multi-thread runtime wakes another worker thread.
                let _ = pin!(yield_now()).poll(cx);
                return Poll::Pending;
            }
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if self.shard.is_inherited() {
            return;
        }
        self.shared.wake_by_ref();
        if self.shard.context.has_ended() {
            return;
        }
        if self.owner == ShardOwner::Runtime {
            self.shard.disown();
        }
        if self.shard.check_finished() {
            self.shard.end();
        } else if let Err(error) = thread::serve(&self.shard) {
            aqueduct_proto::log!(WARN, %error, "cannot start a thread for the streams of a dropped runtime");
            self.shard.end();
        }
    }
}

/// What the driver task should do next, after an attempt to run the event loop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Advance {
    /// Wait to be woken. Either nothing is left to do until the next event, or another thread holds
    /// the driver lock. That thread wakes the driver task when it releases the lock.
    Idle,
    /// Run the loop again now, because work is left.
    Busy,
    /// Exit, because the loop has ended or a background thread has taken it over.
    Ended,
}

/// Runs the loop without blocking, if the shard has a driver task and the driver lock is free. This
/// lets an application task read data that is still in a socket.
pub(crate) fn poll_now(shard: &Arc<Shard>) {
    if shard.driver_lock.is_task_driven() && advance(shard) == Advance::Busy {
        shard.context.mailbox.force_wake();
    }
}

/// Runs the event loop on the rescue thread, which takes over while the runtime is blocked or
/// parked. Returns false if another thread holds the driver lock.
fn serve(shard: &Arc<Shard>) -> bool {
    // First wake the tasks whose wakeups the driver task deferred. The worker thread that should
    // wake them may be blocked.
    shard.task.get().inspect(|task| task.wake_by_ref());
    let Some(loop_state) = shard.driver_lock.take_for_task() else {
        return false;
    };
    if run_iterations(shard, loop_state) == Advance::Busy {
        shard.context.mailbox.force_wake();
    }
    true
}

/// Runs the event loop without blocking, and returns what the driver task should do next.
fn advance(shard: &Arc<Shard>) -> Advance {
    match shard.driver_lock.take_for_task() {
        Some(loop_state) => run_iterations(shard, loop_state),
        None if !shard.driver_lock.is_task_driven() => Advance::Ended,
        None => Advance::Idle,
    }
}

fn run_iterations(shard: &Arc<Shard>, mut loop_state: Box<LoopState>) -> Advance {
    let mut event_loop = EventLoop::new(shard, &mut loop_state);
    let flushes = event_loop.flushes();
    for _ in 0..ITERATIONS_PER_POLL {
        if event_loop.iterate(Idle::Poll) == Flow::Stop {
            return stop(shard, loop_state);
        }
        if !event_loop.has_more()
            || event_loop.flushes().wrapping_sub(flushes) >= CONNECTIONS_PER_ITERATION
        {
            break;
        }
    }
    let has_more = event_loop.has_more() || event_loop.arm_timer().is_some();
    let was_missed = shard.driver_lock.release_from_task(loop_state);
    if has_more || was_missed {
        Advance::Busy
    } else {
        Advance::Idle
    }
}

/// Ends the shard, because its loop has failed or has finished.
fn stop(shard: &Shard, loop_state: Box<LoopState>) -> Advance {
    drop(loop_state);
    shard.end();
    // Wake the driver task so that it exits, in case the caller is another task or thread.
    shard.context.mailbox.wake();
    Advance::Ended
}
