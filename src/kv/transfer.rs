//! [`SnapshotFile`], a snapshot of the store that is being sent to or received from another node.

use std::fs::File;
use std::io::{self, IoSlice, Seek, SeekFrom};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use aqueduct_raft::internal::{SnapshotDir, Transfer};
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite, ReadBuf};

use super::limits::Limits;
use super::snapshot::read_snapshot;
use super::state::StateMachine;

/// A snapshot file, which openraft passes between the store and the network. Its `shutdown` verifies
/// a received file and makes it durable.
#[derive(Debug)]
pub struct SnapshotFile(pub(super) Transfer<StateMachine>);

impl SnapshotFile {
    /// Wraps a published snapshot, to be read from its start.
    pub(super) fn to_send(file: File, files: Arc<SnapshotDir>) -> io::Result<Self> {
        Transfer::to_send(file, files).map(SnapshotFile)
    }

    /// Creates an empty temporary file to receive a snapshot.
    pub(super) fn to_receive(files: Arc<SnapshotDir>, limits: Limits) -> io::Result<Self> {
        let transfer = Transfer::to_receive(Arc::clone(&files), move |mut unfinished| {
            unfinished.file.rewind()?;
            let state = read_snapshot(&mut unfinished.file, &limits).map_err(io::Error::other)?;
            files.publish(&unfinished, state.applied().index)?;
            Ok(state)
        });
        transfer.map(SnapshotFile)
    }
}

impl AsyncRead for SnapshotFile {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncSeek for SnapshotFile {
    fn start_seek(mut self: Pin<&mut Self>, to: SeekFrom) -> io::Result<()> {
        Pin::new(&mut self.0).start_seek(to)
    }

    fn poll_complete(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<u64>> {
        Pin::new(&mut self.0).poll_complete(cx)
    }
}

impl AsyncWrite for SnapshotFile {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
