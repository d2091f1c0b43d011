//! Runs a connection's driver on whichever thread wakes it.
//!
//! A caller or handler thus writes its own message, and the thread that has received a packet also
//! parses it. Waking the runtime's thread for each of these steps would double the thread wakeups of
//! a call, and they are most of its CPU time.
//!
//! This relies on two rules: a driver never blocks, and no waker is woken under a lock. The runtime's
//! thread does the work that cannot be done at once, and drops the driver.

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::future::BoxFuture;
use futures_util::task::AtomicWaker;
use tokio::runtime::Handle;
use tokio::task::coop::unconstrained;

thread_local! {
    /// Whether this thread is polling a driver. It then polls no other, because one driver can wake
    /// the next, and the stack would grow with the number of connections.
    static IS_POLLING: Cell<bool> = const { Cell::new(false) };
}

/// Runs `driver` in the current runtime, and on the threads that wake it.
pub(super) fn spawn(driver: BoxFuture<'static, ()>) {
    let task = Arc::new(EagerTask {
        state: Mutex::new(State {
            driver: Some(driver),
            has_ended: false,
        }),
        fallback: AtomicWaker::new(),
        runtime: Handle::current(),
    });
    tokio::spawn(poll_fn(move |cx| task.poll_in_runtime(cx)));
}

struct EagerTask {
    state: Mutex<State>,
    /// Wakes the ordinary task that polls the driver on the runtime's thread.
    fallback: AtomicWaker,
    runtime: Handle,
}

struct State {
    /// It is `None` once the runtime's thread has dropped it.
    driver: Option<BoxFuture<'static, ()>>,
    has_ended: bool,
}

impl EagerTask {
    fn poll_in_runtime(self: &Arc<Self>, cx: &Context<'_>) -> Poll<()> {
        self.fallback.register(cx.waker());
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if self.poll(&mut state).is_pending() {
            return Poll::Pending;
        }
        let ended = state.driver.take();
        drop(state);
        drop(ended);
        Poll::Ready(())
    }

    /// Polls the driver on this thread if that needs no wait. Returns false if the runtime's thread
    /// has work to do.
    fn try_poll(self: &Arc<Self>) -> bool {
        // A thread that is exiting can no longer enter a runtime.
        let is_exiting = Handle::try_current().is_err_and(|it| it.is_thread_local_destroyed());
        if is_exiting || IS_POLLING.get() {
            return false;
        }
        let Ok(mut state) = self.state.try_lock() else {
            return false;
        };
        let _entered = self.runtime.enter();
        self.poll(&mut state).is_pending()
    }

    fn poll(self: &Arc<Self>, state: &mut State) -> Poll<()> {
        let (Some(driver), false) = (&mut state.driver, state.has_ended) else {
            return Poll::Ready(());
        };
        let waker = Waker::from(self.clone());
        // The thread may be running a task of another runtime, whose budget does not apply here.
        let poll = || Pin::new(&mut unconstrained(driver)).poll(&mut Context::from_waker(&waker));
        IS_POLLING.set(true);
        // A panic ends only this connection. The panic hook has already reported it.
        let polled = catch_unwind(AssertUnwindSafe(poll)).unwrap_or(Poll::Ready(()));
        IS_POLLING.set(false);
        state.has_ended = polled.is_ready();
        polled
    }
}

impl Wake for EagerTask {
    fn wake(self: Arc<Self>) {
        if !self.try_poll() {
            self.fallback.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::oneshot;
    use tokio::task::yield_now;

    use super::*;

    /// Returns what wakes a new driver, which then sends to `next` and stays pending.
    fn relay(next: oneshot::Sender<()>) -> oneshot::Sender<()> {
        let (wake, woken) = oneshot::channel();
        let driver = async {
            woken.await.unwrap();
            next.send(()).unwrap();
            std::future::pending().await
        };
        spawn(driver.boxed());
        wake
    }

    #[tokio::test]
    async fn waking_thread_polls_one_driver_and_leaves_the_next_to_the_runtime() {
        let (last, mut arrived) = oneshot::channel();
        let only = relay(last);
        yield_now().await;
        only.send(()).unwrap();
        assert_eq!(arrived.try_recv(), Ok(()));

        let (last, mut arrived) = oneshot::channel();
        let first = relay(relay(last));
        yield_now().await;
        first.send(()).unwrap();
        assert!(arrived.try_recv().is_err());
        assert_eq!(arrived.await, Ok(()));
    }

    #[tokio::test]
    async fn panic_ends_the_driver_and_not_the_waking_thread() {
        let (wake, woken) = oneshot::channel::<()>();
        let driver = async {
            woken.await.unwrap();
            panic!("this driver is meant to panic");
        };
        spawn(driver.boxed());
        yield_now().await;
        wake.send(()).unwrap();
        yield_now().await;
        assert_eq!(Handle::current().metrics().num_alive_tasks(), 0);
    }
}
