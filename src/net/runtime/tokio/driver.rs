//! A shard without a thread of its own: a task of tokio's takes its turns.
//!
//! All that a loop waits for meets in one descriptor: the sockets, the mailbox and, here, a timer are on one
//! `epoll` instance, and that instance is itself something to poll. tokio's reactor watches it, and wakes the
//! task when anything is on it. Between two polls nobody holds the turns: whoever looks for data may take one
//! in passing ([`Shard::attempt`]), and a thread that blocks may lead as ever.
//!
//! Invariant: whoever held the turns while something came, and whoever leaves deadlines behind, rings the
//! mailbox, so that the task looks again.
//!
//! While the runtime is blocked or parked, the [`fallback`](super::fallback) thread runs the loop.
//! When the runtime goes, its tasks are dropped, and this one starts a thread for the connections that are left.
//! So does a stream that becomes one for threads: they may well keep the runtime from running.

use std::future::Future;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};

use tokio::runtime::{self, Handle};
use tokio::task::yield_now;

use aqueduct_proto::endpoint::Endpoint;
use aqueduct_proto::time::Time;

use super::fallback::Watch;
use super::reactor::Registration;
use crate::runtime::busy_poll::task_spin::TaskSpin;
use crate::runtime::event_loop::{
    CONNECTIONS_PER_ITERATION, EventLoop, Flow, HotPoll, WaitOptions,
};
use crate::runtime::shard::Shard;
use crate::runtime::shard::loop_state::LoopState;
use crate::runtime::shard::task_state::TaskState;
use crate::runtime::sys::{Mutex, clock, lock, seed};
use crate::runtime::thread;
use crate::runtime::thread::shards;
use crate::runtime::waiters::batch;

/// Turns that one poll of the task takes before it lets other tasks run.
const ITERATIONS_PER_POLL: usize = 4;
/// Looks before a wait that found nothing, after which most are left out: where each answer is waited for, as in a
/// ping-pong, a look costs a system call and never finds it.
const EMPTY_POLLS_MAX: u32 = 2;
/// Of those that are left out, every so many-th is taken all the same.
const EMPTY_POLLS_PAUSE: u32 = 32;

/// For each runtime, the shard of the streams that own their socket.
static COMMON: Mutex<Vec<(runtime::Id, Weak<Shard>)>> = Mutex::new(Vec::new());

/// Starts a shard that the current runtime drives; without a runtime, one with a thread.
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

/// The shard of all streams that own their socket and were opened in the current runtime; without a runtime,
/// the process's.
///
/// # Panics
/// As [`start`].
pub(crate) fn common() -> io::Result<Arc<Shard>> {
    let Ok(handle) = Handle::try_current() else {
        return shards::common();
    };
    let id = handle.id();
    let mut known = lock(&COMMON);
    known.retain(|(_, shard)| is_driven(shard));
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

fn is_driven(shard: &Weak<Shard>) -> bool {
    let shard = shard.upgrade().filter(|shard| !shard.is_inherited());
    shard.is_some_and(|it| it.driver_lock.is_driven() && !it.context.has_ended())
}

/// A shard, and the task that is to drive it.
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

/// Whose a shard is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ShardOwner {
    /// An endpoint's, which tells when it needs it no more.
    Endpoint,
    /// The runtime's: it needs it no more when it goes.
    Runtime,
}

/// The task that takes a shard's turns.
#[derive(Debug)]
struct Driver {
    shard: Arc<Shard>,
    reactor: Registration,
    shared: Arc<TaskState>,
    /// Whether the runtime has other worker threads, which events would wake.
    has_other_workers: bool,
    owner: ShardOwner,
    /// A turn is due, whatever the reactor says.
    due: Option<PollScope>,
    /// Whether to look again before a rest.
    spin: TaskSpin,
    watch: Watch,
}

/// How a task of the runtime looks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PollScope {
    /// At everything.
    Whole,
    /// At what had something last; if that has nothing, at everything.
    HotFirst,
    /// At what had something last.
    HotOnly,
}

