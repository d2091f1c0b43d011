//! [`Process`]: the tokio runtime of one host, whose clock follows the simulator's.
//!
//! Each host needs its own runtime, because that is the only way to know and to drop the tasks that its
//! program spawns. A paused clock cannot go back, and tokio does not tell its next deadline. So a host's
//! clock lags behind the world's. Whenever the world looks at the host, the clock catches up from one
//! timer to the next, and each of their tasks runs at its own time.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Once};
use std::task::{Poll, Waker};
use std::time::Duration;

use aqueduct_proto::time::Time;
use tokio::runtime::{Builder, LocalOptions, LocalRuntime};
use tokio::task::JoinHandle;
use tokio::time::{Instant, Sleep, sleep_until};

use super::log;

/// The most times that a host polls its tasks without time passing.
const POLLS_MAX: usize = 1_024;
/// The time between two looks at a host is at most its idle time divided by this.
const LATENESS_DIVISOR: u64 = 50;
/// tokio's timers fire at whole multiples of this.
const TICK: Duration = Duration::from_millis(1);

thread_local! {
    /// The process whose code this thread runs.
    static CURRENT: RefCell<Option<Arc<Threads>>> = const { RefCell::new(None) };
}

/// What a process shares with its threads of `spawn_blocking`, which end as soon as they are idle.
#[derive(Default)]
struct Threads {
    count: AtomicUsize,
    /// The time and the host at the start of the newest thread.
    stamp: Mutex<log::Stamp>,
    /// The last panic of the process.
    panic: Mutex<Option<String>>,
}

/// How a process starts.
pub(super) struct Settings {
    /// Whether it asks for tokio's I/O driver, which signals need.
    pub(super) has_io: bool,
    #[cfg_attr(not(tokio_unstable), expect(dead_code, reason = "tokio takes no seed"))]
    pub(super) seed: u64,
}

pub(super) struct Process {
    /// It is `None` only while it is dropped.
    runtime: Option<LocalRuntime>,
    clock: Clock,
    threads: Arc<Threads>,
    /// Whether blocking work has kept the clock from catching up.
    pub(super) is_behind: bool,
    /// Whether time waits for its blocking work.
    pub(super) awaits_threads: bool,
}

struct Clock {
    /// What the runtime's clock reads at the world's time zero. Its ticks are the world's whole milliseconds.
    zero: Instant,
    /// The world's time to which the runtime's clock has advanced.
    now: Time,
    /// The first tick since a task last ran.
    idle_since: Time,
    /// Whether tasks were still ready when they last had to stop.
    is_spinning: bool,
    /// It is woken when the runtime has advanced its clock by itself.
    on_unpark: Arc<Mutex<Option<Waker>>>,
}

impl Process {
    /// Creates a process whose clock shows the system's time, at the world's time zero.
    pub(super) fn new(settings: &Settings) -> Self {
        // Other tests of the same program may have used up the file descriptors.
        let has_io = false;
        Process::build(settings)
            .or_else(|_| {
                Process::build(&Settings {
                    has_io,
                    ..*settings
                })
            })
            .unwrap_or_else(|it| panic!("cannot start a simulated host: {it}"))
    }

    fn build(settings: &Settings) -> io::Result<Self> {
        record_panics();
        let (mut builder, threads) = (Builder::new_current_thread(), Arc::<Threads>::default());
        // See `run_ready_tasks`.
        builder.event_interval(1).global_queue_interval(1);
        builder.enable_time().start_paused(true);
        if settings.has_io {
            builder.enable_io();
        }
        #[cfg(tokio_unstable)]
        builder.rng_seed(tokio::runtime::RngSeed::from_bytes(
            &settings.seed.to_le_bytes(),
        ));
        let [spawned, started, ended] = [(); 3].map(|()| threads.clone());
        // Unlike `on_thread_start`, this is called before `spawn_blocking` returns.
        builder.thread_name_fn(move || {
            *spawned.stamp.lock().expect("no holder panics") = log::stamp();
            format!("blocking-{}", spawned.count.fetch_add(1, SeqCst))
        });
        builder.on_thread_start(move || {
            log::set_stamp(started.stamp.lock().expect("no holder panics").clone());
            CURRENT.set(Some(started.clone()));
        });
        builder.on_thread_stop(move || _ = ended.count.fetch_sub(1, SeqCst));
        builder.thread_keep_alive(Duration::ZERO);
        let on_unpark = Arc::<Mutex<Option<Waker>>>::default();
        let waiting = on_unpark.clone();
        builder.on_thread_unpark(move || {
            let waker = waiting.lock().ok().and_then(|mut it| it.take());
            waker.into_iter().for_each(Waker::wake);
        });
        let runtime = builder.build_local(LocalOptions::default())?;
        let clock = Clock {
            zero: runtime.block_on(async { Instant::now() }),
            now: Time::ZERO,
            idle_since: Time::ZERO,
            is_spinning: false,
            on_unpark,
        };
        Ok(Process {
            runtime: Some(runtime),
            clock,
            threads,
            is_behind: false,
            awaits_threads: true,
        })
    }

