//! Writes to standard error, on a thread of its own if the program must never wait for it.

use std::io::{self, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::thread;
use std::time::Duration;

/// The most lines that wait for a blocked stderr. Further lines are dropped, and counted.
const LINES_MAX: usize = 8_192;
/// How long the exit waits for a blocked stderr.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

static QUEUE: OnceLock<SyncSender<Message>> = OnceLock::new();
static DROPPED: AtomicUsize = AtomicUsize::new(0);

enum Message {
    Line(Vec<u8>),
    /// The thread drops the sender once it has written all earlier lines.
    Flush(mpsc::Sender<()>),
}

/// Takes one whole line per write, and ignores write errors.
pub(crate) struct Stderr;

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match QUEUE.get() {
            None => _ = io::stderr().write_all(line),
            Some(queue) => enqueue(queue, line),
        }
        Ok(line.len())
    }

    /// Waits a limited time until the queued lines are written.
    fn flush(&mut self) -> io::Result<()> {
        if let Some(queue) = QUEUE.get().cloned() {
            let (sender, flushed) = mpsc::channel();
            if let Err(TrySendError::Full(flush)) = queue.try_send(Message::Flush(sender)) {
                thread::Builder::new().spawn(move || _ = queue.send(flush))?;
            }
            let _ = flushed.recv_timeout(FLUSH_TIMEOUT);
        }
        Ok(())
    }
}

/// Makes later writes return at once. The program must flush [`Stderr`] before it exits.
pub(crate) fn write_in_background() -> io::Result<()> {
    let (queue, messages) = channel();
    thread::Builder::new().spawn(move || write_queued(messages, io::stderr()))?;
    QUEUE.get_or_init(|| queue);
    Ok(())
}

fn channel() -> (SyncSender<Message>, Receiver<Message>) {
    mpsc::sync_channel(LINES_MAX)
}

fn enqueue(queue: &SyncSender<Message>, line: &[u8]) {
    if queue.try_send(Message::Line(line.to_vec())).is_err() {
        DROPPED.fetch_add(1, Relaxed);
    }
}

fn write_queued(messages: Receiver<Message>, mut to: impl Write) {
    for message in messages {
        if let dropped @ 1.. = DROPPED.swap(0, Relaxed) {
            let warning = format!("warning: stderr was blocked; {dropped} lines were dropped\n");
            let _ = to.write_all(warning.as_bytes());
        }
        match message {
            Message::Line(line) => _ = to.write_all(&line),
            Message::Flush(sender) => drop(sender),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_beyond_the_queue_are_counted() {
        let ((queue, messages), mut written) = (channel(), Vec::new());
        let line = |number| format!("{number}\n");
        (0..10_000).for_each(|it| enqueue(&queue, line(it).as_bytes()));
        drop(queue);
        write_queued(messages, &mut written);
        let warning = "warning: stderr was blocked; 1808 lines were dropped\n";
        let kept = String::from_iter((0..8_192).map(line));
        assert!(written == [warning, &kept].concat().as_bytes());
    }
}
