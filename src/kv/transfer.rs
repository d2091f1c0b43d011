//! [`SnapshotFile`], a snapshot that is being sent to or received from another node.
//!
//! openraft purges the log as soon as it learns of a snapshot, and installs the snapshot later. A
//! received file must therefore be verified and durable before openraft learns of it. Closing the
//! file (`shutdown`) does both, and [`RaftService`](aqueduct_raft::RaftService) closes the file
//! before passing it to openraft. A node that crashes between the purge and the installation
//! restarts from the snapshot. A node that receives a corrupt snapshot loses nothing.

use std::fmt;
use std::fs::File;
use std::io::{self, IoSlice, Read, Seek, SeekFrom};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::task::JoinHandle;

use super::disk::StoreError;
use super::files::{SnapshotDir, TempFile};
use super::limits::Limits;
use super::snapshot::{CRC_BYTES, read_snapshot};
use super::state::StateMachine;

/// A snapshot file, which openraft passes between the store and the network.
pub struct SnapshotFile {
    file: tokio::fs::File,
    files: Arc<SnapshotDir>,
    limits: Limits,
    stage: Stage,
}

enum Stage {
    /// The file is being read for sending.
    Sending(Checksum),
    /// The file is being received. Holds `None` after the file has been rejected.
    Receiving(Option<TempFile>),
    /// The received file is being verified and published.
    Verifying(JoinHandle<Result<StateMachine, StoreError>>),
    /// The file is durably stored as the node's current snapshot, and contains this state.
    Published(Box<StateMachine>),
}

impl SnapshotFile {
    /// Wraps a published snapshot, to be read from its start.
    pub(super) fn to_send(
        mut file: File,
        files: Arc<SnapshotDir>,
        limits: Limits,
    ) -> io::Result<Self> {
        file.rewind()?;
        let sum = Checksum::new(file.metadata()?.len());
        Ok(SnapshotFile {
            file: tokio::fs::File::from_std(file),
            files,
            limits,
            stage: Stage::Sending(sum),
        })
    }

    /// Creates an empty temporary file to receive a snapshot.
    pub(super) fn to_receive(files: Arc<SnapshotDir>, limits: Limits) -> io::Result<Self> {
        let unfinished = files.begin()?;
        let file = tokio::fs::File::from_std(unfinished.file.try_clone()?);
        Ok(SnapshotFile {
            file,
            files,
            limits,
            stage: Stage::Receiving(Some(unfinished)),
        })
    }

    /// Returns whether this file was created for receiving rather than for sending.
    pub(super) fn is_incoming(&self) -> bool {
        !matches!(self.stage, Stage::Sending(_))
    }

    /// Closes the file if necessary, and returns the state that it contains.
    pub(super) async fn into_state(mut self) -> io::Result<StateMachine> {
        self.shutdown().await?;
        match self.stage {
            Stage::Published(state) => Ok(*state),
            _ => Err(io::Error::other("nothing was written to this snapshot")),
        }
    }
}

/// Loads and verifies a received snapshot, and then publishes it.
fn close(
    mut unfinished: TempFile,
    files: &SnapshotDir,
    limits: &Limits,
) -> Result<StateMachine, StoreError> {
    unfinished.file.rewind()?;
    let state = read_snapshot(&mut unfinished.file, limits)?;
    files.publish(&unfinished, state.applied().index)?;
    Ok(state)
}

impl AsyncRead for SnapshotFile {
    /// Reads the file while verifying its checksum. Corruption or a read error marks the snapshot
    /// for rebuilding, and the receiver's own check rejects this transfer.
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if buffer.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        let begin = buffer.filled().len();
        let read = ready!(Pin::new(&mut this.file).poll_read(cx, buffer));
        if let Stage::Sending(sum) = &mut this.stage {
            let is_valid = read.is_ok() && sum.add(&buffer.filled()[begin..]);
            if !is_valid {
                tracing::warn!("the snapshot is damaged: another one will be built");
                this.files.mark_corrupt();
            }
            return Poll::Ready(Ok(()));
        }
        Poll::Ready(read)
    }
}

