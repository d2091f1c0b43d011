//! Blocking readers and writers for streamed bodies.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use aqueduct_net::system_clock;
use aqueduct_proto::time::Time;
use bytes::{Buf, Bytes};

use super::error::{RpcError, stall_error};
use super::flow::CHUNK_BYTES;
use super::link::Link;
use super::link_core::{CloseOnDrop, LinkCore};
use super::recv_buffer::{Next, append_within};

/// Reads a request or response body. Dropping the reader discards the rest of the body. Dropping it
/// before the end of a response also cancels the call.
#[derive(Debug)]
pub struct BodyReader {
    link: Option<Arc<Link>>,
    /// Keeps the connection open while a response is being read.
    owner: Option<Arc<CloseOnDrop<Link>>>,
    id: u64,
    is_response: bool,
    current: Bytes,
    /// How long to wait for the next chunk. `None` waits until the call ends.
    timeout: Option<Duration>,
}

impl BodyReader {
    /// Creates a reader for a body that is already in memory.
    pub(super) fn whole(body: Bytes) -> Self {
        BodyReader {
            link: None,
            owner: None,
            id: 0,
            is_response: false,
            current: body,
            timeout: None,
        }
    }

    /// Creates a reader for a streamed body. The link must already have a buffer for call `id`.
    pub(super) fn streamed(link: Arc<Link>, id: u64, is_response: bool) -> Self {
        BodyReader {
            link: Some(link),
            owner: None,
            id,
            is_response,
            current: Bytes::new(),
            timeout: None,
        }
    }

    /// Keeps the connection open until this reader is dropped.
    pub(super) fn with_owner(mut self, owner: Arc<CloseOnDrop<Link>>) -> Self {
        self.owner = Some(owner);
        self
    }

    /// Sets how long to wait for each chunk.
    pub(super) fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Raises this body's flow-control window. See [`Session::widen`](crate::msg::Session::widen).
    pub fn widen(&self, window: u64) {
        if let Some(link) = &self.link {
            link.with(|core, _| core.session.widen(self.id, window));
        }
    }

    /// Reads the rest of the body.
    ///
    /// # Errors
    /// The call's error, or [`RpcError::TooLarge`] above `max` bytes.
    pub fn read_whole(mut self, max: usize) -> Result<Bytes, RpcError> {
        if self.link.is_none() && self.current.len() <= max {
            return Ok(std::mem::take(&mut self.current));
        }
        let (mut whole, mut deadline, mut received) = (Vec::new(), self.deadline(), 0);
        while let Some(chunk) = self.next_chunk_until(deadline)? {
            received += chunk.len();
            // Restart the timeout only after a full chunk's worth of data. Otherwise a peer could
            // occupy the handler forever by trickling bytes.
            if received >= CHUNK_BYTES {
                (deadline, received) = (self.deadline(), 0);
            }
            append_within(&mut whole, &chunk, max, self.is_response)?;
        }
        Ok(whole.into())
    }

    /// Returns the next chunk, or `None` at the end.
    ///
    /// # Errors
    /// The call's error.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, RpcError> {
        self.next_chunk_until(self.deadline())
    }

    /// Returns the deadline of a wait that starts now.
    fn deadline(&self) -> Option<Time> {
        self.timeout.map(|timeout| system_clock::now() + timeout)
    }

    fn next_chunk_until(&mut self, deadline: Option<Time>) -> Result<Option<Bytes>, RpcError> {
        if !self.current.is_empty() {
            return Ok(Some(std::mem::take(&mut self.current)));
        }
        let Some(link) = &self.link else {
            return Ok(None);
        };
        let mut core = link.lock();
        loop {
            let Some(buffer) = core.recv_buffers.get_mut(&self.id) else {
                return Ok(None);
            };
            match buffer.next() {
                Next::Chunk(chunk, counted) => {
                    drop(core);
                    let id = self.id;
                    link.with(|core, _| core.session.consumed(id, counted));
                    return Ok(Some(chunk));
                }
                Next::End(result) => return result.map(|()| None),
                Next::Wait => core = link.wait_until(core, deadline).ok_or_else(stall_error)?,
            }
        }
    }
}

impl Read for BodyReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.current.is_empty() {
            let next = self.next_chunk().map_err(io::Error::other)?;
            self.current = next.unwrap_or_default();
        }
        let len = self.current.len().min(buf.len());
        self.current.copy_to_slice(&mut buf[..len]);
        Ok(len)
    }
}

impl Drop for BodyReader {
    fn drop(&mut self) {
        let Some(link) = self.link.take() else {
            return;
        };
        let (id, is_response) = (self.id, self.is_response);
        link.with(|core, _| core.on_reader_dropped(id, is_response));
        drop(self.owner.take());
    }
}

/// Writes a request or response body. Dropping it before [`BodyWriter::finish`] aborts the call.
#[derive(Debug)]
pub struct BodyWriter {
    link: Arc<Link>,
    /// Keeps the connection open while a request is being written.
    owner: Option<Arc<CloseOnDrop<Link>>>,
    id: u64,
    is_response: bool,
    is_finished: bool,
    /// How long to wait for buffer space. `None` waits until the call ends.
    timeout: Option<Duration>,
}

impl BodyWriter {
    pub(super) fn new(link: Arc<Link>, id: u64, is_response: bool) -> Self {
        BodyWriter {
            link,
            owner: None,
            id,
            is_response,
            is_finished: false,
            timeout: None,
        }
    }

    /// Keeps the connection open until this writer is dropped.
    pub(super) fn with_owner(mut self, owner: Arc<CloseOnDrop<Link>>) -> Self {
        self.owner = Some(owner);
        self
    }

    /// Sets how long to wait for buffer space.
    pub(super) fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Queues more of the body without copying, waiting for flow-control credit.
    ///
    /// # Errors
    /// `BrokenPipe` if the call has ended. The response reader has the cause.
    pub fn send(&mut self, mut data: Bytes) -> io::Result<()> {
        while !data.is_empty() {
            let room = self.wait_for_room()?;
            self.push(data.split_to(data.len().min(room)));
        }
        Ok(())
    }

    /// Waits for buffer space, and returns how many bytes may be queued (at least 1).
    fn wait_for_room(&self) -> io::Result<usize> {
        let deadline = self.timeout.map(|timeout| system_clock::now() + timeout);
        let mut core = self.link.lock();
        loop {
            match core.session.body_capacity(self.id) {
                None => return Err(io::ErrorKind::BrokenPipe.into()),
                Some(0) => {
                    let waited = self.link.wait_until(core, deadline);
                    core = waited.ok_or(io::ErrorKind::TimedOut)?;
                }
                Some(room) => return Ok(room),
            }
        }
    }

    fn push(&self, chunk: Bytes) {
        let id = self.id;
        self.link.with(|core, _| core.session.push_body(id, chunk));
    }

    /// Ends the body.
    pub fn finish(mut self) {
        self.is_finished = true;
        let (id, is_response) = (self.id, self.is_response);
        self.link.with(|core, _| core.end_body(id, is_response));
    }
}

impl Write for BodyWriter {
    /// Queues part of `data`, blocking while the body's send buffer is full.
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let room = self.wait_for_room()?;
        let chunk = Bytes::copy_from_slice(&data[..data.len().min(room)]);
        let len = chunk.len();
        self.push(chunk);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for BodyWriter {
    fn drop(&mut self) {
        if !self.is_finished {
            let (id, is_response) = (self.id, self.is_response);
            self.link
                .with(|core, _| core.on_writer_dropped(id, is_response));
        }
        drop(self.owner.take());
    }
}
