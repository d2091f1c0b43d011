//! Blocking readers and writers for streamed bodies.

use std::io::{self, Read, Write};

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::runtime::Runtime;
use crate::msg::error::RpcError;
use crate::msg::tokio as asynchronous;

/// Reads a request or response body. Dropping the reader discards the rest of the body. Dropping it
/// before the end of a response also cancels the call.
#[derive(Debug)]
pub struct BodyReader {
    inner: asynchronous::BodyReader,
    runtime: Runtime,
}

impl BodyReader {
    pub(super) fn new(inner: asynchronous::BodyReader, runtime: Runtime) -> Self {
        BodyReader { inner, runtime }
    }

    /// Raises this body's flow-control window. See [`Session::widen`](crate::msg::Session::widen).
    pub fn widen(&self, window: u64) {
        self.inner.widen(window);
    }

    /// Reads the rest of the body.
    ///
    /// # Errors
    /// The call's error, or [`RpcError::TooLarge`] above `max` bytes.
    pub fn read_whole(self, max: usize) -> Result<Bytes, RpcError> {
        self.runtime.block_on(self.inner.read_whole(max))
    }

    /// Returns the next chunk, or `None` at the end.
    ///
    /// # Errors
    /// The call's error.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, RpcError> {
        self.runtime.block_on(self.inner.next_chunk())
    }
}

impl Read for BodyReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.runtime.block_on(self.inner.read(buf))
    }
}

/// Writes a request or response body. Dropping it before [`BodyWriter::finish`] aborts the call.
#[derive(Debug)]
pub struct BodyWriter {
    inner: asynchronous::BodyWriter,
    runtime: Runtime,
}

impl BodyWriter {
    pub(super) fn new(inner: asynchronous::BodyWriter, runtime: Runtime) -> Self {
        BodyWriter { inner, runtime }
    }

    /// Queues more of the body without copying, waiting for flow-control credit.
    ///
    /// # Errors
    /// `BrokenPipe` if the call has ended. The response reader has the cause.
    pub fn send(&mut self, data: Bytes) -> io::Result<()> {
        self.runtime.block_on(self.inner.send(data))
    }

    /// Ends the body.
    pub fn finish(self) {
        self.inner.finish();
    }
}

impl Write for BodyWriter {
    /// Queues part of `data`, blocking while the body's send buffer is full.
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.runtime.block_on(self.inner.write(data))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
