//! Receives a snapshot. It is written as it arrives, and installed only if complete and intact.

use std::io::{self, IoSlice};
use std::time::Duration;

use aqueduct_proto::time::Time;
use aqueduct_rpc::internal::TaskClock;
use aqueduct_rpc::msg::tokio::BodyReader;
use aqueduct_rpc::msg::{Codec, Hello, Postcard};
use bytes::{Buf, Bytes};
use openraft::Snapshot;
use openraft::raft::SnapshotResponse;
use openraft::type_config::alias::SnapshotMetaOf;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, BufWriter};

use super::{RaftService, fatal};
use crate::monitor::read_state;
use crate::types::{NetTypes, ReceiveSnapshot};
use crate::wire::{Fault, FaultKind, HEADER_BYTES, META_BYTES_MAX, TRAILER_BYTES, Trailer};

/// The most bytes that are buffered for one write, whatever length a chunk declares. Each file
/// write runs on another thread, and this size amortizes that cost.
const WRITE_BYTES_MAX: usize = 1 << 20;
/// The most frames in one write. It is twice the number of full frames that fit in
/// `WRITE_BYTES_MAX`. The count is limited because even a short frame keeps its receive buffer
/// allocated.
const FRAMES_MAX: usize = 128;
/// The size of the buffer that coalesces frames if they are short, or if the destination does not
/// support vectored writes.
const BUFFER_BYTES: usize = 256 << 10;
/// The receive window is set to the most bytes that were written during one period of this length.
/// Such a window fills any path whose RTT is shorter than the period. It is also small enough that,
/// with a slow path or disk, the sender does not mistake the queued data for a stall.
const WINDOW_TIME: Duration = Duration::from_secs(1);

/// Measures the bytes written per [`WINDOW_TIME`].
struct WriteRate {
    clock: TaskClock,
    before: u64,
}

impl WriteRate {
    /// Starts a measurement. `written` is the total number of bytes written so far.
    fn new(written: u64) -> Self {
        WriteRate {
            clock: TaskClock::start(),
            before: written,
        }
    }

    /// Returns the bytes written in the current measurement, given the total so far. If the
    /// measurement has lasted longer than [`WINDOW_TIME`], scales the result down to that period
    /// and starts a new measurement.
    fn recent_bytes(&mut self, written: u64) -> u64 {
        let (bytes, took) = (written - self.before, self.clock.now() - Time::ZERO);
        if took <= WINDOW_TIME {
            return bytes;
        }
        *self = WriteRate::new(written);
        let part = u128::from(bytes) * WINDOW_TIME.as_nanos() / took.as_nanos();
        u64::try_from(part).unwrap_or(bytes)
    }
}

fn broken(what: impl ToString) -> Fault {
    Fault::new(FaultKind::SnapshotBroken, what)
}

impl<C: NetTypes> RaftService<C> {
    /// Receives and installs a snapshot. On failure, the partial snapshot is dropped.
    pub(super) async fn receive(
        &self,
        peer: &Hello,
        mut body: BodyReader,
    ) -> Result<SnapshotResponse<C>, Fault> {
        let mut header = Bytes::from(read_exact(&mut body, HEADER_BYTES).await?);
        let group = self.group(&mut header)?;
        group.check_admitted(peer)?;
        let raft = &group.raft;
        let len = body.read_u32().await.map_err(broken)?;
        let len = usize::try_from(len).map_err(broken)?;
        if len > META_BYTES_MAX {
            return Err(Fault::new(
                FaultKind::Malformed,
                "snapshot metadata exceeds 1 MiB",
            ));
        }
        let meta = read_exact(&mut body, len).await?;
        let (vote, meta) = Postcard
            .decode::<(C::Vote, SnapshotMetaOf<C>)>(&meta)
            .map_err(|error| Fault::new(FaultKind::Malformed, error))?;
        self.check_vote(peer, &vote)?;
        let ours = read_state(raft, |state| state.vote_ref().clone());
        let ours = ours
            .await
            .map_err(|error| Fault::new(FaultKind::Fatal, error))?;
        if ours > vote {
            // The sender is a deposed leader. Respond now, so that it does not send the rest.
            return Ok(SnapshotResponse::new(ours));
        }
        let ids = [meta.last_log_id.clone()];
        group.check_history(peer, &vote, &ids).await?;
        let unstored = |error| group.follower.on_unstored(error);
        let begun = raft.with_state_machine(|it| Box::pin(it.begin_receiving_snapshot()));
        let mut snapshot = begun.await.map_err(fatal)?.map_err(unstored)?;
        tracing::debug!(%meta, "receiving a snapshot");
        copy(&mut body, &mut snapshot, unstored).await?;
        tracing::debug!(%meta, "received a snapshot");
        snapshot.shutdown().await.map_err(unstored)?;
        group.follower.on_progress();
        group.update_elections();
        let installed = raft.install_full_snapshot(vote, Snapshot { meta, snapshot });
        installed
            .await
            .map_err(|error| Fault::new(FaultKind::Fatal, error))
    }
}

