//! [`Stream`]: async connect, read and write.

use std::fmt;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use aqueduct_proto::config::Config;
use aqueduct_proto::connection::{Connection, ReadError, WriteError};
use bytes::{BufMut, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::ToSocketAddrs;
use tokio::task::coop;

use super::connect::connect_first;
use super::direction::Direction;
use crate::Stream as Blocking;
use crate::close::{CloseError, Closed, close_result};
use crate::copy::{STEP_MAX, WriteStep, read_rest, read_step, write_rest};
use crate::delivery::{Delivered, delivery};
use crate::error::{blocked_error, failed, invalid, read_error, write_error};
use crate::runtime::{self, Blocked, ConnectionRef, Side};
use crate::stream::begin;

/// A reliable byte stream over UDP, like `tokio::net::TcpStream`.
///
/// It implements [`AsyncRead`] and [`AsyncWrite`], with the cancel safety that tokio documents for
/// their extension traits. The `poll_*` methods keep one waker per direction. Any number of tasks
/// may wait in the async methods.
///
/// Dropping the stream delivers written data in the background and then closes the connection.
/// [Delivery](crate::Stream#delivery) and [failures](crate::Stream#failures) are as for the blocking stream.
///
/// ```
/// # use aqueduct_net as aqueduct;
/// use aqueduct::tokio::{Listener, Stream};
/// use tokio::io::{AsyncReadExt, AsyncWriteExt};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> std::io::Result<()> {
/// let listener = Listener::bind("127.0.0.1:0").await?;
/// let mut client = Stream::connect(listener.local_addr()?).await?;
/// let (mut server, _) = listener.accept().await?;
///
/// client.write_all(b"hello").await?;
/// let mut buf = [0; 5];
/// server.read_exact(&mut buf).await?;
/// assert_eq!(&buf, b"hello");
/// # Ok(())
/// # }
/// ```
pub struct Stream {
    inner: Blocking,
    pub(super) read: Direction,
    pub(super) write: Direction,
    /// Whether a connector has negotiated HTTP/2 for this stream.
    #[cfg(feature = "hyper")]
    pub(super) is_http2: bool,
    #[cfg(feature = "hyper")]
    pub(super) tls_check: super::tls_check::TlsCheck,
}

impl Stream {
    /// Connects from a new UDP socket.
    ///
    /// In a runtime on Linux, several addresses are raced as in [`crate::Stream::connect`].
    /// Otherwise they are tried in sequence.
    ///
    /// # Errors
    /// The last address's error: `ConnectionRefused` if it has no listener, or `TimedOut` after the
    /// connect timeout (20 s by default).
    ///
    /// # Panics
    /// If the runtime was built without `enable_io` or `enable_all`.
    ///
    /// # Cancel safety
    /// Cancelling aborts the attempt.
    pub async fn connect<A: ToSocketAddrs>(addr: A) -> io::Result<Stream> {
        Stream::connect_shared(addr, Arc::default()).await
    }

    /// Like [`Stream::connect`], with a configuration.
    ///
    /// # Errors
    /// As [`Stream::connect`], or `InvalidInput` if a configuration value is out of range.
    ///
    /// # Panics
    /// As [`Stream::connect`].
    ///
    /// # Cancel safety
    /// As [`Stream::connect`].
    pub async fn connect_with<A: ToSocketAddrs>(addr: A, config: &Config) -> io::Result<Stream> {
        Stream::connect_shared(addr, Arc::new(config.clone())).await
    }

    pub(super) async fn connect_shared<A: ToSocketAddrs>(
        addr: A,
        config: Arc<Config>,
    ) -> io::Result<Stream> {
        config.validate().map_err(invalid)?;
        let inner = connect_first(addr, &config, |addr| {
            begin(&runtime::tokio::common()?, addr, &config)
        })
        .await?;
        Ok(Stream::new(inner, false))
    }

    /// Converts a blocking stream. Other handles to that stream, and the thread or task that drives
    /// it, are unaffected.
    ///
    /// # Errors
    /// Never fails.
    pub fn from_std(stream: Blocking) -> io::Result<Stream> {
        Ok(Stream::new(stream, true))
    }

    /// Converts into a blocking stream in non-blocking mode.
    ///
    /// A background thread then drives this stream. It also takes over the streams that share this
    /// stream's socket, or that were connected earlier in the same runtime.
    ///
    /// # Errors
    /// If that thread cannot be started.
    pub fn into_std(self) -> io::Result<Blocking> {
        runtime::serve(&self.conn().shard)?;
        self.inner.set_nonblocking(true)?;
        self.inner.try_clone()
    }

    /// Wraps a blocking stream. If `accepted` is true it starts as readable, since data may have
    /// arrived.
    pub(super) fn new(inner: Blocking, accepted: bool) -> Stream {
        Stream {
            inner,
            read: Direction::new(accepted),
            write: Direction::new(true),
            #[cfg(feature = "hyper")]
            is_http2: false,
            #[cfg(feature = "hyper")]
            tls_check: super::tls_check::TlsCheck::default(),
        }
    }

    #[doc(hidden)]
    pub fn blocking(&self) -> &Blocking {
        &self.inner
    }

    pub(crate) fn conn(&self) -> &ConnectionRef {
        self.inner.conn()
    }

    // --- non-blocking operations ---

    /// Reads available data without waiting.
    ///
    /// # Errors
    /// `WouldBlock` if there is none, or the connection's error.
    pub fn try_read(&self, buf: &mut [u8]) -> io::Result<usize> {
        self.try_read_vectored(&mut [IoSliceMut::new(buf)])
    }

    /// Like `try_read`, but fills several buffers in order.
    ///
    /// # Errors
    /// As `try_read`.
    pub fn try_read_vectored(&self, bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        let first = self.try_reading(|connection| read_step(connection, bufs, 0))?;
        Ok(read_rest(self.conn(), bufs, first))
    }

    /// Like `try_read`, but fills the spare capacity of `buf` and advances it. Reads at most
    /// 256 KiB.
    ///
    /// # Errors
    /// As `try_read`.
    pub fn try_read_buf<B: BufMut>(&self, buf: &mut B) -> io::Result<usize> {
        let most = buf.chunk_mut().len().min(STEP_MAX);
        self.try_reading(|connection| connection.read_parts(most, |part| buf.put_slice(part)))
    }

    /// Copies available data without consuming it or waiting.
    ///
    /// # Errors
    /// `WouldBlock` if there is none, or the connection's error.
    pub fn try_peek(&self, buf: &mut [u8]) -> io::Result<usize> {
        self.try_reading(|connection| connection.peek(buf))
    }

    /// Writes as much as fits in the send buffer without waiting.
    ///
    /// # Errors
    /// `WouldBlock` if the buffer is full, or the connection's error.
    pub fn try_write(&self, buf: &[u8]) -> io::Result<usize> {
        self.try_write_vectored(&[IoSlice::new(buf)])
    }

    /// Like `try_write`, but writes from several buffers in order.
    ///
    /// # Errors
    /// As `try_write`.
    pub fn try_write_vectored(&self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        let conn = self.conn();
        let step = WriteStep::new(conn, bufs, 0);
        let outcome = conn.try_on(|state| completed_write(state.write(|it| step.write(it))));
        self.write.set_ready(outcome.is_ok());
        Ok(write_rest(
            conn,
            bufs,
            io_result(conn, outcome, write_error)?,
        ))
    }

    fn try_reading(
        &self,
        mut read: impl FnMut(&mut Connection) -> Result<usize, ReadError>,
    ) -> io::Result<usize> {
        let conn = self.conn();
        let outcome = conn.try_on(|state| completed_read(read(state.connection())));
        self.read.set_ready(outcome.is_ok());
        io_result(conn, outcome, read_error)
    }

    // --- peeking ---

    /// Copies received data into `buf` without consuming it.
    ///
    /// # Errors
    /// The same as for a read.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn peek(&self, buf: &mut [u8]) -> io::Result<usize> {
        // A task that peeks in a loop at a partial message must let other tasks and timers run.
        coop::consume_budget().await;
        let conn = self.conn();
        let outcome = conn
            .wait_on([Side::Read], |state| {
                completed_read(state.connection().peek(buf))
            })
            .await;
        io_result(conn, outcome, read_error)
    }

    /// Polls for data and appends it to `buf` without consuming it. Returns the number of bytes.
    ///
    /// # Errors
    /// The same as for a read.
    pub fn poll_peek(
        &self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<usize>> {
        let len = ready!(self.poll_filling(cx, buf, usize::MAX, Connection::peek))?;
        buf.advance(len);
        Poll::Ready(Ok(len))
    }

    // --- methods that tokio's `TcpStream` lacks ---

    /// Reads up to `max` bytes, without copying large segments. The result is empty at the end of the
    /// stream. See [`crate::Stream::read_bytes`].
    ///
    /// # Errors
    /// The same as for a read.
    ///
    /// # Cancel safety
    /// Cancelling loses no data.
    pub async fn read_bytes(&self, max: usize) -> io::Result<Bytes> {
        coop::consume_budget().await;
        let conn = self.conn();
        let outcome = conn.wait_on([Side::Read], |state| {
            completed_read(state.connection().read_bytes(max))
        });
        io_result(conn, outcome.await, read_error)
    }

    /// Queues data from a shared buffer and returns the number of bytes accepted, which may be fewer
    /// than all. See [`crate::Stream::write_bytes`].
    ///
    /// # Errors
    /// The same as for a write.
    ///
    /// # Cancel safety
    /// A cancelled call has written nothing.
    pub async fn write_bytes(&self, data: Bytes) -> io::Result<usize> {
        coop::consume_budget().await;
        let conn = self.conn();
        let outcome = conn.wait_on([Side::Write], |state| {
            completed_write(state.write(|connection| connection.write_bytes(&data)))
        });
        io_result(conn, outcome.await, write_error)
    }

    /// Waits until all data written so far is delivered. Use `tokio::time::timeout` to limit the
    /// wait.
    ///
    /// # Errors
    /// The connection's error, which is not consumed. `NotConnected` if the connection closed
    /// normally before the peer reported reading everything.
    ///
    /// # Cancel safety
    /// Delivery continues after cancelling.
    pub async fn wait_delivered(&self, what: Delivered) -> io::Result<()> {
        let conn = self.conn();
        let outcome = conn
            .wait_on([Side::Delivery], |state| delivery(state, what))
            .await;
        match outcome {
            Ok(Ok(())) => Ok(()),
            Ok(Err(reason)) => Err(failed(conn, reason)),
            Err(blocked) => Err(blocked_error(conn.peer, blocked)),
        }
    }

    /// Shuts down writing and waits until all data is acknowledged. See [`crate::Stream::close`].
    ///
    /// # Errors
    /// See [`CloseError`].
    ///
    /// # Cancel safety
    /// Cancelling drops the stream, and delivery continues in the background.
    pub async fn close(self) -> Result<Closed, CloseError> {
        let conn = self.conn();
        self.inner.begin_close();
        let outcome = conn
            .wait_on([Side::Delivery], |state| delivery(state, Delivered::Acked))
            .await;
        close_result(conn, outcome)
    }

    // --- for the readiness methods ---

    pub(super) fn with_connection<T>(
        &self,
        act: impl FnOnce(&mut Connection) -> T,
    ) -> io::Result<T> {
        Ok(act(self.conn().lock().connection()))
    }

    /// Waits until `check` has a result, after a change in either direction.
    pub(super) async fn wait_until<T>(
        &self,
        mut check: impl FnMut(&mut Connection) -> Option<T>,
    ) -> io::Result<T> {
        let conn = self.conn();
        let outcome = conn.wait_on([Side::Read, Side::Write], |state| check(state.connection()));
        outcome
            .await
            .map_err(|blocked| blocked_error(conn.peer, blocked))
    }

    /// Polls `check`, with the waker slot of one direction.
    pub(super) fn poll_until<T>(
        &self,
        side: Side,
        cx: &mut Context<'_>,
        mut check: impl FnMut(&mut Connection) -> Option<T>,
    ) -> Poll<io::Result<T>> {
        let (conn, direction) = (
            self.conn(),
            if matches!(side, Side::Read) {
                &self.read
            } else {
                &self.write
            },
        );
        let polled = conn.poll_on(&[(side, &direction.slot)], cx, |state| {
            check(state.connection())
        });
        polled.map_err(|blocked| blocked_error(conn.peer, blocked))
    }

    // --- shared by the `AsyncRead` and `AsyncWrite` implementations ---

    pub(super) fn poll_read_in(
        &self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let len = ready!(self.poll_filling(cx, buf, STEP_MAX, Connection::read))?;
        buf.advance(len);
        if len == STEP_MAX {
            self.conn().let_others_lock();
        }
        Poll::Ready(Ok(()))
    }

    /// Polls `read` with the unfilled part of `buf`, without advancing `buf`.
    #[inline]
    fn poll_filling(
        &self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
        max: usize,
        read: impl Fn(&mut Connection, &mut [u8]) -> Result<usize, ReadError>,
    ) -> Poll<io::Result<usize>> {
        self.poll_reading(
            cx,
            #[inline(always)]
            |connection| {
                if !connection.is_readable() && buf.remaining() > 0 {
                    return Err(ReadError::Blocked);
                }
                // Uninitialized memory must be zeroed first, so initialize only as much as the data
                // needs.
                let most = buf.remaining().min(connection.unread().clamp(1, max));
                read(connection, buf.initialize_unfilled_to(most))
            },
        )
    }

    /// Polls `read`, and registers the waker if it would block.
    #[inline]
    pub(super) fn poll_reading(
        &self,
        cx: &mut Context<'_>,
        mut read: impl FnMut(&mut Connection) -> Result<usize, ReadError>,
    ) -> Poll<io::Result<usize>> {
        let budget = ready!(coop::poll_proceed(cx));
        let conn = self.conn();
        let polled = conn.poll_on(
            &[(Side::Read, &self.read.slot)],
            cx,
            #[inline(always)]
            |state| completed_read(read(state.connection())),
        );
        self.read.set_ready(polled.is_ready());
        let outcome = ready!(polled);
        budget.made_progress();
        Poll::Ready(io_result(conn, outcome, read_error))
    }

    pub(super) fn poll_write_in(
        &self,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored_in(cx, &[IoSlice::new(buf)])
    }

    pub(super) fn poll_write_vectored_in(
        &self,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let budget = ready!(coop::poll_proceed(cx));
        let conn = self.conn();
        let step = WriteStep::new(conn, bufs, 0);
        let polled = conn.poll_on(&[(Side::Write, &self.write.slot)], cx, |state| {
            completed_write(state.write(|connection| step.write(connection)))
        });
        self.write.set_ready(polled.is_ready());
        let outcome = ready!(polled);
        budget.made_progress();
        Poll::Ready(
            io_result(conn, outcome, write_error).map(|first| write_rest(conn, bufs, first)),
        )
    }

    pub(super) fn poll_flush_in(&self) -> Poll<io::Result<()>> {
        Poll::Ready(io::Write::flush(&mut &self.inner))
    }

    /// Shuts down writing. As in tokio, this succeeds even if the connection has already failed.
    pub(super) fn shutdown_write(&self) -> io::Result<()> {
        match self.inner.shutdown(Shutdown::Write) {
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(()),
            outcome => outcome,
        }
    }
}

/// Returns the result of a read, or `None` if it would block.
#[inline]
fn completed_read<T>(outcome: Result<T, ReadError>) -> Option<Result<T, Box<ReadError>>> {
    match outcome {
        Ok(read) => Some(Ok(read)),
        Err(ReadError::Blocked) => None,
        Err(error) => Some(Err(Box::new(error))),
    }
}

/// Returns the result of a write, or `None` if it would block.
#[inline]
fn completed_write(outcome: Result<usize, WriteError>) -> Option<Result<usize, Box<WriteError>>> {
    match outcome {
        Ok(len) => Some(Ok(len)),
        Err(WriteError::Blocked) => None,
        Err(error) => Some(Err(Box::new(error))),
    }
}

#[inline]
fn io_result<T, E>(
    conn: &ConnectionRef,
    outcome: Result<Result<T, Box<E>>, Blocked>,
    convert: impl FnOnce(&ConnectionRef, E) -> io::Error,
) -> io::Result<T> {
    match outcome {
        Ok(outcome) => outcome.map_err(|error| convert(conn, *error)),
        Err(blocked) => Err(blocked_error(conn.peer, blocked)),
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_read_in(cx, buf)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        #[cfg(feature = "hyper")]
        {
            let mut check = self.tls_check;
            let polled = check.poll_write(bufs, || self.poll_write_vectored_in(cx, bufs));
            self.get_mut().tls_check = check;
            polled
        }
        #[cfg(not(feature = "hyper"))]
        self.poll_write_vectored_in(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Sends small writes that are being coalesced. It does not wait for their delivery.
    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush_in()
    }

    /// Shuts down writing, so that a FIN follows the written data. It does not wait for delivery.
    fn poll_shutdown(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.shutdown_write())
    }
}

impl TryFrom<Blocking> for Stream {
    type Error = io::Error;

    fn try_from(stream: Blocking) -> io::Result<Stream> {
        Stream::from_std(stream)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let conn = self.conn();
        conn.leave(Side::Read, &self.read.slot);
        conn.leave(Side::Write, &self.write.slot);
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}