    /// Sets the clock to its first tick from `zero`, plus the world's time. It stays ahead of that if it
    /// would have to go back. No task runs.
    pub(super) fn set_clock(&mut self, zero: Instant, now: Time) {
        let (clock, since_zero) = (&mut self.clock, tick_until(now) - Time::ZERO);
        let reading = clock.instant(tick_until(clock.now));
        let lag = tick_from(Time::ZERO + (zero + since_zero - reading)) - Time::ZERO;
        clock.zero = reading + lag - since_zero;
        (clock.now, clock.idle_since) = (now, tick_from(now));
        self.runtime().block_on(self.clock.advance(now));
    }

    pub(super) fn spawn<F: Future<Output: 'static> + 'static>(
        &self,
        future: F,
    ) -> JoinHandle<F::Output> {
        self.runtime().spawn_local(future)
    }

    /// Fires the timers before `now` in order, and runs their tasks. Blocking work stops that early.
    /// Returns whether a task has run.
    ///
    /// # Errors
    /// The message of a panic, which tokio has caught.
    pub(super) fn catch_up(&mut self, now: Time) -> Result<bool, String> {
        // The world's time begins at the first tick.
        let last_tick = tick_from(now) - TICK;
        // A task that another host has woken must not run at an earlier time.
        if !self.is_behind && (self.clock.now >= last_tick || self.has_woken_task()) {
            return Ok(false);
        }
        let (threads, was_behind) = (self.threads.clone(), self.is_behind);
        let ran = self.block_on(async |clock| {
            let mut end = pin!(sleep_until(clock.instant(last_tick)));
            let mut has_run = was_behind && clock.run_ready_tasks(clock.now).await;
            while clock.now < last_tick && threads.count.load(SeqCst) == 0 {
                let next = clock.next_stop(end.as_mut(), last_tick).await;
                has_run |= clock.run_ready_tasks(next).await;
            }
            has_run
        });
        // tokio goes from timer to timer only without blocking work, so the clock must otherwise jump.
        self.is_behind =
            self.awaits_threads && (self.clock.now < last_tick || self.has_blocking_work());
        ran
    }

    /// Advances the clock at once, and runs the tasks until they all wait. Returns whether one has run.
    ///
    /// # Errors
    /// As [`Process::catch_up`].
    pub(super) fn run(&mut self, now: Time) -> Result<bool, String> {
        self.is_behind = false;
        self.block_on(async |clock| clock.run_ready_tasks(now).await)
    }

    /// Returns the world's time that the clock shows.
    pub(super) fn now(&self) -> Time {
        self.clock.now
    }

    /// Returns when to run next, in case a timer has fired. Returns `None` if there is no task.
    pub(super) fn next_look(&self) -> Option<Time> {
        let Clock {
            now, idle_since, ..
        } = self.clock;
        if self.runtime().metrics().num_alive_tasks() == 0 {
            return None;
        } else if now < idle_since {
            return Some(idle_since);
        }
        let idle = (now - idle_since).as_millis() as u64;
        let step = round_down(idle / LATENESS_DIVISOR);
        Some(idle_since + Duration::from_millis((idle / step + 1) * step))
    }

    /// Returns whether a task has been woken since the last run.
    pub(super) fn has_woken_task(&self) -> bool {
        !self.clock.is_spinning && self.runtime().metrics().global_queue_depth() > 0
    }

    /// Returns whether blocking work has panicked. The next run reports that.
    pub(super) fn has_panicked(&self) -> bool {
        self.threads
            .panic
            .lock()
            .expect("no holder panics")
            .is_some()
    }

    /// Returns whether there is blocking work that time waits for.
    pub(super) fn has_blocking_work(&self) -> bool {
        self.awaits_threads && self.threads.count.load(SeqCst) > 0
    }

