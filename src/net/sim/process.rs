//! [`Process`]: the tokio runtime of one host, whose clock follows the simulator's.
//!
//! Each host needs its own runtime, because that is the only way to know and to drop the tasks that its
//! program spawns. A paused clock cannot go back, and tokio does not tell its next deadline. So the
//! world advances each clock only to the present, and looks whether a task has become ready.

use std::cell::Cell;
use std::future::poll_fn;
use std::sync::Once;
use std::task::Poll;
use std::time::Duration;

use aqueduct_proto::time::Time;
use tokio::runtime::{Builder, LocalOptions, LocalRuntime};
use tokio::task::JoinHandle;

/// The most times that a host polls its tasks without time passing.
const POLLS_MAX: usize = 1_024;
/// The time between two looks at a host is at most its idle time divided by this.
const LATENESS_DIVISOR: u64 = 50;

thread_local! {
    /// The last panic of this thread.
    static PANIC: Cell<Option<String>> = const { Cell::new(None) };
}

pub(super) struct Process {
    runtime: LocalRuntime,
    /// The runtime's timers fire at whole milliseconds after this time.
    started_at: Time,
    /// The reading of the runtime's clock.
    clock: Time,
    /// The first such millisecond since a task last ran.
    idle_since: Time,
}

impl Process {
    pub(super) fn start(now: Time) -> Self {
        record_panics();
        let mut builder = Builder::new_current_thread();
        // See `run_ready_tasks`.
        builder.event_interval(1).global_queue_interval(1);
        let runtime = builder
            .enable_time()
            .start_paused(true)
            .build_local(LocalOptions::default());
        Process {
            runtime: runtime.expect("a runtime without I/O needs no resources"),
            started_at: now,
            clock: now,
            idle_since: now,
        }
    }

    pub(super) fn spawn<F: Future<Output: 'static> + 'static>(
        &self,
        future: F,
    ) -> JoinHandle<F::Output> {
        self.runtime.spawn_local(future)
    }

    /// Advances the clock, and runs the tasks until they all wait.
    ///
    /// # Errors
    /// The message of a panic, which tokio has caught.
    pub(super) fn run(&mut self, now: Time) -> Result<(), String> {
        let elapsed = now - std::mem::replace(&mut self.clock, now);
        PANIC.take();
        if self.runtime.block_on(run_ready_tasks(elapsed)) {
            let millis = (now - self.started_at).as_nanos().div_ceil(1_000_000);
            self.idle_since = self.started_at + Duration::from_millis(millis as u64);
        }
        PANIC.take().map_or(Ok(()), Err)
    }

    /// Returns when to run next, in case a timer has fired. Returns `None` if there is no task.
    pub(super) fn next_look(&self) -> Option<Time> {
        if self.runtime.metrics().num_alive_tasks() == 0 {
            return None;
        } else if self.clock < self.idle_since {
            return Some(self.idle_since);
        }
        let idle = (self.clock - self.idle_since).as_millis() as u64;
        let step = round_down(idle / LATENESS_DIVISOR);
        Some(self.idle_since + Duration::from_millis((idle / step + 1) * step))
    }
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

/// Returns whether any task has run.
///
/// The runtime polls one task between two polls of this future, in the order in which they became
/// ready, and then fires its timers. So no task is ready if a new one finishes at once.
async fn run_ready_tasks(elapsed: Duration) -> bool {
    let mut advancing = std::pin::pin!(tokio::time::advance(elapsed));
    // The first poll moves the clock. The rest only yields, and so could hide a task.
    let _ = poll_fn(|cx| Poll::Ready(advancing.as_mut().poll(cx))).await;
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
    polls > 0
}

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
            let _ = PANIC.try_with(|it| it.set(Some(panic.to_string())));
            previous(panic);
        }));
    });
}
