//! Sends a snapshot as one streaming call: the vote and metadata, the data chunks, and a checksum.
//!
//! The transfer has no overall deadline, but fails if it makes no progress for `idle`.

use std::io::{self, SeekFrom};
use std::pin::pin;
use std::time::Duration;

use aqueduct_rpc::msg::tokio::{BodyReader, BodyWriter, RpcClient};
use aqueduct_rpc::msg::{CallOptions, RpcError};
use bytes::{BufMut, Bytes};
use openraft::{NodeId, RaftTypeConfig, Snapshot, StorageError, StorageIOError, Vote};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeek, AsyncSeekExt};
use tokio::time::timeout;

use super::peer::was_heard;
use super::verdict::Failure;
use crate::wire::{End, Head, SNAPSHOT};

/// The size of one chunk and one read. Each file read runs on another thread, and this size
/// amortizes that cost.
const PIECE_BYTES: usize = 1 << 20;
/// How many times progress is polled within the timeout for the response.
const LOOKS: u32 = 16;
/// The fewest bytes that count as progress. Pings are delivered too, but amount to less than this.
const LEAST_BYTES: u64 = 1 << 10;
/// The size limit of the response, which is a vote or an error message.
const ANSWER_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, Debug)]
pub(super) struct Sending {
    pub(super) head: Head,
    /// How long the transfer may stall.
    pub(super) idle: Duration,
    /// How long the receiver may take to respond once it has the whole snapshot.
    pub(super) install: Duration,
}

/// An error from sending a snapshot.
#[derive(Debug)]
pub(super) enum Stopped<N: NodeId> {
    /// The local snapshot cannot be read.
    Storage(Box<StorageError<N>>),
    /// The call failed, on the connection with this number.
    Call(Failure, Option<u64>),
}

/// Sends a snapshot, and returns the encoded response.
pub(super) async fn send<C: RaftTypeConfig>(
    client: &RpcClient,
    sending: Sending,
    vote: Vote<C::NodeId>,
    snapshot: Snapshot<C>,
) -> Result<Bytes, Stopped<C::NodeId>>
where
    C::SnapshotData: AsyncRead + AsyncSeek + Unpin,
{
    let call = client.call_streaming(SNAPSHOT, &CallOptions::default());
    let (writer, reader) = call.map_err(|error| Stopped::Call(Failure::of(error, true), None))?;
    // Each 16 KiB frame that is sent counts as progress, so a 10 s timeout needs only 13 kbit/s.
    let mut writer = writer.with_patience(sending.idle);
    let signature = snapshot.meta.signature();
    let unreadable = |error: io::Error| {
        let error = StorageIOError::read_snapshot(Some(signature.clone()), &error);
        Stopped::Storage(Box::new(error.into()))
    };
    let head = begin(sending.head, &(&vote, &snapshot.meta))
        .map_err(|error| unreadable(io::Error::other(error)))?;
    let mut data = snapshot.snapshot;
    data.seek(SeekFrom::Start(0)).await.map_err(&unreadable)?;
    tracing::debug!(id = snapshot.meta.snapshot_id, "sending a snapshot");
    let sent = put(&mut writer, head.into(), &mut data).await;
    let sent = sent.map_err(&unreadable)?;
    let patience = match &sent {
        Ok(()) => {
            tracing::debug!(id = snapshot.meta.snapshot_id, "sent a snapshot");
            writer.finish();
            sending.install
        }
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            return Err(Stopped::Call(broken(error), None));
        }
        // The receiver has stopped reading, and its response gives the reason.
        Err(_) => sending.idle,
    };
    match answer(client, reader, patience).await {
        Some(Ok(answer)) => Ok(answer),
        Some(Err(error)) => Err(Stopped::Call(Failure::of(error, true), None)),
        None => {
            let late = RpcError::Deadline {
                maybe_executed: true,
            };
            let heard = was_heard(client, patience);
            Err(Stopped::Call(Failure::of(late, heard), None))
        }
    }
}

/// Waits for the response, or returns `None` after `patience` without progress.
///
/// A megabyte or more can still be in flight after the last write, so the timeout restarts whenever
/// more data reaches the peer.
async fn answer(
    client: &RpcClient,
    reader: BodyReader,
    patience: Duration,
) -> Option<Result<Bytes, RpcError>> {
    let mut answer = pin!(reader.read_whole(ANSWER_BYTES_MAX));
    let (mut before, mut looks) = (arrived(client), 0);
    while looks < LOOKS {
        if let Ok(answer) = timeout(patience / LOOKS, &mut answer).await {
            return Some(answer);
        }
        looks += 1;
        let now = arrived(client);
        if now >= before + LEAST_BYTES {
            (before, looks) = (now, 0);
        }
    }
    None
}

/// Returns the total bytes that have reached the peer on this connection.
fn arrived(client: &RpcClient) -> u64 {
    let evidence = client.health().evidence.unwrap_or_default();
    evidence.read + evidence.unread
}

/// Encodes the request header and the length-prefixed snapshot metadata.
fn begin(head: Head, meta: &impl serde::Serialize) -> Result<Vec<u8>, String> {
    let meta = postcard::to_stdvec(meta).map_err(|error| error.to_string())?;
    let mut bytes = head.encode().to_vec();
    bytes.put_u32(u32::try_from(meta.len()).map_err(|error| error.to_string())?);
    bytes.extend_from_slice(&meta);
    Ok(bytes)
}

/// Sends the header, data and trailer, reading each chunk while the previous one is sent. The outer
/// error is from reading, and the inner one from sending.
async fn put(
    writer: &mut BodyWriter,
    head: Bytes,
    data: &mut (impl AsyncRead + Unpin),
) -> io::Result<io::Result<()>> {
    let mut end = End {
        crc32c: 0,
        bytes: 0,
    };
    let mut next = Some(head);
    while let Some(piece) = next {
        let (read, sent) = tokio::join!(read_piece(data, &mut end), writer.send(piece));
        next = read?;
        if sent.is_err() {
            return Ok(sent);
        }
    }
    Ok(writer.send(Bytes::copy_from_slice(&end.encode())).await)
}

/// Reads the next chunk with a length prefix, and adds it to the trailer's checksum and count.
/// Returns `None` at the end of the data.
async fn read_piece(
    data: &mut (impl AsyncRead + Unpin),
    end: &mut End,
) -> io::Result<Option<Bytes>> {
    let mut piece = Vec::with_capacity(4 + PIECE_BYTES);
    piece.put_u32(0);
    let len = data
        .take(PIECE_BYTES as u64)
        .read_to_end(&mut piece)
        .await?;
    (&mut piece[..4]).put_u32(u32::try_from(len).expect("a piece is short"));
    end.add(&piece[4..]);
    Ok((len > 0).then(|| piece.into()))
}

/// Converts an error from writing the request body.
pub(super) fn broken(error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::TimedOut => Failure::Late { heard: false },
        _ => Failure::Broken(error.to_string()),
    }
}
