//! The owned halves of a split stream.

use std::fmt;
use std::mem;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};

use super::Stream;
use super::split::{any_half, reading_half, writing_half};

/// The read half returned by [`Stream::into_split`].
#[derive(Debug)]
pub struct OwnedReadHalf {
    stream: Arc<Stream>,
}

/// The write half returned by [`Stream::into_split`]. Dropping it shuts down writing.
#[derive(Debug)]
pub struct OwnedWriteHalf {
    stream: Arc<Stream>,
    ends_writing: bool,
}

/// The error of reuniting halves of different streams. It returns both halves.
#[derive(Debug)]
pub struct ReuniteError(pub OwnedReadHalf, pub OwnedWriteHalf);

impl fmt::Display for ReuniteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("tried to reunite halves of two different streams")
    }
}

impl std::error::Error for ReuniteError {}

fn reunite(reader: OwnedReadHalf, writer: OwnedWriteHalf) -> Result<Stream, ReuniteError> {
    if !Arc::ptr_eq(&reader.stream, &writer.stream) {
        return Err(ReuniteError(reader, writer));
    }
    writer.forget();
    Ok(Arc::into_inner(reader.stream).expect("the write half has been dropped"))
}

impl OwnedReadHalf {
    /// Joins two halves into the original stream.
    ///
    /// # Errors
    /// If they belong to different streams.
    pub fn reunite(self, other: OwnedWriteHalf) -> Result<Stream, ReuniteError> {
        reunite(self, other)
    }
}

impl OwnedWriteHalf {
    /// Joins two halves into the original stream.
    ///
    /// # Errors
    /// If they belong to different streams.
    pub fn reunite(self, other: OwnedReadHalf) -> Result<Stream, ReuniteError> {
        reunite(other, self)
    }

    /// Drops this half without shutting down writing. The stream closes when the read half is
    /// dropped.
    pub fn forget(mut self) {
        self.ends_writing = false;
        drop(self);
    }
}

impl Drop for OwnedWriteHalf {
    fn drop(&mut self) {
        if mem::take(&mut self.ends_writing) {
            // If the connection has already closed, there is nothing to shut down.
            let _ = self.stream.shutdown_write();
        }
    }
}

reading_half!(OwnedReadHalf);
writing_half!(OwnedWriteHalf);
any_half!(OwnedReadHalf);
any_half!(OwnedWriteHalf);

impl Stream {
    /// Splits the stream into halves that can move to different tasks. Dropping the write half
    /// shuts down writing.
    pub fn into_split(self) -> (OwnedReadHalf, OwnedWriteHalf) {
        let stream = Arc::new(self);
        let reader = OwnedReadHalf {
            stream: stream.clone(),
        };
        let writer = OwnedWriteHalf {
            stream,
            ends_writing: true,
        };
        (reader, writer)
    }
}
