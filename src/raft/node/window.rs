//! [`Window`]: bounds the commands in flight, and refuses one that would only time out.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::entry::Payload;
use super::error::RequestError;

/// The most bytes of commands in flight. Further ones wait.
const WINDOW_BYTES: usize = 8 << 20;

pub(super) struct Window {
    /// Has a permit for each byte.
    room: Arc<Semaphore>,
    /// A command counts as at least this many bytes.
    command_bytes_min: usize,
    /// Under overload, a write that got in just before its deadline would only time out.
    wait_max: Duration,
}

/// Why an attempt has failed.
pub(super) enum AttemptError {
    /// The request has waited for half of its time, and was not applied. Repeating it would make the
    /// overload worse, and leave the outcome unknown.
    WindowFull,
    Other(RequestError),
}

impl Window {
    /// Creates a window for requests that end within `request_timeout`.
    pub(super) fn new(commands_max: usize, request_timeout: Duration) -> Self {
        Window {
            room: Arc::new(Semaphore::new(WINDOW_BYTES)),
            command_bytes_min: WINDOW_BYTES.div_ceil(commands_max),
            wait_max: request_timeout / 2,
        }
    }

    /// Waits for `ready`, and then for room. The command must be within its size limit.
    ///
    /// The caller bounds the wait for `ready`. A command that finds room enters however late it is.
    pub(super) async fn enter(
        &self,
        payload: &Payload,
        ready: impl Future<Output = Result<(), RequestError>>,
    ) -> Result<OwnedSemaphorePermit, AttemptError> {
        let bytes = payload.command().map_or(0, |(_, it)| it.len());
        let begun = Instant::now();
        ready.await?;
        let permits = bytes.max(self.command_bytes_min) as u32;
        let acquiring = self.room.clone().acquire_many_owned(permits);
        let permit = timeout(self.wait_max.saturating_sub(begun.elapsed()), acquiring).await;
        let permit = permit.map_err(|_| AttemptError::WindowFull)?;
        Ok(permit.map_err(RequestError::stopped)?)
    }
}

impl From<RequestError> for AttemptError {
    fn from(error: RequestError) -> Self {
        AttemptError::Other(error)
    }
}

impl From<AttemptError> for RequestError {
    fn from(error: AttemptError) -> Self {
        match error {
            AttemptError::WindowFull => {
                RequestError::Unavailable("too many writes are uncommitted".into())
            }
            AttemptError::Other(error) => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::time::sleep;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    async fn ready_after(wait: Duration) -> Result<(), RequestError> {
        sleep(wait).await;
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn empty_window_admits_a_write_that_was_ready_late() {
        let window = Window::new(1, TIMEOUT);
        let entering = window.enter(&Payload::Blank, ready_after(TIMEOUT * 3 / 4));
        let permit = entering.await.map_err(RequestError::from);
        assert_eq!(permit.map(|it| it.num_permits()), Ok(WINDOW_BYTES));
    }

    #[tokio::test(start_paused = true)]
    async fn full_window_refuses_a_write_after_half_of_its_whole_time() {
        let window = Window::new(1, TIMEOUT);
        let _first = window.enter(&Payload::Blank, ready(Ok(()))).await;
        for (wait, refused_after) in [(TIMEOUT / 4, TIMEOUT / 2), (TIMEOUT, TIMEOUT)] {
            let begun = Instant::now();
            let entered = window.enter(&Payload::Blank, ready_after(wait)).await;
            assert!(matches!(entered, Err(AttemptError::WindowFull)));
            assert_eq!(begun.elapsed(), refused_after);
        }
    }
}
