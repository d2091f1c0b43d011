//! Lets a tunnel outlive its ssh until the close is delivered, as a socket in the kernel does.
//! Otherwise a session that is closed in an outage would keep its shell and ports on the server.
//!
//! The wait is short, because the close follows whatever was typed into the frozen session. After
//! it, that input is DISCARDED, so that an abandoned command does not run hours later.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, SystemTime};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::time::{sleep, timeout};

/// How often an open tunnel checks whether its ssh has ended.
pub(super) const HANGUP_CHECK: Duration = Duration::from_secs(5);
/// How long a tunnel outlives its ssh. Linux gives up a closed TCP socket after about this time.
const LINGER_MAX: Duration = Duration::from_secs(100);
/// How soon the wait ends after a long suspend. A network takes longer to return.
const SUSPEND_CHECK: Duration = Duration::from_millis(100);

/// Returns when a tunnel whose ssh has just ended must be reset.
pub(super) async fn expiry(outage: Duration) {
    let start = SystemTime::now();
    expiry_by(outage, || start.elapsed().unwrap_or_default()).await;
}

/// Uses both clocks, because timers stop during a suspend, and the wall clock may be set back.
async fn expiry_by(outage: Duration, wall_time: impl Fn() -> Duration) {
    let limit = outage.min(LINGER_MAX);
    let passed = async {
        while wall_time() < limit {
            sleep(SUSPEND_CHECK).await;
        }
    };
    let _ = timeout(limit, passed).await;
}

/// Returns whether the other end of a pipe or socket is closed.
pub(super) fn has_hung_up(end: impl AsFd) -> bool {
    let mut hangup = [PollFd::new(end.as_fd(), PollFlags::POLLHUP)];
    poll(&mut hangup, PollTimeout::ZERO) == Ok(1)
}

pub(super) async fn hangup(end: impl AsFd, interval: Duration) {
    while !has_hung_up(&end) {
        sleep(interval).await;
    }
}

/// Releases the caller's standard error and working directory.
pub(super) fn release_caller() -> io::Result<()> {
    rustix::stdio::dup2_stderr(File::options().write(true).open("/dev/null")?)?;
    std::env::set_current_dir("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_wait_for_a_close_ends_after_100_s_by_either_clock() {
        let day = Duration::from_secs(86_400);
        for (outage, wall_seconds, ends) in
            [(day, 99, false), (day, 100, true), (SUSPEND_CHECK, 0, true)]
        {
            let expiry = expiry_by(outage, || Duration::from_secs(wall_seconds));
            let wait = SUSPEND_CHECK * if ends { 100 } else { 2 };
            assert_eq!(timeout(wait, expiry).await.is_ok(), ends, "{wall_seconds}");
        }
    }
}
