//! [`LargeRequests`], which bounds the memory that a service spends on request bodies.

use aqueduct_rpc::msg::tokio::BodyReader;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Limits how many requests over 64 KiB a service holds at once. Further ones wait under flow control,
/// with little more than 64 KiB buffered each.
#[derive(Debug)]
pub struct LargeRequests(Semaphore);

impl LargeRequests {
    /// Allows `max` such requests at once.
    pub fn new(max: usize) -> Self {
        LargeRequests(Semaphore::new(max))
    }

    /// Waits until this body may be read. A small one never waits, and gets no permit. Hold the
    /// permit until the response, because the body stays in memory that long.
    ///
    /// # Cancel safety
    /// The request loses its place in the queue.
    pub fn admit<'a>(
        &'a self,
        body: &BodyReader,
    ) -> impl Future<Output = Option<SemaphorePermit<'a>>> + use<'a> {
        let is_small = body.is_buffered();
        async move {
            match is_small {
                true => None,
                // The semaphore is never closed.
                false => self.0.acquire().await.ok(),
            }
        }
    }
}
