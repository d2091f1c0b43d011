//! [`Transfer`], a snapshot that is being sent to or received from another node.
//!
//! openraft stops if it cannot install a snapshot. A received file must therefore be verified and
//! durable before openraft learns of it. Closing the file (`shutdown`) does both, and
//! [`RaftService`](crate::RaftService) closes the file before passing it to openraft. A node that
//! crashes during the installation restarts from the snapshot. A node that receives a corrupt snapshot
//! loses nothing.

use std::fmt;
use std::fs::File;
use std::io::{self, IoSlice, Read, Seek, SeekFrom};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::task::JoinHandle;

use super::files::{SnapshotDir, TempFile};

/// The size in bytes of the checksum that ends a snapshot.
const CRC_BYTES: u64 = 4;

/// Decodes a received file and publishes it. It may block.
type Close<T> = Box<dyn FnOnce(TempFile) -> io::Result<T> + Send + Sync>;

/// A snapshot file, which openraft passes between the state machine and the network. `T` is
/// the state that it contains.
pub struct Transfer<T> {
    file: tokio::fs::File,
    files: Arc<SnapshotDir>,
    stage: Stage<T>,
}

enum Stage<T> {
    /// The file is being read for sending.
    Sending(Checksum),
    /// The file is being received. Holds `None` after the file has been rejected.
    Receiving(Option<(TempFile, Close<T>)>),
    /// The received file is being verified and published.
    Verifying(JoinHandle<io::Result<T>>),
    /// The file is durably stored as the node's current snapshot, and contains this state.
    Published(Box<T>),
}

impl<T: Send + 'static> Transfer<T> {
    /// Wraps a published snapshot, to be read from its start.
    pub fn to_send(mut file: File, files: Arc<SnapshotDir>) -> io::Result<Self> {
        file.rewind()?;
        let sum = Checksum::new(file.metadata()?.len());
        Ok(Transfer {
            file: tokio::fs::File::from_std(file),
            files,
            stage: Stage::Sending(sum),
        })
    }

    /// Creates an empty temporary file to receive a snapshot. `close` must decode the complete file
    /// and publish it, and may block.
    pub fn to_receive(
        files: Arc<SnapshotDir>,
        close: impl FnOnce(TempFile) -> io::Result<T> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let unfinished = files.begin()?;
        let file = tokio::fs::File::from_std(files.duplicate(&unfinished)?);
        Ok(Transfer {
            file,
            files,
            stage: Stage::Receiving(Some((unfinished, Box::new(close)))),
        })
    }

    /// Returns whether this file was created for receiving rather than for sending.
    pub fn is_incoming(&self) -> bool {
        !matches!(self.stage, Stage::Sending(_))
    }

    /// Closes the file if necessary, and returns the state that it contains.
    ///
    /// # Cancel safety
    /// The file may still be published.
    pub async fn into_state(mut self) -> io::Result<T> {
        self.shutdown().await?;
        match self.stage {
            Stage::Published(state) => Ok(*state),
            _ => Err(io::Error::other("nothing was written to this snapshot")),
        }
    }
}

impl<T: Send + 'static> AsyncRead for Transfer<T> {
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

impl<T: Send + 'static> AsyncSeek for Transfer<T> {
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

impl<T: Send + 'static> AsyncWrite for Transfer<T> {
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
                    let Some((unfinished, close)) = unfinished.take() else {
                        return Poll::Ready(Err(io::Error::other("the snapshot was refused")));
                    };
                    let close = move || close(unfinished);
                    Stage::Verifying(tokio::task::spawn_blocking(close))
                }
                Stage::Verifying(closing) => {
                    let closed = ready!(Pin::new(closing).poll(cx)).map_err(io::Error::other);
                    match closed.flatten() {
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

impl<T: Send + 'static> fmt::Debug for Transfer<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transfer")
            .field("file", &self.file)
            .finish_non_exhaustive()
    }
}

/// Returns whether a snapshot file's checksum matches.
pub fn is_intact(file: &mut File) -> io::Result<bool> {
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
