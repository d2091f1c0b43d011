//! Lets a burst of connects outlast the connect timeout, as long as it makes progress.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The most attempts of one connect.
const ATTEMPTS_MAX: usize = 6;

/// Counts the connects to one server that have succeeded.
#[derive(Default)]
pub(super) struct Progress(AtomicUsize);

impl Progress {
    /// Runs `connect`, and repeats it if it timed out while others succeeded. On a busy host, it
    /// was then only waiting behind their handshakes.
    pub(super) async fn run<T, F>(&self, connect: impl Fn() -> F) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        let mut retries = 1..ATTEMPTS_MAX;
        loop {
            let before = self.0.load(Relaxed);
            let result = connect().await;
            let after = self.0.fetch_add(result.is_ok().into(), Relaxed);
            let has_timed_out = (result.as_ref()).is_err_and(|it| it.kind() == ErrorKind::TimedOut);
            if !has_timed_out || after == before || retries.next().is_none() {
                return result;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Returns the attempts of a connect that fails with `kind`. Another connect succeeds during
    /// each of the first `busy` attempts.
    async fn attempts(kind: ErrorKind, busy: usize) -> usize {
        let (progress, count) = (Progress::default(), Cell::new(0));
        let connect = || async {
            if count.replace(count.get() + 1) < busy {
                progress.run(|| async { Ok(()) }).await?;
            }
            Err::<(), _>(kind.into())
        };
        assert_eq!(progress.run(connect).await.unwrap_err().kind(), kind);
        count.get()
    }

    #[tokio::test]
    async fn timeout_is_retried_only_behind_progress() {
        assert_eq!(attempts(ErrorKind::TimedOut, 0).await, 1);
        assert_eq!(attempts(ErrorKind::TimedOut, 2).await, 3);
        assert_eq!(attempts(ErrorKind::TimedOut, 100).await, ATTEMPTS_MAX);
        assert_eq!(attempts(ErrorKind::ConnectionRefused, 100).await, 1);
    }
}
