//! Runs ssh as a child, so that to the caller this process behaves as if it were ssh.

use std::ffi::OsString;
use std::io;
use std::process::{self, Command};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nix::errno::Errno;
use nix::sys::signal::Signal::{
    self, SIGALRM, SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU, SIGUSR1,
    SIGUSR2, SIGWINCH,
};
use nix::sys::signal::{SigSet, kill, raise};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use crate::error::{Code, Error, log};
use crate::nohup::with_blocked;
use crate::ssh::plain::become_program;
use crate::{signals, threads};

const FORWARDED: [Signal; 8] = [
    SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH,
];
/// The terminal sends these to ssh too. This process stops only once ssh has.
const STOPS: [Signal; 3] = [SIGTSTP, SIGTTIN, SIGTTOU];

#[derive(Clone, Copy, PartialEq)]
pub(super) enum End {
    Code(i32),
    Signal(Signal),
}

impl End {
    pub(super) fn imitate(self) -> ! {
        process::exit(match self {
            End::Code(code) => code,
            End::Signal(signal) => {
                deliver(signal);
                128 + signal as i32
            }
        })
    }
}

/// Passes this process's signals on to a child, while it waits for that child.
pub(super) struct Forwarder(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    child: Option<Pid>,
    received: Option<Signal>,
}

impl Forwarder {
    pub(super) fn start() -> io::Result<Forwarder> {
        let state = Arc::default();
        let shared = Forwarder(Arc::clone(&state));
        let forward = move || {
            while let Ok(signal) = SigSet::from_iter(FORWARDED).wait() {
                let mut state = shared.state();
                state.received = Some(signal).filter(|it| *it != SIGWINCH).or(state.received);
                match state.child {
                    Some(child) => _ = kill(child, signal),
                    None => deliver(signal),
                }
            }
        };
        with_blocked(SigSet::all(), || threads::spawn(forward))?;
        Ok(Forwarder(state))
    }

    /// Lets Ctrl-C act on `child` at once, but on this process only after `wait`. A password prompt
    /// has then restored the terminal, before the user's shell takes it back.
    pub(super) fn defer_to<T>(&self, child: u32, wait: impl FnOnce() -> T) -> T {
        let signals = SigSet::from_iter([SIGHUP, SIGINT, SIGTERM]);
        let result = self.forward(signals, Pid::from_raw(child.cast_signed()), wait);
        if let Some(signal) = self.state().received.take() {
            let _ = raise(signal);
            if signals::is_first_process() {
                signals::exit_for(signal as i32);
            }
        }
        result
    }

    /// Waits until `child` exits, and forwards signals to it meanwhile. If job control suspends the
    /// child, this process suspends itself too, and resumes the child when it is resumed.
    pub(super) fn wait_for(&self, child: u32) -> End {
        let child = Pid::from_raw(child.cast_signed());
        let signals = FORWARDED.into_iter().chain(STOPS).collect();
        self.forward(signals, child, || wait(child))
    }

    fn forward<T>(&self, signals: SigSet, child: Pid, wait: impl FnOnce() -> T) -> T {
        self.state().child = Some(child);
        let result = with_blocked(signals, wait);
        self.state().child = None;
        result
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn wait(child: Pid) -> End {
    loop {
        match waitpid(child, Some(WaitPidFlag::WUNTRACED)) {
            Ok(WaitStatus::Exited(_, code)) => return End::Code(code),
            Ok(WaitStatus::Signaled(_, signal, _)) => return End::Signal(signal),
            // After `~^Z`, ssh stops only itself.
            Ok(WaitStatus::Stopped(_, signal)) if STOPS.contains(&signal) => {
                deliver(signal);
                let _ = kill(child, SIGCONT);
            }
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => {
                log(format_args!("error: cannot wait for ssh: {error}"));
                return End::Code(Code::Ssh as i32);
            }
        }
    }
}

/// Lets a blocked signal act on this process, once.
fn deliver(signal: Signal) {
    let set = SigSet::from(signal);
    let _ = (raise(signal), set.thread_unblock(), set.thread_block());
}

/// Becomes an ssh that ends with its parent, which cannot forward SIGKILL. An ssh that has moved to
/// the background is a new process, and stays.
pub(super) fn become_ssh(words: &[OsString]) -> Error {
    #[cfg(target_os = "linux")]
    if let Err(error) = nix::sys::prctl::set_pdeathsig(Signal::SIGKILL) {
        log(format_args!(
            "warning: ssh may outlive this process: {error}"
        ));
    }
    let mut ssh = Command::new("ssh");
    ssh.args(words);
    become_program(ssh)
}