/// Whether the task yields as soon as it has woken a reader, and finishes its work afterwards.
///
/// That shortens the response time. But when a task yields on a worker that has nothing else to do,
/// tokio wakes another worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Yielding {
    /// There is no other worker.
    Free,
    /// Only for a short message, after which the task would yield anyway to busy-poll.
    WhileSpinning,
    Avoided,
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
            due: Some(PollScope::Whole),
            spin: TaskSpin::new(),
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
            let scope = match self.due.take() {
                Some(scope) => scope,
                None => match self.reactor.poll_event(cx) {
                    Poll::Pending => return Poll::Pending,
                    // The runtime shuts down: the drop of this task sees to the rest.
                    Poll::Ready(Err(_)) => return Poll::Ready(()),
                    Poll::Ready(Ok(())) => PollScope::HotFirst,
                },
            };
            let yielding = match self.has_other_workers {
                false => Yielding::Free,
                true if self.spin.is_active() => Yielding::WhileSpinning,
                true => Yielding::Avoided,
            };
            let ((advance, found), woken) = batch::collect(
                || advance(&self.shard, scope, yielding),
                |wakers| self.shared.hold(wakers),
            );
            let is_loaded = woken > 1 && advance != Advance::Ended;
            self.shared.is_loaded.store(is_loaded, Ordering::Relaxed);
            if woken > 1 {
                // The worker wakes them when it polls for I/O, as it would for TCP sockets.
                let waker = Waker::from(self.shared.clone());
                let _ = pin!(yield_now()).poll(&mut Context::from_waker(&waker));
            }
            self.due = match advance {
                Advance::Ended => return Poll::Ready(()),
                Advance::Idle if !is_loaded => None,
                Advance::Idle | Advance::Busy => Some(PollScope::Whole),
            };
            if self.watches(found) {
                self.due = Some(PollScope::HotOnly);
            }
            if self.due.is_some() {
                if self.has_other_workers {
                    self.reactor.mute();
                }
                // Once others were polled: a runtime of one thread polls the future of `block_on`, which may be who waits for the data,
                // only when no task is left, and one of several wakes another thread for a task that calls itself.
                let _ = pin!(yield_now()).poll(cx);
                return Poll::Pending;
            }
        }
    }

    /// Takes note of what a look has found; whether to look again although there was nothing.
    fn watches(&mut self, found: HotPoll) -> bool {
        let now = clock::now();
        match found {
            HotPoll::Nothing => {}
            HotPoll::Data(mode) => self.spin.on_arrival(now, Some(mode)),
            HotPoll::Something | HotPoll::Bulk => {
                self.spin.on_arrival(now, None);
                return false;
            }
        }
        self.due.is_none() && self.spin.goes_on(now)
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
        if self.shard.review() {
            self.shard.end();
        } else if let Err(error) = thread::serve(&self.shard) {
            tracing::warn!(%error, "cannot start a thread for the streams of a dropped runtime");
            self.shard.end();
        }
    }
}

/// What is left after some turns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Advance {
    /// Nothing, before the reactor says so; or somebody else has the turns, and rings when he leaves them.
    Idle,
    /// Something to do now.
    Busy,
    /// The loop has ended, or a thread has taken over.
    Ended,
}

/// Takes a turn if the shard is a runtime's and nobody holds the turns: what a socket holds then counts as here.
pub(crate) fn poll_now(shard: &Arc<Shard>) {
    let advance = || advance(shard, PollScope::Whole, Yielding::Avoided).0;
    if shard.driver_lock.is_driven() && advance() == Advance::Busy {
        shard.context.mailbox.ring();
    }
}

/// Runs the loop for the fallback thread. Returns false if another thread holds the driver lock.
fn serve(shard: &Arc<Shard>) -> bool {
    // The worker that was to deliver these may be blocked.
    shard.task.get().inspect(|task| task.wake_by_ref());
    let Some(loop_state) = shard.driver_lock.take_for_driver() else {
        return false;
    };
    if run_iterations(shard, loop_state) == Advance::Busy {
        shard.context.mailbox.ring();
    }
    true
}

