//! Simulated locks, threads, time, polling and sockets, in which `shuttle` schedules every step.
//!
//! `scenarios.rs` has the tests. None of this is part of the published crate.
//!
//! Time does not jump while any thread can run. When all are blocked, it jumps to the earliest
//! deadline. If there is none, the run fails as a deadlock.

mod network;
mod poll;
mod sync;
mod thread;
mod world;

use std::time::Duration;

use shuttle::scheduler::{PctScheduler, RandomScheduler, Scheduler};
use shuttle::{Config, MaxSteps, Runner};

pub(crate) use network::{Receiver, Socket};
pub(crate) use poll::{Events, Interest, Poll, Registry, TimerFd, Token, Waker, mute};
pub(crate) use sync::{
    AtomicBool, AtomicUsize, Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard,
};
pub(crate) use thread::{Builder, ThreadId, current_id};
pub use thread::{JoinHandle, sleep, spawn};
pub use world::{blocked, dedicated, elapsed, finish, lose, refuse};
pub(crate) use world::{now, seed};

/// The number of steps after which a run fails as a livelock.
const STEPS_MAX: usize = 2_000_000;
/// The stack size of each thread.
const STACK_BYTES: usize = 512 << 10;
/// The depth for probabilistic concurrency testing (PCT), which bounds the priority changes in a
/// run.
const DEPTH: usize = 4;

/// Runs `scenario` under `runs` schedules derived from `seed`. Half are uniformly random. The
/// others use PCT, which finds bugs that need one thread to be delayed for a long time.
pub fn explore(seed: u64, runs: usize, scenario: impl Fn() + Send + Sync + Clone + 'static) {
    let half = runs.div_ceil(2);
    run(RandomScheduler::new_from_seed(seed, half), scenario.clone());
    run(PctScheduler::new_from_seed(seed, DEPTH, half), scenario);
}

fn run(scheduler: impl Scheduler + 'static, scenario: impl Fn() + Send + Sync + 'static) {
    let mut config = Config::new();
    config.stack_size = STACK_BYTES;
    config.max_steps = MaxSteps::FailAfter(STEPS_MAX);
    config.silence_warnings = true;
    Runner::new(scheduler, config).run(scenario);
}

/// The time limit for a scenario without packet loss. A longer run must have depended on a timer.
pub const SOON: Duration = Duration::from_millis(20);
