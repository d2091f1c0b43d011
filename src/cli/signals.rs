//! The one handler of SIGINT, SIGTERM and SIGHUP.
//!
//! A signal ends the process at once, whatever it is doing, until the command calls [`drain`] or
//! [`interrupt`]. A command therefore calls them only when it has something to clean up.

use std::process;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::Duration;

use tokio::sync::watch;

use crate::error::{Code, Error, announce};
use crate::interrupt::Interrupt;
use crate::threads;

/// How long a command may clean up after [`interrupt`].
const CLEANUP_TIMEOUT: Duration = Duration::from_millis(700);
/// How long its last line may then take, because stderr may be blocked.
const LINE_TIMEOUT: Duration = Duration::from_millis(50);
/// How long the exit of an interrupted command waits for its peers. A successor may be waiting for
/// its port meanwhile.
pub(crate) const EXIT_DRAIN: Duration = Duration::from_millis(200);

static ACTION: Mutex<Action> = Mutex::new(Action::Exit);
static IS_HANDLED: Mutex<bool> = Mutex::new(false);
static RECEIVED: LazyLock<watch::Sender<Vec<Signal>>> = LazyLock::new(Default::default);

/// A signal, with its number.
#[derive(Clone, Copy, PartialEq)]
#[cfg_attr(not(unix), expect(dead_code, reason = "Windows has only Ctrl-C"))]
pub(crate) enum Signal {
    Hangup = 1,
    Interrupt = 2,
    Terminate = 15,
}

#[derive(Clone)]
enum Action {
    Exit,
    /// The text is the last line of a process that does not end by itself.
    Interrupt(Interrupt, &'static str),
    Drain,
}

/// Makes a signal end the process. Elsewhere than in a container's first process, its default action
/// does so, and also tells a shell or a supervisor which signal it was.
pub(crate) fn install() {
    if is_first_process()
        && let Err(error) = handle()
    {
        announce(format_args!("warning: {error}"));
    }
}

/// Linux gives the first process of a PID namespace only the signals that it handles.
pub(crate) fn is_first_process() -> bool {
    process::id() == 1
}

/// Makes a signal raise the returned flag, and end the process within a second with exit code 130.
/// If the command has not returned by then, it prints `last_line`, unless that is empty.
pub(crate) fn interrupt(last_line: &'static str) -> Result<Interrupt, Error> {
    let interrupt = Interrupt::default();
    *lock(&ACTION) = Action::Interrupt(interrupt.clone(), last_line);
    handle().map(|()| interrupt)
}

/// Leaves it to the caller to end the process after a signal. Its help must say how long that takes.
pub(crate) fn drain() -> Result<Signals, Error> {
    let signals = Signals(RECEIVED.subscribe());
    *lock(&ACTION) = Action::Drain;
    handle().map(|()| signals)
}

/// The signals that have arrived since [`drain`].
pub(crate) struct Signals(watch::Receiver<Vec<Signal>>);

impl Signals {
    /// Waits for a signal that no earlier call has returned for. This method is cancel safe.
    pub(crate) async fn wait(&mut self) {
        // The sender is never dropped.
        let _ = self.0.changed().await;
    }

    /// Waits until `signal` has arrived, which it may have already.
    #[cfg(unix)]
    pub(crate) async fn wait_for(&mut self, signal: Signal) {
        let _ = self.0.wait_for(|it| it.contains(&signal)).await;
    }

    pub(crate) fn contains(&self, signal: Signal) -> bool {
        self.0.borrow().contains(&signal)
    }
}

/// Exits with the code that a shell reports for a process that this signal has ended.
pub(crate) fn exit_for(number: i32) -> ! {
    aqueduct::set_exit_drain(Duration::ZERO);
    process::exit(128 + number)
}

fn on_signal(signal: Signal) {
    let action = lock(&ACTION).clone();
    match action {
        Action::Exit => exit_for(signal as i32),
        Action::Interrupt(interrupt, last_line) => {
            aqueduct::set_exit_drain(EXIT_DRAIN);
            interrupt.raise();
            sleep(CLEANUP_TIMEOUT);
            if !last_line.is_empty() && threads::spawn(move || announce(last_line)).is_ok() {
                sleep(LINE_TIMEOUT);
            }
            exit_for(Signal::Interrupt as i32)
        }
        Action::Drain => RECEIVED.send_modify(|received| {
            received.retain(|it| *it != signal);
            received.push(signal);
        }),
    }
}

/// Starts the handler, unless it runs already.
fn handle() -> Result<(), Error> {
    let mut is_handled = lock(&IS_HANDLED);
    if !*is_handled {
        let failed = |error| Error::new(Code::Other, format!("cannot handle signals: {error}"));
        start().map_err(failed)?;
        *is_handled = true;
    }
    Ok(())
}

/// The thread has a runtime of its own, because that of the command may be blocked.
#[cfg(unix)]
fn start() -> std::io::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};

    let (started, result) = std::sync::mpsc::channel();
    let run = move || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let failed = builder.enable_io().build().and_then(|runtime| {
            runtime.block_on(async {
                let mut hangup = signal(SignalKind::hangup())?;
                let mut interrupt = signal(SignalKind::interrupt())?;
                let mut terminate = signal(SignalKind::terminate())?;
                let _ = started.send(Ok(()));
                loop {
                    on_signal(tokio::select! {
                        _ = hangup.recv() => Signal::Hangup,
                        _ = interrupt.recv() => Signal::Interrupt,
                        _ = terminate.recv() => Signal::Terminate,
                    });
                }
            })
        });
        let _ = started.send(failed);
    };
    // A signal that the other threads block must stay blocked.
    crate::nohup::with_blocked(nix::sys::signal::SigSet::all(), || threads::spawn(run))?;
    result.recv().map_err(std::io::Error::other)?
}

#[cfg(not(unix))]
fn start() -> std::io::Result<()> {
    ctrlc::set_handler(|| on_signal(Signal::Interrupt)).map_err(std::io::Error::other)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
