//! Keeps this process's standard output only for as long as plain ssh may need it.
//!
//! ssh closes its output when the remote side does. A caller may wait for that before it ends the
//! input, and would wait forever while this process has a copy.

use std::fs::File;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use nix::sys::signal::SigSet;

use super::directory::Directory;
use crate::nohup::with_blocked;
use crate::threads;

/// How often the login is checked, which is the longest delay of the output's end.
const LOGIN_CHECK: Duration = Duration::from_millis(50);

/// Runs `wait`, and meanwhile releases the output once ssh has logged in. Also returns whether the
/// output is intact.
pub(super) fn release_during<T>(directory: &Directory, wait: impl FnOnce() -> T) -> (T, bool) {
    thread::scope(|scope| {
        let (waiting, ended) = mpsc::channel();
        let watch = move || logs_in(directory, &ended) && release();
        let watcher = with_blocked(SigSet::all(), || threads::scoped(scope, watch));
        let result = wait();
        drop(waiting);
        (result, !watcher.is_ok_and(|it| it.join().unwrap_or(true)))
    })
}

fn logs_in(directory: &Directory, ended: &Receiver<()>) -> bool {
    while ended.recv_timeout(LOGIN_CHECK) == Err(RecvTimeoutError::Timeout) {
        if !directory.is_unmarked() {
            return true;
        }
    }
    false
}

fn release() -> bool {
    let null = File::options().write(true).open("/dev/null");
    null.is_ok_and(|it| rustix::stdio::dup2_stdout(it).is_ok())
}
