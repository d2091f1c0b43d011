//! The background runtime of the blocking API, and how a thread waits for a future.
//!
//! Other threads hold only a handle, because a tokio runtime panics if it is entered with
//! `block_on`, or dropped, inside another one.

use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::coop::unconstrained;

use super::threads::{Threads, Work};
use crate::msg::error::RpcError;

/// How often a runtime without handles checks whether its tasks have ended.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A handle to a current-thread runtime that has a thread of its own.
///
/// The thread outlives the last handle until its tasks have ended, so that closed connections still
/// send their queued notifications.
#[derive(Clone, Debug)]
pub(super) struct Runtime {
    handle: Handle,
    workers: Arc<Threads>,
    /// Dropping the last clone tells the thread that no handle is left.
    _in_use: Arc<oneshot::Sender<()>>,
}

impl Runtime {
    /// Returns the runtime of all clients that belong to no pool, and starts it on first use.
    pub(super) fn of_clients() -> io::Result<Runtime> {
        static SHARED: Mutex<Option<(u32, Runtime)>> = Mutex::new(None);
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        let process = std::process::id();
        if let Some((_, runtime)) = shared.as_ref().filter(|(owner, _)| *owner == process) {
            return Ok(runtime.clone());
        }
        let runtime = Runtime::start(Purpose::Clients)?;
        // A runtime that was inherited through `fork` has no thread, and its locks may be held.
        std::mem::forget(shared.replace((process, runtime.clone())));
        Ok(runtime)
    }

    fn start(purpose: Purpose) -> io::Result<Runtime> {
        let (started, result) = mpsc::channel();
        let thread = thread::Builder::new().name("aqueduct-msg-driver".to_owned());
        thread.spawn(
            move || match Builder::new_current_thread().enable_time().build() {
                Ok(runtime) => {
                    // A server's threads belong to its creator, but this one serves any caller.
                    if matches!(purpose, Purpose::Clients) {
                        aqueduct_net::reset_scheduling();
                    }
                    let (in_use, unused) = oneshot::channel();
                    let workers = Threads::new(runtime.handle().clone(), purpose.workers_max());
                    let _ = started.send(Ok(Runtime {
                        handle: runtime.handle().clone(),
                        workers: workers.clone(),
                        _in_use: Arc::new(in_use),
                    }));
                    runtime.block_on(wait_for_tasks(unused));
                    workers.stop();
                }
                Err(error) => drop(started.send(Err(error))),
            },
        )?;
        result.recv().map_err(io::Error::other)?
    }

    /// Calls `act`, whose tasks, timers and clock are then those of this runtime.
    pub(super) fn enter<T>(&self, act: impl FnOnce() -> T) -> T {
        let _entered = self.handle.enter();
        act()
    }

    /// Completes `future` on this thread, with the tasks and timers of this runtime.
    pub(super) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.enter(|| park_until_ready(future))
    }

    /// Runs `work` on a worker thread.
    pub(super) fn run_on_worker(&self, work: Work) {
        self.workers.run(work);
    }
}

/// What a runtime is for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    Clients,
    /// A server that runs up to this many handlers at once.
    Server {
        handlers: usize,
    },
}

impl Purpose {
    fn workers_max(self) -> usize {
        match self {
            // Each client, and each connection attempt of a pool, occupies at most one.
            Purpose::Clients => usize::MAX,
            Purpose::Server { handlers } => handlers,
        }
    }
}

/// Waits until no handle and no task of the current runtime is left.
async fn wait_for_tasks(unused: oneshot::Receiver<()>) {
    let _ = unused.await;
    while Handle::current().metrics().num_alive_tasks() > 0 {
        tokio::time::sleep(EXIT_CHECK_INTERVAL).await;
    }
}

/// A runtime that starts on first use, which is the first place where a failure can be reported.
#[derive(Debug)]
pub(super) struct LazyRuntime {
    purpose: Purpose,
    started: OnceLock<Runtime>,
}

impl LazyRuntime {
    pub(super) fn new(purpose: Purpose) -> Self {
        let started = OnceLock::new();
        LazyRuntime { purpose, started }
    }

    pub(super) fn get(&self) -> Option<&Runtime> {
        self.started.get()
    }

    /// Returns the runtime to code that one of its tasks has caused to run.
    pub(super) fn running(&self) -> &Runtime {
        self.get().expect("the runtime has started")
    }

    pub(super) fn get_or_start(&self) -> io::Result<&Runtime> {
        if let Some(runtime) = self.get() {
            return Ok(runtime);
        }
        let runtime = Runtime::start(self.purpose)?;
        Ok(self.started.get_or_init(|| runtime))
    }
}

/// Polls `future` until it completes, and parks the thread in between.
pub(super) fn park_until_ready<T>(future: impl Future<Output = T>) -> T {
    // The caller may be a task of another runtime. It cannot yield here, so its budget would never
    // be refilled.
    let mut future = pin!(unconstrained(future));
    let wakeup = Arc::new(Wakeup {
        thread: thread::current(),
        is_due: AtomicBool::new(false),
    });
    let waker = Waker::from(wakeup.clone());
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        while !wakeup.is_due.swap(false, Ordering::Acquire) {
            thread::park();
        }
    }
}

/// Wakes a parked thread.
struct Wakeup {
    thread: Thread,
    /// Whether the future must be polled again. The thread's own token cannot tell, because a
    /// handler that blocks during a poll may consume it.
    is_due: AtomicBool,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.is_due.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

/// Returns the error of a call that failed before it had a connection.
pub(super) fn not_sent(error: io::Error) -> RpcError {
    RpcError::NotSent(error.to_string())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::mpsc::RecvTimeoutError;

    use super::*;

    thread_local! {
        static UNTIL_EXIT: Cell<Option<mpsc::Sender<&'static str>>> = const { Cell::new(None) };
    }

    #[test]
    fn thread_exits_after_its_last_handle_and_its_last_task() {
        let runtime = Runtime::start(Purpose::Clients).unwrap();
        let (sender, receiver) = mpsc::channel();
        runtime.handle.spawn(async move {
            tokio::time::sleep(2 * EXIT_CHECK_INTERVAL).await;
            sender.send("finished").unwrap();
            UNTIL_EXIT.set(Some(sender));
        });
        drop(runtime);
        let next = || receiver.recv_timeout(Duration::from_secs(30));
        assert_eq!(next(), Ok("finished"));
        assert_eq!(next(), Err(RecvTimeoutError::Disconnected));
    }
}
