//! Simulated node processes ([`Process`]), and the runtime in which openraft runs ([`SimRuntime`]).
//!
//! A spawned task belongs to the same node as the task that spawned it. A power failure ends all
//! tasks of a node at once, like SIGKILL. While a node is paused, as by SIGSTOP, none of its tasks
//! run but time passes.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use aqueduct_testkit::random::Random;
use openraft::AsyncRuntime;
use openraft::impls::TokioRuntime;
use rand::TryRng;
use tokio::task::unconstrained;

use crate::kv::faulty_disk::FaultyDisk;

thread_local! {
    /// The process whose task is being polled.
    static CURRENT: RefCell<Option<Process>> = const { RefCell::new(None) };
    /// The state of the random generator that openraft uses.
    static RNG: Cell<Random> = const { Cell::new(Random::quiet(0)) };
}

/// A handle to a node's simulated process, which runs until its disk loses power.
#[derive(Clone, Debug)]
pub(crate) struct Process {
    disk: FaultyDisk,
    /// The wakers of the tasks that wait for the process to resume. `None` unless it is paused.
    pause: Arc<Mutex<Option<Vec<Waker>>>>,
}

impl Process {
    pub(crate) fn new(disk: FaultyDisk) -> Self {
        let pause = Arc::default();
        Process { disk, pause }
    }

    pub(crate) fn has_crashed(&self) -> bool {
        !self.disk.has_power()
    }

    pub(crate) fn pause(&self) {
        self.pause.lock().unwrap().get_or_insert_default();
    }

    pub(crate) fn resume(&self) {
        let waiting = self.pause.lock().unwrap().take();
        waiting.into_iter().flatten().for_each(Waker::wake);
    }

    /// Wraps a future so that it runs as a task of this process.
    pub(crate) fn run<F: Future>(&self, future: F) -> Task<F> {
        Task {
            process: Some(self.clone()),
            future: Some(Box::pin(future)),
        }
    }
}

/// A future that is polled only while its process runs. It never completes after a crash.
pub(crate) struct Task<F> {
    process: Option<Process>,
    future: Option<Pin<Box<F>>>,
}

impl<F: Future> Future for Task<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = &mut *self;
        if let Some(process) = &this.process {
            if process.has_crashed() {
                this.future = None;
            }
            if let Some(waiting) = &mut *process.pause.lock().unwrap() {
                waiting.push(cx.waker().clone());
                return Poll::Pending;
            }
        }
        let Some(future) = &mut this.future else {
            return Poll::Pending;
        };
        let before = CURRENT.replace(this.process.clone());
        let polled = future.as_mut().poll(cx);
        CURRENT.set(before);
        polled
    }
}

/// Blocks this thread on a future that other threads complete. This takes no virtual time, and
/// keeps the order of events deterministic.
pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut cx = Context::from_waker(&waker);
    let mut future = pin!(unconstrained(future));
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut cx) {
            return output;
        }
        thread::park();
    }
}

/// tokio's runtime, extended with tasks that belong to processes and with seeded randomness.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SimRuntime;

/// A handle to this thread's seeded SplitMix64 generator.
pub(crate) struct SeededRng;

impl SeededRng {
    pub(crate) fn begin(seed: u64) {
        RNG.set(Random::quiet(seed));
    }
}

impl TryRng for SeededRng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(u32::try_from(self.try_next_u64()? >> 32).unwrap())
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        let mut random = RNG.get();
        let number = random.next();
        RNG.set(random);
        Ok(number)
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        for byte in bytes {
            *byte = self.try_next_u64()?.to_be_bytes()[0];
        }
        Ok(())
    }
}

type Tokio<T> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;

impl AsyncRuntime for SimRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: Send + 'static> = Tokio<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + Send> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = SeededRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = super::watch::OrderedWatch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        let process = CURRENT.with_borrow(Clone::clone);
        let future = Some(Box::pin(future));
        TokioRuntime::spawn(Task { process, future })
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + Send>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> SeededRng {
        SeededRng
    }

    fn new(_threads: usize) -> Self {
        SimRuntime
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        block_on(future)
    }
}
