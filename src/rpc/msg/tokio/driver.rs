//! The task that drives one connection: it writes the session's output, reads its input and handles
//! its deadlines.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use aqueduct_proto::time::Time;
use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::{Instant, Sleep, sleep};

use super::batch::Batch;
use super::connection::Connection;
use super::spawn::SpawnDriver;

/// The size of a read from the stream. Larger reads would save CPU time on large bodies, but a flood
/// of small frames would hold the runtime's thread for longer.
const READ_BYTES: usize = 64 << 10;

/// How long a closed session may take to send its last frames, unless the write timeout is shorter.
const LINGER: Duration = Duration::from_secs(5);

/// How many times the task reads and writes before it yields. One read can return 4,096 frames of
/// the minimum size, which take a few milliseconds to process.
const ROUNDS_MAX: usize = 2;

/// Spawns the task that drives `connection`. It fails the connection if `io` accepts no data for
/// `write_timeout`.
pub(super) fn start(
    connection: Connection,
    io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    write_timeout: Duration,
    spawn: SpawnDriver,
) -> Arc<Connection> {
    let connection = Arc::new(connection);
    spawn(Box::pin(Driver::new(connection.clone(), io, write_timeout)));
    connection
}

/// The future that runs a session on a stream.
pub(super) struct Driver<S> {
    connection: Arc<Connection>,
    io: S,
    batch: Batch,
    /// Something was written since the last flush.
    is_unflushed: bool,
    /// The read buffer, which may start with an incomplete frame.
    input: BytesMut,
    timer: Timer,
    /// How long a write may make no progress.
    write_timeout: Duration,
    /// The timer that runs while a write is blocked.
    stalled: Option<Pin<Box<Sleep>>>,
    /// The timer that limits how long a closing connection may take to write or read its last
    /// frames.
    linger: Option<Pin<Box<Sleep>>>,
    /// Writing has failed. The peer's last frames may still be readable.
    is_unwritable: bool,
    /// The stream has failed in both directions.
    is_broken: bool,
    /// The latest input with a request or response had several. The tasks that it has woken are
    /// likely to queue frames at about the same time.
    expects_frames: bool,
    /// The previous poll has let those tasks run, so this one must not.
    has_yielded: bool,
}

/// Wakes the task at the session's next deadline.
struct Timer {
    sleep: Pin<Box<Sleep>>,
    armed_for: Option<Time>,
}

