//! Keeps ignoring a signal that the parent process has chosen to ignore, as `nohup` does.

pub(crate) use nix::sys::signal::Signal;
use nix::sys::signal::{SigSet, SigmaskHow};

/// Blocks `signal` if the process was started with it ignored. Otherwise the command's handler
/// would get the signal, and stop the program.
pub(crate) fn respect(signal: Signal) {
    if is_ignored(signal) {
        // Threads that start later inherit this thread's signal mask.
        let _ = SigSet::from(signal).thread_block();
    }
}

/// Blocks `signals` during `work`, and for good in the threads and processes that it starts.
pub(crate) fn with_blocked<T>(signals: SigSet, work: impl FnOnce() -> T) -> T {
    let mask = signals.thread_swap_mask(SigmaskHow::SIG_BLOCK);
    let result = work();
    // These calls fail only for invalid arguments.
    let _ = mask.and_then(|it| it.thread_set_mask());
    result
}

/// Safe Rust cannot query a signal's action. Without Linux's `/proc`, this tests a shell instead,
/// which inherits an ignored signal (POSIX `exec`).
fn is_ignored(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status
        .lines()
        .find_map(|line| u128::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    let number = signal as u32;
    let shell_survives = || {
        let mut shell = std::process::Command::new("/bin/sh");
        let output = shell.args(["-c", &format!("kill -{number} $$")]).output();
        output.is_ok_and(|it| it.status.success())
    };
    ignored.map_or_else(shell_survives, |signals| signals >> (number - 1) & 1 == 1)
}
