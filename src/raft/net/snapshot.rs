//! A whole snapshot as one streamed call: vote and meta, the data piece by piece, a checksum, and one answer.
//!
//! Its time is that of its progress: it may take hours, but never stands still for longer than `idle`.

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

/// Bytes of one piece, and of one read: a file has another thread do each, which costs little beside so much.
const PIECE_BYTES: usize = 1 << 20;
/// How often it is looked whether more of it has arrived, within the time for its installation.
const LOOKS: u32 = 16;
/// What counts as more of it: pings arrive, too, and come to less in that time.
const LEAST_BYTES: u64 = 1 << 10;
/// Bytes of the answer: a vote, or a fault's text.
const ANSWER_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, Debug)]
pub(super) struct Sending {
    pub(super) head: Head,
    /// How long it may stand still.
    pub(super) idle: Duration,
    /// How long the receiver may take once he has all of it.
    pub(super) install: Duration,
}

/// Why a snapshot did not get there.
#[derive(Debug)]
pub(super) enum Stopped<N: NodeId> {
    /// It cannot be read here.
    Storage(Box<StorageError<N>>),
    /// The call failed, on this connection.
    Call(Failure, Option<u64>),
}

/// Sends a snapshot, and returns the answer.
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
    // There is room again with each frame of 16 KiB that leaves: 13 kbit/s are enough, with 10 s.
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
        // Who wants no more of it has said why.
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

/// Waits for the answer; `None` if none comes within `patience` after the last of the snapshot did. What is under way when the last piece
/// is handed over, a megabyte and more, takes a slow path longer than that.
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

/// Bytes of all that was said on this connection that have reached the peer.
fn arrived(client: &RpcClient) -> u64 {
    let evidence = client.health().evidence.unwrap_or_default();
    evidence.read + evidence.unread
}

/// Head, and the length of what describes the snapshot, and that.
fn begin(head: Head, meta: &impl serde::Serialize) -> Result<Vec<u8>, String> {
    let meta = postcard::to_stdvec(meta).map_err(|error| error.to_string())?;
    let mut bytes = head.encode().to_vec();
    bytes.put_u32(u32::try_from(meta.len()).map_err(|error| error.to_string())?);
    bytes.extend_from_slice(&meta);
    Ok(bytes)
}

/// Hands all of it over, each piece while the next one is read. The outer error is the data's, the inner one the call's.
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

/// The next piece behind its length, counted; `None` after the last.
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

/// A stream that ended before it should.
pub(super) fn broken(error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::TimedOut => Failure::Late { heard: false },
        _ => Failure::Broken(error.to_string()),
    }
}
