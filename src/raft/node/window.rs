//! [`Window`]: bounds the commands in flight, and refuses one that would only time out.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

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
    pub(super) async fn enter(
        &self,
        payload: &Payload,
        ready: impl Future<Output = Result<(), RequestError>>,
    ) -> Result<OwnedSemaphorePermit, AttemptError> {
        let bytes = payload.command().map_or(0, |(_, it)| it.len());
        let entering = async {
            ready.await?;
            let permits = bytes.max(self.command_bytes_min) as u32;
            let permit = self.room.clone().acquire_many_owned(permits).await;
            Ok(permit.map_err(RequestError::stopped)?)
        };
        timeout(self.wait_max, entering)
            .await
            .unwrap_or(Err(AttemptError::WindowFull))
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