impl Timer {
    /// Returns whether the deadline `at` has passed. If it has not, the task is woken at `at`.
    fn poll(&mut self, at: Time, instant: Instant, cx: &mut Context<'_>) -> bool {
        if self.armed_for != Some(at) {
            self.armed_for = Some(at);
            self.sleep.as_mut().reset(instant);
        }
        let has_expired = self.sleep.as_mut().poll(cx).is_ready();
        if has_expired {
            self.armed_for = None;
        }
        has_expired
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Driver<S> {
    /// Creates the driver.
    ///
    /// # Panics
    /// In a runtime without a timer.
    pub(super) fn new(connection: Arc<Connection>, io: S, write_timeout: Duration) -> Self {
        Driver {
            connection,
            io,
            batch: Batch::default(),
            is_unflushed: false,
            input: BytesMut::new(),
            timer: Timer {
                sleep: Box::pin(sleep(Duration::ZERO)),
                armed_for: None,
            },
            write_timeout,
            stalled: None,
            linger: None,
            is_unwritable: false,
            is_broken: false,
            expects_frames: false,
            has_yielded: false,
        }
    }

    /// Returns whether the tasks that are ready should run before the next write. tokio runs a
    /// woken task next, so each frame would otherwise get a write of its own.
    fn awaits_frames(&self) -> bool {
        self.expects_frames && {
            let session = &self.connection.lock().core.session;
            session.has_output() && session.queued() == 0
        }
    }

    /// Reads, writes and checks deadlines once. Returns whether there was any progress.
    fn round(&mut self, cx: &mut Context<'_>) -> bool {
        // The stream may have ended while the runtime stood still. A call that is not yet written can
        // then be retried, so read what is waiting and the end behind it first.
        let read = self.read(cx);
        if read {
            self.read(cx);
        }
        let wrote = self.write(cx);
        let fired = self.handle_deadlines(cx);
        wrote || read || fired
    }

    /// Writes pending output. Returns whether there was any progress.
    fn write(&mut self, cx: &mut Context<'_>) -> bool {
        if self.batch.is_empty() && !self.next_batch() {
            return self.flush(cx);
        }
        if self.is_unwritable {
            self.batch.clear();
            return true;
        }
        match self.batch.poll_write(Pin::new(&mut self.io), cx) {
            Poll::Ready(Ok(0)) => self.on_unwritable("the stream no longer accepts writes"),
            Poll::Ready(Ok(_)) => {
                self.is_unflushed = true;
                self.stalled = None;
            }
            Poll::Ready(Err(error)) => self.on_unwritable(&error.to_string()),
            Poll::Pending => return self.poll_write_timeout(cx),
        }
        true
    }

    /// Polls the timer of a blocked write. If it has expired, aborts the connection and returns
    /// true.
    fn poll_write_timeout(&mut self, cx: &mut Context<'_>) -> bool {
        let write_timeout = self.write_timeout;
        let stalled = self
            .stalled
            .get_or_insert_with(|| Box::pin(sleep(write_timeout)));
        let is_over = stalled.as_mut().poll(cx).is_ready();
        if is_over {
            self.connection.abort();
            self.fail("the peer has stopped reading");
        }
        is_over
    }

    /// Flushes streams that buffer writes, such as TLS. Always returns false (no progress), because
    /// a flush gives the driver no reason to write or read again.
    fn flush(&mut self, cx: &mut Context<'_>) -> bool {
        if self.is_unflushed {
            match Pin::new(&mut self.io).poll_flush(cx) {
                Poll::Ready(Ok(())) => self.is_unflushed = false,
                Poll::Ready(Err(error)) => {
                    self.is_unflushed = false;
                    self.on_unwritable(&error.to_string());
                }
                Poll::Pending => {}
            }
        }
        false
    }

    /// Fills the batch with frames. Returns false if there are none.
    fn next_batch(&mut self) -> bool {
        let mut state = self.connection.lock();
        (self.batch).fill(&mut state.core.session, self.io.is_write_vectored());
        if self.batch.is_empty() {
            return false;
        }
        // Taking output may have resumed input processing, which produces events, and may have
        // freed buffer space for bodies.
        self.connection.unlock_and_dispatch(state);
        true
    }

    /// Reads if the session accepts input. Returns whether there was any progress.
    fn read(&mut self, cx: &mut Context<'_>) -> bool {
        if self.is_broken || !self.connection.lock().core.session.wants_input() {
            return false;
        }
        self.input.reserve(READ_BYTES);
        // The future can be dropped after one poll, because `read_buf` is cancel safe.
        match pin!(self.io.read_buf(&mut self.input)).poll(cx) {
            Poll::Ready(Ok(0)) => self.connection.close("the peer has closed the connection"),
            Poll::Ready(Ok(_)) => {
                let input = &mut self.input;
                let calls =
                    (self.connection).with(|core, now| core.session.handle_input(now, input));
                if calls > 0 {
                    self.expects_frames = calls > 1;
                }
            }
            Poll::Ready(Err(error)) => self.fail(&error.to_string()),
            Poll::Pending => return false,
        }
        true
    }

    fn handle_deadlines(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(at) = self.connection.lock().core.session.poll_timeout() else {
            return false;
        };
        let has_expired = self.timer.poll(at, self.connection.clock().instant(at), cx);
        if has_expired {
            self.connection.on_deadline(at);
        }
        has_expired
    }

    /// Handles a write error. Reading continues until the stream ends, so that responses already
    /// sent are not lost.
    fn on_unwritable(&mut self, why: &str) {
        self.batch.clear();
        self.is_unwritable = true;
        (self.connection).with(|core, _| core.session.handle_unwritable(why));
    }

    /// Ends the session because the stream has failed.
    fn fail(&mut self, why: &str) {
        self.is_broken = true;
        self.connection.close(why);
    }

    /// Returns whether the task can exit: the session has ended, and its last frames either have
    /// been written or cannot be written any more.
    fn is_over(&mut self, cx: &mut Context<'_>) -> bool {
        if self.is_broken {
            return true;
        }
        let is_closed = self.connection.lock().core.session.is_closed();
        if !is_closed && !self.is_unwritable {
            return false;
        }
        let limit = self.write_timeout.min(LINGER);
        let over = self.linger.get_or_insert_with(|| Box::pin(sleep(limit)));
        if over.as_mut().poll(cx).is_ready() {
            self.connection.abort();
            self.fail("the stream no longer accepts writes, and the peer has not closed it");
            return true;
        }
        if !is_closed {
            return false;
        }
        let all_written = self.batch.is_empty() && !self.next_batch();
        all_written && Pin::new(&mut self.io).poll_shutdown(cx).is_ready()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Future for Driver<S> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let driver = &mut *self;
        driver.has_yielded = !driver.has_yielded && driver.awaits_frames();
        if driver.has_yielded {
            // `yield_now` would tie this task to its thread, which a handler or a caller may block.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        for _ in 0..ROUNDS_MAX {
            driver.connection.on_driver_running();
            let made_progress = driver.round(cx);
            if driver.is_over(cx) {
                return Poll::Ready(());
            }
            if !made_progress && driver.connection.register_driver(cx) {
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<S> Drop for Driver<S> {
    fn drop(&mut self) {
        self.connection.on_driver_dropped();
    }
}
