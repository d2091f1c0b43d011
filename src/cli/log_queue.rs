//! Writes the log, on a thread of its own if the program must never wait for its reader.

use std::io::{self, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::thread;
use std::time::Duration;

/// The most lines that wait for a blocked reader. Further lines are dropped, and counted.
const LINES_MAX: usize = 8_192;
/// How long the exit waits for a blocked reader, if the program was told to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// The same after a failure, whose cause is in the last line.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(30);

static QUEUE: OnceLock<SyncSender<Message>> = OnceLock::new();
static DROPPED: AtomicUsize = AtomicUsize::new(0);

enum Message {
    Line(Log, Vec<u8>),
    /// The thread drops the sender once it has written all earlier lines.
    Flush(mpsc::Sender<()>),
}

/// Takes one whole line per write, and ignores write errors.
#[derive(Clone, Copy)]
pub(crate) enum Log {
    #[cfg_attr(
        not(any(feature = "stores", test)),
        expect(dead_code, reason = "only nodes log there")
    )]
    Stdout,
    Stderr,
}

impl Log {
    fn write_now(self, line: &[u8]) {
        let _ = match self {
            Log::Stdout => io::stdout().write_all(line),
            Log::Stderr => io::stderr().write_all(line),
        };
    }
}

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match QUEUE.get() {
            None => self.write_now(line),
            Some(queue) => enqueue(queue, *self, line),
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Makes later writes return at once. The program must call [`finish`] before it exits, and its
/// `tracing` subscriber must write only to a [`Log`].
pub(crate) fn write_in_background() -> io::Result<()> {
    let (queue, messages) = channel();
    crate::threads::spawn(move || write_queued(messages, Log::write_now))?;
    QUEUE.get_or_init(|| queue);
    // The library's events then keep their order among the other lines, and `finish` waits for
    // them.
    aqueduct_net::bypass_log_queue();
    Ok(())
}

/// Waits a limited time until the queued lines are written.
pub(crate) fn finish(has_failed: bool) {
    let Some(queue) = QUEUE.get().cloned() else {
        return;
    };
    let (sender, flushed) = mpsc::channel();
    if let Err(TrySendError::Full(flush)) = queue.try_send(Message::Flush(sender)) {
        let _ = thread::Builder::new().spawn(move || _ = queue.send(flush));
    }
    let timeout = match has_failed {
        true => FAILURE_TIMEOUT,
        false => STOP_TIMEOUT,
    };
    let _ = flushed.recv_timeout(timeout);
}

fn channel() -> (SyncSender<Message>, Receiver<Message>) {
    mpsc::sync_channel(LINES_MAX)
}

fn enqueue(queue: &SyncSender<Message>, log: Log, line: &[u8]) {
    if queue.try_send(Message::Line(log, line.to_vec())).is_err() {
        DROPPED.fetch_add(1, Relaxed);
    }
}

fn write_queued(messages: Receiver<Message>, mut write: impl FnMut(Log, &[u8])) {
    for message in messages {
        if let dropped @ 1.. = DROPPED.swap(0, Relaxed) {
            let warning = format!("warning: the log was blocked; {dropped} lines were dropped\n");
            write(Log::Stderr, warning.as_bytes());
        }
        match message {
            Message::Line(log, line) => write(log, &line),
            Message::Flush(sender) => drop(sender),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_beyond_the_queue_are_counted() {
        let ((queue, messages), mut written) = (channel(), [Vec::new(), Vec::new()]);
        let line = |number| format!("{number}\n");
        (0..10_000).for_each(|it| enqueue(&queue, Log::Stdout, line(it).as_bytes()));
        drop(queue);
        write_queued(messages, |log, line| {
            written[log as usize].extend_from_slice(line)
        });
        let warning = "warning: the log was blocked; 1808 lines were dropped\n";
        let kept = String::from_iter((0..8_192).map(line));
        assert!(written == [kept.as_bytes(), warning.as_bytes()]);
    }
}