/// Whether who finds nothing should look before it waits: seldom while such looks find nothing.
pub(crate) fn is_poll_due(shard: &Shard) -> bool {
    shard.task.get().is_some_and(|task| {
        let dry = task.empty_polls.load(Ordering::Relaxed);
        // Under load, receiving more would only lengthen the runtime's queue.
        !task.is_loaded.load(Ordering::Relaxed)
            && (dry < EMPTY_POLLS_MAX || dry % EMPTY_POLLS_PAUSE == 0)
    })
}

/// Somebody found nothing and waits, or has looked and found what it waited for.
pub(crate) fn on_poll(shard: &Shard, has_found: bool) {
    if let Some(task) = shard.task.get() {
        let dry = task.empty_polls.load(Ordering::Relaxed);
        let dry = if has_found { 0 } else { dry.wrapping_add(1) };
        task.empty_polls.store(dry, Ordering::Relaxed);
    }
}

/// Serves what there is to serve, without sleeping; what a glance has found, if that was asked for.
fn advance(shard: &Arc<Shard>, scope: PollScope, yielding: Yielding) -> (Advance, HotPoll) {
    let Some(mut loop_state) = shard.driver_lock.take_for_driver() else {
        let is_over = shard.context.has_ended() || !shard.driver_lock.is_driven();
        let advance = if is_over {
            Advance::Ended
        } else {
            Advance::Idle
        };
        return (advance, HotPoll::Nothing);
    };
    let mut found = HotPoll::Nothing;
    if scope != PollScope::Whole {
        let glanced = catch_unwind(AssertUnwindSafe(|| {
            EventLoop::new(shard, &mut loop_state).poll_hot(yielding == Yielding::Free)
        }));
        let Ok((Flow::Continue, poll_hot)) = glanced else {
            return (stop(shard, loop_state), found);
        };
        found = poll_hot;
        let has_data = matches!(found, HotPoll::Data(_)) && yielding != Yielding::Avoided;
        if has_data || (scope == PollScope::HotOnly && found == HotPoll::Nothing) {
            // Who waits for it comes first; the rest is done while the answer is on its way.
            let was_missed = shard.driver_lock.give_back_by_driver(loop_state);
            let goes_on = has_data || was_missed;
            let advance = if goes_on {
                Advance::Busy
            } else {
                Advance::Idle
            };
            return (advance, found);
        }
    }
    (run_iterations(shard, loop_state), found)
}

fn run_iterations(shard: &Arc<Shard>, mut loop_state: Box<LoopState>) -> Advance {
    loop_state.served = 0;
    for _ in 0..ITERATIONS_PER_POLL {
        // It neither sleeps nor looks twice: the reactor waits.
        let mut passing = WaitOptions {
            limit: Some(Time::ZERO),
            ..WaitOptions::default()
        };
        let turned = catch_unwind(AssertUnwindSafe(|| {
            EventLoop::new(shard, &mut loop_state).iterate(&mut passing)
        }));
        if !matches!(turned, Ok(Ok(Flow::Continue))) {
            return stop(shard, loop_state);
        }
        if !loop_state.has_more() || loop_state.served >= CONNECTIONS_PER_ITERATION {
            break;
        }
    }
    let has_more = loop_state.has_more() || !EventLoop::new(shard, &mut loop_state).arm_timer();
    let was_missed = shard.driver_lock.give_back_by_driver(loop_state);
    if has_more || was_missed {
        Advance::Busy
    } else {
        Advance::Idle
    }
}

/// The loop cannot go on, or has nothing left to serve.
fn stop(shard: &Shard, loop_state: Box<LoopState>) -> Advance {
    drop(loop_state);
    shard.end();
    // For the task, if this is another's look into the sockets.
    shard.context.mailbox.wake();
    Advance::Ended
}