    /// Returns the least `zero` with which a later process's clock does not go back.
    pub(super) fn zero_after(&self, now: Time) -> Instant {
        self.clock.zero - (now.max(self.clock.idle_since) - self.clock.idle_since).min(TICK)
    }

    fn block_on(&mut self, run: impl AsyncFnOnce(&mut Clock) -> bool) -> Result<bool, String> {
        let runtime = self.runtime.as_ref().expect("the process is not dropped");
        CURRENT.set(Some(self.threads.clone()));
        let has_run = runtime.block_on(run(&mut self.clock));
        CURRENT.set(None);
        self.threads
            .panic
            .lock()
            .expect("no holder panics")
            .take()
            .map_or(Ok(has_run), Err)
    }

    fn runtime(&self) -> &LocalRuntime {
        self.runtime.as_ref().expect("the process is not dropped")
    }
}

impl Drop for Process {
    /// A kill does not wait for the threads of `spawn_blocking`.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Clock {
    fn instant(&self, time: Time) -> Instant {
        self.zero + (time - Time::ZERO)
    }

    async fn advance(&self, to: Time) {
        let mut advancing = pin!(tokio::time::advance(self.instant(to) - Instant::now()));
        // The first poll moves the clock. The rest only yields, and so could hide a task.
        let _ = poll_fn(|cx| Poll::Ready(advancing.as_mut().poll(cx))).await;
    }

    /// Returns the next time at which a timer may be due. `end` is a timer for `last_tick`.
    async fn next_stop(&self, mut end: Pin<&mut Sleep>, last_tick: Time) -> Time {
        let next_tick = tick_from(self.now + Duration::from_nanos(1));
        if self.is_spinning || next_tick == last_tick {
            return next_tick;
        }
        // An idle runtime advances its paused clock towards its next timer.
        let mut has_waited = false;
        poll_fn(|cx| {
            if std::mem::replace(&mut has_waited, true) || end.as_mut().poll(cx).is_ready() {
                return Poll::Ready(());
            }
            *self.on_unpark.lock().expect("no holder panics") = Some(cx.waker().clone());
            Poll::Pending
        })
        .await;
        Time::ZERO + (Instant::now() - self.zero)
    }

    /// Advances the clock to `now`, and returns whether any task has run.
    ///
    /// The runtime polls one task between two polls of this future, in the order in which they became
    /// ready, and then fires its timers. So no task is ready if a new one finishes at once.
    async fn run_ready_tasks(&mut self, now: Time) -> bool {
        log::set_time(now);
        self.advance(now).await;
        let mut polls = 0;
        for round in 0.. {
            let (marker, before) = (tokio::spawn(async {}), polls);
            next_poll().await;
            while !marker.is_finished() {
                polls += 1;
                next_poll().await;
            }
            // The timers have fired only after the first round.
            if (polls == before && round > 0) || polls >= POLLS_MAX {
                break;
            }
        }
        (self.now, self.is_spinning) = (now, polls >= POLLS_MAX);
        if polls > 0 {
            self.idle_since = tick_from(now);
        }
        polls > 0
    }
}

/// Returns the first tick at or after a time.
fn tick_from(time: Time) -> Time {
    Time::from_millis((time - Time::ZERO).as_nanos().div_ceil(TICK.as_nanos()) as u64)
}

/// Returns the last tick at or before a time.
fn tick_until(time: Time) -> Time {
    Time::from_millis((time - Time::ZERO).as_millis() as u64)
}

/// Returns the largest of 1, 2, 5, 10, 20 and so on that does not exceed `number`, and at least 1.
/// Round durations are multiples of such steps.
fn round_down(number: u64) -> u64 {
    let unit = 10_u64.pow(number.max(1).ilog10());
    [5 * unit, 2 * unit]
        .into_iter()
        .find(|it| *it <= number)
        .unwrap_or(unit)
}

/// Lets the runtime poll one task and its drivers, without advancing the clock.
async fn next_poll() {
    let mut has_waited = false;
    poll_fn(|cx| match std::mem::replace(&mut has_waited, true) {
        true => Poll::Ready(()),
        false => {
            cx.waker().wake_by_ref();
            Poll::Pending
        }
    })
    .await;
}

/// Extends the panic hook, because tokio has no stable way to report the panic of a detached task.
fn record_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if let Ok(Some(process)) = CURRENT.try_with(|it| it.borrow().clone()) {
                *process.panic.lock().expect("no holder panics") = Some(panic.to_string());
            }
            previous(panic);
        }));
    });
}
