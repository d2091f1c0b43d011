//! The receive buffer of a streamed body.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::error::RpcError;
use super::flow::CHUNK_BYTES;

/// The received but unread part of a body. The body's flow-control window bounds its size.
#[derive(Debug, Default)]
pub(super) struct Inflow {
    /// Small chunks are coalesced, so any two neighbors together exceed [`CHUNK_BYTES`].
    pub(super) pieces: VecDeque<BytesMut>,
    end: Option<Result<(), RpcError>>,
    /// The unread bytes from the first frame, which do not count against the windows.
    inline: usize,
}

/// The result of reading from a body's buffer.
pub(super) enum Next {
    /// Data, and how many of its bytes count against the windows.
    Piece(Bytes, usize),
    /// The body is complete or has failed.
    End(Result<(), RpcError>),
    /// No data is available yet.
    Wait,
}

impl Inflow {
    pub(super) fn begun(first: Bytes) -> Self {
        let mut inflow = Inflow::default();
        inflow.push_inline(first);
        inflow
    }

    /// Appends data that counts against the windows.
    pub(super) fn push(&mut self, data: Bytes) {
        self.push_piece(data);
    }

    /// Appends data from the first frame, which does not count against the windows.
    pub(super) fn push_inline(&mut self, data: Bytes) {
        self.inline += data.len();
        self.push_piece(data);
    }

    fn push_piece(&mut self, data: Bytes) {
        match self.pieces.back_mut() {
            _ if data.is_empty() => {}
            Some(last) if last.len() + data.len() <= CHUNK_BYTES => last.extend_from_slice(&data),
            _ => self.pieces.push_back(data.into()),
        }
    }

    /// Takes the next chunk.
    pub(super) fn next(&mut self) -> Next {
        if let Some(piece) = self.pieces.pop_front() {
            let uncounted = self.inline.min(piece.len());
            self.inline -= uncounted;
            let counted = piece.len() - uncounted;
            return Next::Piece(piece.freeze(), counted);
        }
        self.end.clone().map_or(Next::Wait, Next::End)
    }

    /// Returns whether data or the end of the body is available.
    #[cfg(feature = "tokio")]
    pub(super) fn is_readable(&self) -> bool {
        !self.pieces.is_empty() || self.end.is_some()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.end.is_some()
    }

    /// Returns the number of buffered bytes that count against the windows.
    pub(super) fn unread(&self) -> usize {
        let held: usize = self.pieces.iter().map(BytesMut::len).sum();
        held.saturating_sub(self.inline)
    }

    /// Ends the body. Only the first result is kept.
    pub(super) fn end(&mut self, how: Result<(), RpcError>) {
        self.end.get_or_insert(how);
    }
}