async fn read_exact(body: &mut BodyReader, len: usize) -> Result<Vec<u8>, Fault> {
    let mut bytes = vec![0; len];
    body.read_exact(&mut bytes).await.map_err(broken)?;
    Ok(bytes)
}

/// Writes the snapshot data as it arrives, and verifies it against the trailer.
async fn copy(
    body: &mut BodyReader,
    to: &mut (impl AsyncWrite + Unpin),
    unstored: impl Fn(io::Error) -> Fault,
) -> Result<(), Fault> {
    let mut count = Trailer {
        crc32c: 0,
        bytes: 0,
    };
    let mut to = BufWriter::with_capacity(BUFFER_BYTES, to);
    let mut rate = WriteRate::new(0);
    loop {
        let len = body.read_u32().await.map_err(broken)?;
        if len == 0 {
            break;
        }
        let mut left = usize::try_from(len).map_err(broken)?;
        while left > 0 {
            let frames = read_frames(body, left.min(WRITE_BYTES_MAX)).await?;
            for frame in &frames {
                count.add(frame);
                left -= frame.len();
            }
            write_all(&mut to, &frames).await.map_err(&unstored)?;
            body.widen(rate.recent_bytes(count.bytes));
        }
    }
    to.flush().await.map_err(&unstored)?;
    let end = read_exact(body, TRAILER_BYTES - 4).await?;
    let mut end = &end[..];
    let trailer = Trailer {
        crc32c: end.get_u32(),
        bytes: end.get_u64(),
    };
    if trailer != count {
        return Err(broken(format!(
            "the snapshot trailer is {trailer:?}, but the data gives {count:?}"
        )));
    }
    match body.next_chunk().await {
        Ok(None) => Ok(()),
        Ok(Some(_)) => Err(broken("trailing data after the snapshot")),
        Err(error) => Err(broken(error)),
    }
}

/// Reads up to `len` bytes as frames, without copying them.
async fn read_frames(body: &mut BodyReader, mut len: usize) -> Result<Vec<Bytes>, Fault> {
    let mut frames = Vec::new();
    while len > 0 && frames.len() < FRAMES_MAX {
        let frame = body.next_upto(len).await.map_err(broken)?;
        let frame = frame.ok_or_else(|| broken("the snapshot is truncated"))?;
        len -= frame.len();
        frames.push(frame);
    }
    Ok(frames)
}

async fn write_all(to: &mut (impl AsyncWrite + Unpin), frames: &[Bytes]) -> io::Result<()> {
    let mut slices: Vec<_> = frames.iter().map(|frame| IoSlice::new(frame)).collect();
    let mut left = &mut slices[..];
    while !left.is_empty() {
        match to.write_vectored(left).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            len => IoSlice::advance_slices(&mut left, len),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn receive_window_equals_bytes_written_in_one_second() {
        for (millis_for_each, wanted) in [(50, 20_000), (600, 1_666), (120_000, 8)] {
            let (mut rate, mut widest) = (WriteRate::new(0), 0);
            for written in 1..100 {
                tokio::time::advance(Duration::from_millis(millis_for_each)).await;
                widest = rate.recent_bytes(1_000 * written).max(widest);
            }
            assert_eq!(widest, wanted);
        }
    }
}
