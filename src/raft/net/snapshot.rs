//! Sends a snapshot as one streaming call: the vote and metadata, the data chunks, and a checksum.
//!
//! The transfer has no overall deadline, but fails if it makes no progress for `idle`.

use std::io::{self, SeekFrom};
use std::pin::pin;
use std::time::Duration;

use aqueduct_rpc::msg::tokio::{BodyReader, BodyWriter, RpcClient};
use aqueduct_rpc::msg::{CallOptions, RpcError};
use bytes::{BufMut, Bytes};
use openraft::StorageError;
use openraft::errors::ErrorSource;
use openraft::type_config::alias::SnapshotOf;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeekExt};
use tokio::time::timeout;

use super::failure::Failure;
use super::peer::was_heard;
use crate::types::{NetTypes, SnapshotData};
use crate::wire::{Header, SNAPSHOT, Trailer};

/// The size of one chunk and one read. Each file read runs on another thread, and this size
/// amortizes that cost.
const CHUNK_BYTES: usize = 1 << 20;
/// How many times the sender checks for progress during one timeout period, while it waits for the
/// response.
const PROGRESS_POLLS: u32 = 16;
/// The fewest delivered bytes that count as progress. The threshold keeps pings, which amount to
/// fewer bytes, from counting.
const PROGRESS_BYTES_MIN: u64 = 1 << 10;
/// The size limit of the response, which is a vote or an error message.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, Debug)]
pub(super) struct SendOptions {
    pub(super) header: Header,
    /// How long the transfer may stall.
    pub(super) idle: Duration,
    /// How long the receiver may take to respond once it has the whole snapshot.
    pub(super) install: Duration,
}

/// An error from sending a snapshot.
#[derive(Debug)]
pub(super) enum SendError<C: NetTypes> {
    /// The local snapshot cannot be read.
    Storage(Box<StorageError<C>>),
    /// The call failed. The `u64`, if any, identifies which connection to the peer it used.
    Call(Failure, Option<u64>),
}

/// Sends a snapshot, and returns the encoded response.
pub(super) async fn send<C: NetTypes>(
    client: &RpcClient,
    sending: SendOptions,
    vote: C::Vote,
    snapshot: SnapshotOf<C, SnapshotData<C>>,
) -> Result<Bytes, SendError<C>> {
    let call = client.call_streaming(SNAPSHOT, &CallOptions::default());
    let (writer, reader) = call.map_err(|error| SendError::Call(Failure::of(error, true), None))?;
    // Each 16 KiB frame that is sent counts as progress, so a 10 s timeout needs only 13 kbit/s.
    let mut writer = writer.with_timeout(sending.idle);
    let signature = snapshot.meta.signature();
    let unreadable = |error: io::Error| {
        let error =
            StorageError::read_snapshot(Some(signature.clone()), ErrorSource::from_error(&error));
        SendError::Storage(Box::new(error))
    };
    let header = encode_preamble(sending.header, &(&vote, &snapshot.meta))
        .map_err(|error| unreadable(io::Error::other(error)))?;
    let mut data = snapshot.snapshot;
    data.seek(SeekFrom::Start(0)).await.map_err(&unreadable)?;
    tracing::debug!(meta = %snapshot.meta, "sending a snapshot");
    let sent = write_body(&mut writer, header.into(), &mut data).await;
    let sent = sent.map_err(&unreadable)?;
    let limit = match &sent {
        Ok(()) => {
            tracing::debug!(meta = %snapshot.meta, "sent a snapshot");
            writer.finish();
            sending.install
        }
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            return Err(SendError::Call(broken(error), None));
        }
        // The receiver has stopped reading, and its response gives the reason.
        Err(_) => sending.idle,
    };
    match await_response(client, reader, limit).await {
        Some(Ok(response)) => Ok(response),
        Some(Err(error)) => Err(SendError::Call(Failure::of(error, true), None)),
        None => {
            let late = RpcError::Deadline {
                maybe_executed: true,
            };
            let heard = was_heard(client, limit);
            Err(SendError::Call(Failure::of(late, heard), None))
        }
    }
}

/// Waits for the response, or returns `None` after `limit` without progress.
///
/// A megabyte or more can still be in flight after the last write, so the timeout restarts whenever
/// more data reaches the peer.
async fn await_response(
    client: &RpcClient,
    reader: BodyReader,
    limit: Duration,
) -> Option<Result<Bytes, RpcError>> {
    let mut response = pin!(reader.read_whole(RESPONSE_BYTES_MAX));
    let (mut before, mut polls) = (delivered_bytes(client), 0);
    while polls < PROGRESS_POLLS {
        if let Ok(response) = timeout(limit / PROGRESS_POLLS, &mut response).await {
            return Some(response);
        }
        polls += 1;
        let now = delivered_bytes(client);
        if now >= before + PROGRESS_BYTES_MIN {
            (before, polls) = (now, 0);
        }
    }
    None
}

/// Returns the total bytes that have reached the peer on this connection.
fn delivered_bytes(client: &RpcClient) -> u64 {
    let evidence = client.health().evidence.unwrap_or_default();
    evidence.read + evidence.unread
}

/// Encodes the request header and the length-prefixed snapshot metadata.
fn encode_preamble(header: Header, meta: &impl serde::Serialize) -> Result<Vec<u8>, String> {
    let meta = postcard::to_stdvec(meta).map_err(|error| error.to_string())?;
    let mut bytes = header.encode().to_vec();
    bytes.put_u32(u32::try_from(meta.len()).map_err(|error| error.to_string())?);
    bytes.extend_from_slice(&meta);
    Ok(bytes)
}

/// Sends the header, data and trailer, reading each chunk while the previous one is sent. The outer
/// error is from reading, and the inner one from sending.
async fn write_body(
    writer: &mut BodyWriter,
    header: Bytes,
    data: &mut (impl AsyncRead + Unpin),
) -> io::Result<io::Result<()>> {
    let mut trailer = Trailer {
        crc32c: 0,
        bytes: 0,
    };
    let mut next = Some(header);
    while let Some(chunk) = next {
        let (read, sent) = tokio::join!(read_chunk(data, &mut trailer), writer.send(chunk));
        next = read?;
        if sent.is_err() {
            return Ok(sent);
        }
    }
    Ok(writer.send(Bytes::copy_from_slice(&trailer.encode())).await)
}

/// Reads the next chunk with a length prefix, and adds it to the trailer's checksum and count.
/// Returns `None` at the end of the data.
async fn read_chunk(
    data: &mut (impl AsyncRead + Unpin),
    trailer: &mut Trailer,
) -> io::Result<Option<Bytes>> {
    let mut chunk = Vec::with_capacity(4 + CHUNK_BYTES);
    chunk.put_u32(0);
    let len = data
        .take(CHUNK_BYTES as u64)
        .read_to_end(&mut chunk)
        .await?;
    (&mut chunk[..4]).put_u32(u32::try_from(len).expect("a chunk length fits in u32"));
    trailer.add(&chunk[4..]);
    Ok((len > 0).then(|| chunk.into()))
}

/// Converts an error from writing the request body.
pub(super) fn broken(error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::TimedOut => Failure::TimedOut { heard: false },
        _ => Failure::Broken(error.to_string()),
    }
}
