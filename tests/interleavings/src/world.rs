//! The model's virtual clock, and its list of blocked threads.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::time::Time;
use shuttle::rand::{Rng, thread_rng};
use shuttle::sync::{Condvar, Mutex, MutexGuard};

use super::network::Inbox;
use super::sync::held;

/// The time that each clock reading takes, so that busy polling eventually ends.
const CLOCK_READ_COST: Duration = Duration::from_nanos(500);

shuttle::lazy_static! {
    static ref WORLD: Mutex<World> = Mutex::new(World::new());
    static ref CHANGED: Condvar = Condvar::new();
}

/// The state that all threads of a run share.
pub(super) struct World {
    now: Time,
    /// The part of `now` in which every thread was blocked.
    blocked: Duration,
    /// The number of live threads, including the one that runs the scenario.
    threads: usize,
    sleepers: Vec<Sleeper>,
    next_ticket: u64,
    /// The UDP sockets that are open.
    pub(super) inboxes: BTreeMap<SocketAddr, Arc<Inbox>>,
    /// The dedicated sockets that get datagrams, by their own and their peer's address.
    pub(super) dedicated: BTreeMap<(SocketAddr, SocketAddr), Arc<Inbox>>,
    pub(super) next_port: u16,
    /// The number of upcoming sends that are silently lost.
    pub(super) to_lose: u32,
    /// The number of upcoming sends that fail with backpressure.
    pub(super) to_refuse: u32,
}

/// A blocked thread.
struct Sleeper {
    ticket: u64,
    /// The ID of the condition variable that the thread waits on.
    at: u64,
    until: Option<Time>,
    woken: Woken,
}

/// Whether a blocked thread has been woken, and by what.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Woken {
    NotYet,
    Notified,
    TimedOut,
}

impl World {
    fn new() -> Self {
        World {
            now: Time::from_millis(1),
            blocked: Duration::ZERO,
            threads: 1,
            sleepers: Vec::new(),
            next_ticket: 1,
            inboxes: BTreeMap::new(),
            dedicated: BTreeMap::new(),
            next_port: 40_000,
            to_lose: 0,
            to_refuse: 0,
        }
    }

    fn ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket
    }

    fn asleep(&self) -> impl Iterator<Item = &Sleeper> {
        let sleepers = self.sleepers.iter();
        sleepers.filter(|sleeper| sleeper.woken == Woken::NotYet)
    }

    /// Advances the clock to the earliest deadline if all threads are blocked. Returns true if it
    /// did.
    fn advance_clock(&mut self) -> bool {
        if self.asleep().count() < self.threads {
            return false;
        }
        let until = self.asleep().filter_map(|sleeper| sleeper.until).min();
        let until = until.expect("deadlock: all threads are blocked without a deadline");
        self.blocked += until - self.now;
        self.now = self.now.max(until);
        for sleeper in &mut self.sleepers {
            let is_over = sleeper.until.is_some_and(|until| until <= self.now);
            if is_over && sleeper.woken == Woken::NotYet {
                sleeper.woken = Woken::TimedOut;
            }
        }
        true
    }
}

pub(super) fn world() -> MutexGuard<'static, World> {
    held(WORLD.lock())
}

/// Returns an ID for a new condition variable.
pub(super) fn ticket() -> u64 {
    world().ticket()
}

/// Registers the calling thread as a waiter on the condition variable with ID `at`, and returns a
/// ticket to pass to [`sleep`]. The thread can be woken from now on, even before it sleeps.
pub(super) fn register_waiter(at: u64, timeout: Option<Duration>) -> u64 {
    let mut world = world();
    let ticket = world.ticket();
    let until = timeout.map(|timeout| world.now + timeout);
    world.sleepers.push(Sleeper {
        ticket,
        at,
        until,
        woken: Woken::NotYet,
    });
    ticket
}

/// Blocks until the waiter with this ticket is woken, and returns the cause.
pub(super) fn sleep(ticket: u64) -> Woken {
    let mut world = world();
    loop {
        let index = world.sleepers.iter().position(|one| one.ticket == ticket);
        let index = index.expect("only its own thread removes a sleeper");
        if world.sleepers[index].woken != Woken::NotYet {
            return world.sleepers.remove(index).woken;
        }
        if world.advance_clock() {
            CHANGED.notify_all();
            continue;
        }
        world = held(CHANGED.wait(world));
    }
}

/// Wakes the waiters on the condition variable with ID `at`: every waiter if `all` is true, or else
/// a random one.
pub(super) fn wake(at: u64, all: bool) {
    let mut world = world();
    let mut waiters: Vec<&mut Sleeper> = world.sleepers.iter_mut().collect();
    waiters.retain(|sleeper| sleeper.at == at && sleeper.woken == Woken::NotYet);
    if waiters.is_empty() {
        return;
    }
    if !all {
        let one = thread_rng().gen_range(0..waiters.len());
        waiters = vec![waiters.swap_remove(one)];
    }
    for sleeper in waiters {
        sleeper.woken = Woken::Notified;
    }
    drop(world);
    CHANGED.notify_all();
}

/// Counts a new thread.
pub(super) fn enter() {
    world().threads += 1;
}

/// Counts a thread's exit. This can leave only blocked threads, in which case the clock must
/// advance.
pub(super) fn leave() {
    world().threads -= 1;
    CHANGED.notify_all();
}

/// Returns the virtual time.
pub(crate) fn now() -> Time {
    let mut world = world();
    world.now += CLOCK_READ_COST;
    world.now
}

/// Returns a seed for an endpoint.
pub(crate) fn seed() -> [u8; 32] {
    let mut seed = [0; 32];
    thread_rng().fill(&mut seed);
    seed
}

/// Drops the packets of the next `sends` send calls, on any socket.
pub fn lose(sends: u32) {
    world().to_lose = sends;
}

/// Makes the next `sends` send calls, on any socket, fail with a full send buffer or device queue.
pub fn refuse(sends: u32) {
    world().to_refuse = sends;
}

/// Returns the virtual time since the start of this run.
pub fn elapsed() -> Duration {
    world().now - Time::from_millis(1)
}

/// Returns the total virtual time during which every thread was blocked, waiting for a timer.
pub fn blocked() -> Duration {
    world().blocked
}

/// Returns the number of dedicated sockets that get datagrams.
pub fn dedicated() -> usize {
    world().dedicated.len()
}

/// Waits until all other threads have ended, with no limit on virtual time.
pub fn finish() {
    crate::runtime::disown_common();
    loop {
        let mut world = world();
        if world.threads == 1 {
            return;
        }
        // If all other threads are blocked, advance the clock to their next deadline.
        let blocked = world.asleep().count();
        if blocked + 1 == world.threads && world.asleep().any(|sleeper| sleeper.until.is_some()) {
            world.threads -= 1;
            world.advance_clock();
            world.threads += 1;
        } else if blocked + 1 == world.threads {
            panic!("a library thread never exits");
        }
        drop(world);
        CHANGED.notify_all();
        shuttle::thread::yield_now();
    }
}