impl AsyncSeek for SnapshotFile {
    fn start_seek(mut self: Pin<&mut Self>, to: SeekFrom) -> io::Result<()> {
        if let Stage::Sending(sum) = &mut self.stage {
            sum.on_seek(to);
        }
        Pin::new(&mut self.file).start_seek(to)
    }

    fn poll_complete(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<u64>> {
        Pin::new(&mut self.file).poll_complete(cx)
    }
}

impl AsyncWrite for SnapshotFile {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.file).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.file).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.file.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.file).poll_flush(cx)
    }

    /// Verifies the received file and publishes it durably. After an error, the previous snapshot
    /// remains current.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        loop {
            this.stage = match &mut this.stage {
                Stage::Sending(_) | Stage::Published(_) => return Poll::Ready(Ok(())),
                Stage::Receiving(unfinished) => {
                    ready!(Pin::new(&mut this.file).poll_flush(cx))?;
                    let Some(unfinished) = unfinished.take() else {
                        return Poll::Ready(Err(io::Error::other("the snapshot was refused")));
                    };
                    let (files, limits) = (Arc::clone(&this.files), this.limits);
                    let close = move || close(unfinished, &files, &limits);
                    Stage::Verifying(tokio::task::spawn_blocking(close))
                }
                Stage::Verifying(closing) => {
                    let closed = ready!(Pin::new(closing).poll(cx)).map_err(io::Error::other);
                    match closed.and_then(|closed| closed.map_err(io::Error::other)) {
                        Ok(state) => Stage::Published(Box::new(state)),
                        Err(error) => {
                            this.stage = Stage::Receiving(None);
                            return Poll::Ready(Err(error));
                        }
                    }
                }
            };
        }
    }
}

impl fmt::Debug for SnapshotFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotFile")
            .field("file", &self.file)
            .finish_non_exhaustive()
    }
}

/// Returns whether a snapshot file's checksum matches.
pub(super) fn is_intact(file: &mut File) -> io::Result<bool> {
    let mut sum = Checksum::new(file.metadata()?.len());
    let mut buffer = vec![0; 1 << 20];
    file.rewind()?;
    loop {
        let len = file.read(&mut buffer)?;
        let is_valid = sum.add(&buffer[..len]);
        if len == 0 || !is_valid {
            file.rewind()?;
            return Ok(is_valid);
        }
    }
}

/// Verifies a snapshot's checksum while the file is read sequentially.
struct Checksum {
    /// The file's length in bytes.
    len: u64,
    /// The bytes that remain before the trailing checksum. It is `None` after a seek to any
    /// position but the start, because the checksum can then not be verified.
    left: Option<u64>,
    crc: u32,
    stored: Vec<u8>,
}

impl Checksum {
    fn new(len: u64) -> Self {
        Checksum {
            len,
            left: Some(len.saturating_sub(CRC_BYTES)),
            crc: 0,
            stored: Vec::new(),
        }
    }

    fn on_seek(&mut self, to: SeekFrom) {
        *self = Checksum::new(self.len);
        if to != SeekFrom::Start(0) {
            self.left = None;
        }
    }

    /// Processes the next bytes; an empty slice means EOF. Returns false if the file is corrupt.
    fn add(&mut self, bytes: &[u8]) -> bool {
        let Some(left) = self.left else {
            return true;
        };
        let before = usize::try_from(left).unwrap_or(usize::MAX);
        let (before, stored) = bytes.split_at(before.min(bytes.len()));
        self.crc = crc32c::crc32c_append(self.crc, before);
        self.stored.extend_from_slice(stored);
        self.left = Some(left - u64::try_from(before.len()).unwrap_or(left));
        match self.stored.len() {
            0..4 => !bytes.is_empty(),
            _ => self.stored == self.crc.to_be_bytes(),
        }
    }
}
