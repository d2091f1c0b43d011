//! What runs in a task may panic, and the task goes on.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::Poll;

pub(super) type Boxed<'s, T> = Pin<Box<dyn Future<Output = T> + Send + 's>>;

/// What a future gives; `Err` if it panics.
pub(super) async fn unpanicked<T>(mut future: Boxed<'_, T>) -> Result<T, ()> {
    poll_fn(|cx| {
        let polled = catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx)));
        match polled {
            Ok(polled) => polled.map(Ok),
            Err(_) => Poll::Ready(Err(())),
        }
    })
    .await
}
