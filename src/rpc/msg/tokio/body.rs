//! Async readers and writers for streamed bodies.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use super::connection::{CloseOnDrop, Connection};
use crate::msg::error::{RpcError, stall_error};
use crate::msg::flow::CHUNK_BYTES;
use crate::msg::recv_buffer::{Next, append_within};

/// A timeout for the peer's progress on a body. It starts when the task first has to wait.
#[derive(Debug, Default)]
struct StallTimer {
    limit: Option<Duration>,
    timer: Option<Pin<Box<Sleep>>>,
    /// The number of bytes that must be transferred to restart the timeout.
    progress_min: usize,
    received: usize,
}

impl StallTimer {
    /// Returns whether the timeout has expired. If it has not, the task is woken when it expires.
    fn poll(&mut self, connection: &Connection, cx: &mut Context<'_>) -> bool {
        let Some(limit) = self.limit else {
            return false;
        };
        let timer = self
            .timer
            .get_or_insert_with(|| Box::pin(connection.sleep(limit)));
        timer.as_mut().poll(cx).is_ready()
    }

    /// Records that `len` bytes were transferred, and restarts the timeout once `progress_min`
    /// bytes have accumulated.
    fn on_progress(&mut self, len: usize) {
        self.received += len;
        if self.received >= self.progress_min {
            (self.timer, self.received) = (None, 0);
        }
    }
}

/// Reads a request or response body. Dropping the reader discards the rest of the body. Dropping it
/// before the end of a response also cancels the call.
#[derive(Debug)]
pub struct BodyReader {
    connection: Option<Arc<Connection>>,
    /// Keeps the connection open while a response is being read.
    owner: Option<Arc<CloseOnDrop>>,
    id: u64,
    is_response: bool,
    current: Bytes,
    timeout: StallTimer,
}

impl BodyReader {
    /// Creates a reader for a body that is already in memory.
    pub(super) fn whole(body: Bytes) -> Self {
        BodyReader {
            connection: None,
            owner: None,
            id: 0,
            is_response: false,
            current: body,
            timeout: StallTimer::default(),
        }
    }

    /// Creates a reader for a streamed body. The connection must already have a buffer for call `id`.
    pub(super) fn streamed(connection: Arc<Connection>, id: u64, is_response: bool) -> Self {
        BodyReader {
            connection: Some(connection),
            owner: None,
            id,
            is_response,
            current: Bytes::new(),
            timeout: StallTimer::default(),
        }
    }

    /// Keeps the connection open until this reader is dropped.
    pub(super) fn with_owner(mut self, owner: Arc<CloseOnDrop>) -> Self {
        self.owner = Some(owner);
        self
    }

    /// Sets how long to wait for each chunk.
    pub(super) fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout.limit = Some(timeout);
        self
    }

    /// Returns whether the whole body arrived in its first frame, and thus has at most 64 KiB.
    #[doc(hidden)]
    pub fn is_buffered(&self) -> bool {
        self.connection.is_none()
    }

    /// Raises this body's flow-control window. See [`Session::widen`](crate::msg::Session::widen).
    pub fn widen(&self, window: u64) {
        if let Some(connection) = &self.connection {
            connection.with(|core, _| core.session.widen(self.id, window));
        }
    }

    /// Reads the rest of the body.
    ///
    /// # Errors
    /// The call's error, or [`RpcError::TooLarge`] above `max` bytes.
    ///
    /// # Cancel safety
    /// Cancelling drops the reader.
    pub async fn read_whole(mut self, max: usize) -> Result<Bytes, RpcError> {
        if self.connection.is_none() && self.current.len() <= max {
            return Ok(std::mem::take(&mut self.current));
        }
        // Restart the timeout only after a full chunk's worth of data. Otherwise a peer could
        // occupy the handler forever by trickling bytes.
        self.timeout.progress_min = CHUNK_BYTES;
        let mut whole = Vec::new();
        while let Some(chunk) = self.next_chunk().await? {
            append_within(&mut whole, &chunk, max, self.is_response)?;
        }
        Ok(whole.into())
    }

    /// Returns the next chunk, or `None` at the end.
    ///
    /// # Errors
    /// The call's error.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, RpcError> {
        poll_fn(|cx| self.poll_chunk(cx)).await
    }

    /// Like [`BodyReader::next_chunk`], but returns at most `max` bytes.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn next_upto(&mut self, max: usize) -> Result<Option<Bytes>, RpcError> {
        let Some(chunk) = self.next_chunk().await? else {
            return Ok(None);
        };
        self.current = chunk;
        Ok(Some(self.current.split_to(self.current.len().min(max))))
    }

    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, RpcError>> {
        if !self.current.is_empty() {
            return Poll::Ready(Ok(Some(std::mem::take(&mut self.current))));
        }
        let Some(connection) = &self.connection else {
            return Poll::Ready(Ok(None));
        };
        let mut state = connection.lock();
        let Some(buffer) = state.core.recv_buffers.get_mut(&self.id) else {
            return Poll::Ready(Ok(None));
        };
        match buffer.next() {
            Next::Chunk(chunk, counted) => {
                drop(state);
                let id = self.id;
                connection.with(|core, _| core.session.consumed(id, counted));
                self.timeout.on_progress(chunk.len());
                Poll::Ready(Ok(Some(chunk)))
            }
            Next::End(result) => Poll::Ready(result.map(|()| None)),
            Next::Wait => {
                state.register_reader(self.id, cx);
                drop(state);
                if self.timeout.poll(connection, cx) {
                    return Poll::Ready(Err(stall_error()));
                }
                Poll::Pending
            }
        }
    }
}

