//! [`Batch`]: the frames of one write to the stream.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::AsyncWrite;

use crate::msg::session::Session;

/// The target size of a write, which is two full GSO batches. An urgent frame waits behind at most
/// one such write and the data in the stream's send buffer.
const WRITE_BYTES: usize = 128 << 10;
/// A shorter payload costs less as a copy than as a slice of its own.
const SHARED_MIN: usize = 4 << 10;

#[derive(Default)]
pub(super) struct Batch {
    /// The encoded frames, without the shared payloads.
    encoded: Vec<u8>,
    /// Each payload that is still the application's `Bytes`, and its position in `encoded`.
    shared: Vec<(usize, Bytes)>,
    len: usize,
    written: usize,
}

impl Batch {
    /// Returns whether all frames are written.
    pub(super) fn is_empty(&self) -> bool {
        self.written == self.len
    }

    pub(super) fn clear(&mut self) {
        self.encoded.clear();
        self.shared.clear();
        (self.len, self.written) = (0, 0);
    }

    /// Replaces the frames with the session's next ones. A stream that `is_vectored` gets long
    /// payloads without a copy.
    pub(super) fn fill(&mut self, session: &mut Session, is_vectored: bool) {
        self.clear();
        let mut shared_len = 0;
        while self.len < WRITE_BYTES {
            let Some(payload) = session.poll_head_into(&mut self.encoded) else {
                break;
            };
            if is_vectored && payload.len() >= SHARED_MIN {
                shared_len += payload.len();
                self.shared.push((self.encoded.len(), payload));
            } else {
                self.encoded.extend_from_slice(&payload);
            }
            self.len = self.encoded.len() + shared_len;
        }
    }

    /// Writes once, and returns the number of bytes that `io` has accepted.
    pub(super) fn poll_write(
        &mut self,
        io: Pin<&mut impl AsyncWrite>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let len = ready!(if self.shared.is_empty() {
            io.poll_write(cx, &self.encoded[self.written..])
        } else {
            let mut slices = self.slices();
            let mut rest = &mut slices[..];
            IoSlice::advance_slices(&mut rest, self.written);
            io.poll_write_vectored(cx, rest)
        })?;
        self.written += len;
        Poll::Ready(Ok(len))
    }

    fn slices(&self) -> Vec<IoSlice<'_>> {
        let (mut slices, mut from) = (Vec::with_capacity(2 * self.shared.len() + 1), 0);
        for (at, payload) in &self.shared {
            slices.extend([&self.encoded[from..*at], payload].map(IoSlice::new));
            from = *at;
        }
        slices.push(IoSlice::new(&self.encoded[from..]));
        slices
    }
}
