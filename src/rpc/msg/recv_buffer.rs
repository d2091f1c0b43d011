//! The receive buffer of a streamed body.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::error::RpcError;
use super::flow::CHUNK_BYTES;

/// The received but unread part of a body. The body's flow-control window bounds its size.
#[derive(Debug, Default)]
pub(super) struct RecvBuffer {
    /// The unread data. Small chunks are coalesced, so any two neighbors together exceed
    /// [`CHUNK_BYTES`].
    pub(super) chunks: VecDeque<BytesMut>,
    end: Option<Result<(), RpcError>>,
    /// The number of unread bytes from the body's first frame. They do not count against the
    /// flow-control windows.
    inline: usize,
}

/// The result of reading from a body's buffer.
pub(super) enum Next {
    /// Data, and how many of its bytes count against the flow-control windows.
    Chunk(Bytes, usize),
    /// The body is complete or has failed.
    End(Result<(), RpcError>),
    /// No data is available yet.
    Wait,
}

impl RecvBuffer {
    pub(super) fn new(first: Bytes) -> Self {
        let mut buffer = RecvBuffer::default();
        buffer.push_inline(first);
        buffer
    }

    /// Appends data that counts against the flow-control windows.
    pub(super) fn push(&mut self, data: Bytes) {
        self.append(data);
    }

    /// Appends data from the body's first frame, which is exempt from flow control.
    pub(super) fn push_inline(&mut self, data: Bytes) {
        self.inline += data.len();
        self.append(data);
    }

    /// Copies `data`, which may share the connection's read buffer.
    fn append(&mut self, data: Bytes) {
        match self.chunks.back_mut() {
            _ if data.is_empty() => {}
            Some(last) if last.len() + data.len() <= CHUNK_BYTES => last.extend_from_slice(&data),
            _ => self.chunks.push_back(data[..].into()),
        }
    }

    /// Takes the next chunk.
    pub(super) fn next(&mut self) -> Next {
        if let Some(chunk) = self.chunks.pop_front() {
            let uncounted = self.inline.min(chunk.len());
            self.inline -= uncounted;
            let counted = chunk.len() - uncounted;
            return Next::Chunk(chunk.freeze(), counted);
        }
        self.end.clone().map_or(Next::Wait, Next::End)
    }

    /// Returns whether data or the end of the body is available.
    pub(super) fn is_readable(&self) -> bool {
        !self.chunks.is_empty() || self.end.is_some()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.end.is_some()
    }

    /// Returns the number of buffered bytes that count against the flow-control windows.
    pub(super) fn unread(&self) -> usize {
        let held: usize = self.chunks.iter().map(BytesMut::len).sum();
        held.saturating_sub(self.inline)
    }

    /// Ends the body. Only the first result is kept.
    pub(super) fn end(&mut self, result: Result<(), RpcError>) {
        self.end.get_or_insert(result);
    }
}

/// Appends a chunk to a body that is collected in memory, unless that would exceed `max` bytes.
pub(super) fn append_within(
    body: &mut Vec<u8>,
    chunk: &[u8],
    max: usize,
    is_response: bool,
) -> Result<(), RpcError> {
    if body.len() + chunk.len() > max {
        return Err(RpcError::TooLarge {
            max,
            maybe_executed: is_response,
        });
    }
    body.extend_from_slice(chunk);
    Ok(())
}
