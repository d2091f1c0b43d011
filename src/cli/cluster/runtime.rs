//! The tokio runtime of `kv` and `chain`.
//!
//! tokio panics if its first thread cannot start. If a later one cannot, the work waits for a thread
//! of the blocking pool, which may have none. So some of those start at once, and never end.

use std::io;
use std::process::ExitCode;
use std::sync::{Arc, Barrier, Mutex};
use std::thread;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use super::output::Output;
use crate::threads;

const BLOCKING_THREADS_MIN: usize = 2;
/// Threads for signals, timers and the exit, which start later.
const OTHER_THREADS: usize = 4;
/// How long the exit waits for an unreachable node to acknowledge sent data. A short wait is safe,
/// because a request is reported as done only after its response has arrived.
const EXIT_DRAIN: Duration = Duration::from_secs(2);

pub(crate) fn run(out: Output, main: impl Future<Output = ExitCode>) -> ExitCode {
    aqueduct::set_exit_drain(EXIT_DRAIN);
    match start() {
        Ok(runtime) => runtime.block_on(main),
        Err(error) => {
            let text = format!("{error}; raise the limit, or set TOKIO_WORKER_THREADS=1");
            out.error(&io::Error::other(text));
            ExitCode::FAILURE
        }
    }
}

fn start() -> io::Result<Runtime> {
    check_room()?;
    let mut builder = Builder::new_multi_thread();
    let runtime = builder
        .enable_all()
        .thread_keep_alive(Duration::MAX)
        .build()?;
    check_room()?;
    let started = Arc::new(Barrier::new(BLOCKING_THREADS_MIN));
    for started in vec![started; BLOCKING_THREADS_MIN] {
        runtime.spawn_blocking(move || started.wait());
    }
    Ok(runtime)
}

/// Fails unless the threads that are still needed can run at the same time.
fn check_room() -> io::Result<()> {
    let gate = Mutex::new(());
    thread::scope(|scope| {
        let closed = gate.lock();
        let start = |_| threads::scoped(scope, || drop(gate.lock()));
        let started: io::Result<Vec<_>> = (0..BLOCKING_THREADS_MIN + OTHER_THREADS)
            .map(start)
            .collect();
        drop(closed);
        started?.into_iter().for_each(|it| _ = it.join());
        Ok(())
    })
}