impl AsyncRead for BodyReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.current.is_empty() {
            let next = ready!(self.poll_chunk(cx)).map_err(io::Error::other)?;
            self.current = next.unwrap_or_default();
        }
        let len = self.current.len().min(buf.remaining());
        buf.put_slice(&self.current.split_to(len));
        Poll::Ready(Ok(()))
    }
}

impl Drop for BodyReader {
    fn drop(&mut self) {
        let Some(connection) = self.connection.take() else {
            return;
        };
        let (id, is_response) = (self.id, self.is_response);
        connection.lock().unregister_reader(id);
        connection.with(|core, _| core.on_reader_dropped(id, is_response));
        drop(self.owner.take());
    }
}

/// Writes a request or response body. Dropping it before [`BodyWriter::finish`] or `shutdown`
/// aborts the call.
#[derive(Debug)]
pub struct BodyWriter {
    connection: Arc<Connection>,
    /// Keeps the connection open while a request is being written.
    owner: Option<Arc<CloseOnDrop>>,
    id: u64,
    is_response: bool,
    is_finished: bool,
    timeout: StallTimer,
}

impl BodyWriter {
    pub(super) fn new(connection: Arc<Connection>, id: u64, is_response: bool) -> Self {
        BodyWriter {
            connection,
            owner: None,
            id,
            is_response,
            is_finished: false,
            timeout: StallTimer::default(),
        }
    }

    /// Keeps the connection open until this writer is dropped.
    pub(super) fn with_owner(mut self, owner: Arc<CloseOnDrop>) -> Self {
        self.owner = Some(owner);
        self
    }

    /// Sets how long to wait for buffer space before a write fails with `TimedOut`.
    #[doc(hidden)]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout.limit = Some(timeout);
        self
    }

    /// Queues more of the body, waiting for flow-control credit.
    ///
    /// # Errors
    /// `BrokenPipe` if the call has ended. The response reader has the cause.
    ///
    /// # Cancel safety
    /// Part of the data may have been queued.
    pub async fn send(&mut self, mut data: Bytes) -> io::Result<()> {
        while !data.is_empty() {
            let room = poll_fn(|cx| self.poll_room(cx)).await?;
            let chunk = data.split_to(data.len().min(room));
            self.push(chunk);
        }
        Ok(())
    }

    /// Ends the body.
    pub fn finish(mut self) {
        self.end();
    }

    fn end(&mut self) {
        if !std::mem::replace(&mut self.is_finished, true) {
            let (id, is_response) = (self.id, self.is_response);
            self.connection
                .with(|core, _| core.end_body(id, is_response));
        }
    }

    fn push(&mut self, chunk: Bytes) {
        let (id, len) = (self.id, chunk.len());
        self.connection
            .with(|core, _| core.session.push_body(id, chunk));
        self.timeout.on_progress(len);
    }

    /// Polls for buffer space, and returns how many bytes may be queued (at least 1).
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut state = self.connection.lock();
        match state.core.session.body_capacity(self.id) {
            None => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
            Some(0) => {
                state.register_writer(self.id, cx);
                drop(state);
                if self.timeout.poll(&self.connection, cx) {
                    return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
                }
                Poll::Pending
            }
            Some(room) => Poll::Ready(Ok(room)),
        }
    }
}

impl AsyncWrite for BodyWriter {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let room = ready!(self.poll_room(cx))?;
        let chunk = Bytes::copy_from_slice(&data[..data.len().min(room)]);
        let len = chunk.len();
        self.push(chunk);
        Poll::Ready(Ok(len))
    }

    /// Does nothing, because the driver sends queued data without a flush.
    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Ends the body.
    fn poll_shutdown(mut self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.end();
        Poll::Ready(Ok(()))
    }
}

impl Drop for BodyWriter {
    fn drop(&mut self) {
        let (id, is_response) = (self.id, self.is_response);
        self.connection.lock().unregister_writer(id);
        if !self.is_finished {
            self.connection
                .with(|core, _| core.on_writer_dropped(id, is_response));
        }
        drop(self.owner.take());
    }
}
