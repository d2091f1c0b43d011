//! Blocking readers and writers for streamed bodies.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use aqueduct_net::system_clock;
use aqueduct_proto::time::Time;
use bytes::{Buf, Bytes};

use super::error::RpcError;
use super::flow::CHUNK_BYTES;
use super::inflow::Next;
use super::link::{Link, Owner};

/// Reads a request or response body. Dropping it discards the rest, and cancels the call if it is
/// an unfinished response.
#[derive(Debug)]
pub struct BodyReader {
    link: Option<Arc<Link>>,
    /// Keeps the connection open while a response is being read.
    owner: Option<Arc<Owner>>,
    id: u64,
    is_answer: bool,
    current: Bytes,
    /// How long to wait for the next chunk. `None` waits until the call ends.
    patience: Option<Duration>,
}

impl BodyReader {
    /// Creates a reader for a body that is already in memory.
    pub(super) fn whole(body: Bytes) -> Self {
        BodyReader {
            link: None,
            owner: None,
            id: 0,
            is_answer: false,
            current: body,
            patience: None,
        }
    }

    /// Creates a reader for a streamed body. The link must already have a buffer for call `id`.
    pub(super) fn flowing(link: Arc<Link>, id: u64, is_answer: bool) -> Self {
        BodyReader {
            link: Some(link),
            owner: None,
            id,
            is_answer,
            current: Bytes::new(),
            patience: None,
        }
    }

    /// Keeps the connection open until this reader is dropped.
    pub(super) fn held_by(mut self, owner: Arc<Owner>) -> Self {
        self.owner = Some(owner);
        self
    }

    /// Sets how long to wait for each chunk.
    pub(super) fn with_patience(mut self, patience: Duration) -> Self {
        self.patience = Some(patience);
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
        let (mut whole, mut until, mut came) = (Vec::new(), self.until(), 0);
        while let Some(piece) = self.next_piece_until(until)? {
            came += piece.len();
            // Restart the timeout only after a full chunk's worth of data. Otherwise a peer could
            // occupy the handler forever by trickling bytes.
            if came >= CHUNK_BYTES {
                (until, came) = (self.until(), 0);
            }
            if whole.len() + piece.len() > max {
                let maybe_executed = self.is_answer;
                return Err(RpcError::TooLarge {
                    max,
                    maybe_executed,
                });
            }
            whole.extend_from_slice(&piece);
        }
        Ok(whole.into())
    }

    /// Returns the next chunk, or `None` at the end.
    ///
    /// # Errors
    /// The call's error.
    pub fn next_piece(&mut self) -> Result<Option<Bytes>, RpcError> {
        self.next_piece_until(self.until())
    }

    /// Returns the deadline of a wait that starts now.
    fn until(&self) -> Option<Time> {
        self.patience.map(|patience| system_clock::now() + patience)
    }

    fn next_piece_until(&mut self, until: Option<Time>) -> Result<Option<Bytes>, RpcError> {
        if !self.current.is_empty() {
            return Ok(Some(std::mem::take(&mut self.current)));
        }
        let Some(link) = &self.link else {
            return Ok(None);
        };
        let mut core = link.lock();
        loop {
            let Some(inflow) = core.inflows.get_mut(&self.id) else {
                return Ok(None);
            };
            match inflow.next() {
                Next::Piece(piece, counted) => {
                    drop(core);
                    let id = self.id;
                    link.with(|core, _| core.session.consumed(id, counted));
                    return Ok(Some(piece));
                }
                Next::End(how) => return how.map(|()| None),
                Next::Wait => core = link.wait_until(core, until).ok_or_else(out_of_patience)?,
            }
        }
    }
}

/// Returns the error for a body whose sender has stalled.
fn out_of_patience() -> RpcError {
    RpcError::Deadline {
        maybe_executed: true,
    }
}

impl Read for BodyReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.current.is_empty() {
            let next = self.next_piece().map_err(io::Error::other)?;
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
        let (id, is_answer) = (self.id, self.is_answer);
        link.with(|core, _| core.on_reader_gone(id, is_answer));
        drop(self.owner.take());
    }
}

/// Writes a request or response body. Dropping it before [`BodyWriter::finish`] aborts the call.
#[derive(Debug)]
pub struct BodyWriter {
    link: Arc<Link>,
    /// Keeps the connection open while a request is being written.
    owner: Option<Arc<Owner>>,
    id: u64,
    is_answer: bool,
    is_finished: bool,
    /// How long to wait for buffer space. `None` waits until the call ends.
    patience: Option<Duration>,
}

impl BodyWriter {
    pub(super) fn new(link: Arc<Link>, id: u64, is_answer: bool) -> Self {
        BodyWriter {
            link,
            owner: None,
            id,
            is_answer,
            is_finished: false,
            patience: None,
        }
    }

    /// Keeps the connection open until this writer is dropped.
    pub(super) fn held_by(mut self, owner: Arc<Owner>) -> Self {
        self.owner = Some(owner);
        self
    }

    /// Sets how long to wait for buffer space.
    pub(super) fn with_patience(mut self, patience: Duration) -> Self {
        self.patience = Some(patience);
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
        let until = self.patience.map(|patience| system_clock::now() + patience);
        let mut core = self.link.lock();
        loop {
            match core.session.body_room(self.id) {
                None => return Err(io::ErrorKind::BrokenPipe.into()),
                Some(0) => {
                    let waited = self.link.wait_until(core, until);
                    core = waited.ok_or(io::ErrorKind::TimedOut)?;
                }
                Some(room) => return Ok(room),
            }
        }
    }

    fn push(&self, piece: Bytes) {
        let id = self.id;
        self.link.with(|core, _| core.session.push_body(id, piece));
    }

    /// Ends the body.
    pub fn finish(mut self) {
        self.is_finished = true;
        let (id, is_answer) = (self.id, self.is_answer);
        self.link.with(|core, _| core.end_body(id, is_answer));
    }
}

impl Write for BodyWriter {
    /// Queues part of `data`, blocking while the body's send buffer is full.
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let room = self.wait_for_room()?;
        let piece = Bytes::copy_from_slice(&data[..data.len().min(room)]);
        let len = piece.len();
        self.push(piece);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for BodyWriter {
    fn drop(&mut self) {
        if !self.is_finished {
            let (id, is_answer) = (self.id, self.is_answer);
            self.link.with(|core, _| core.on_writer_gone(id, is_answer));
        }
        drop(self.owner.take());
    }
}
