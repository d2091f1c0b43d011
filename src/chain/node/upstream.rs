//! The link from the predecessor: receives the state and writes, and sends acknowledgements.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use tokio::io::{AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::frames::{FrameReader, HEARTBEAT, LinkError};
use super::shared::{Job, Shared};
use crate::error::NodeError;
use crate::machine::StateMachine;
use crate::membership::Stamp;
use crate::snapshot::Snapshot;
use crate::wire::{Frame, frame};

/// A link whose first frame named the replica's chain and epoch.
pub(super) struct Link {
    pub(super) stamp: Stamp,
    pub(super) reader: FrameReader,
    pub(super) writer: DuplexStream,
}

/// Serves the newest link.
pub(super) async fn run<S: StateMachine>(
    shared: Arc<Shared<S>>,
    mut links: mpsc::Receiver<Link>,
) -> Result<(), NodeError> {
    let mut next = links.recv().await;
    while let Some(Link {
        stamp,
        reader,
        writer,
    }) = next
    {
        let Err(error) = tokio::select! {
            newer = links.recv() => {
                next = newer;
                continue;
            }
            ended = receive(&shared, stamp, reader) => ended,
            ended = send(&shared, stamp, writer) => ended,
        };
        tracing::debug!(%error, stamp.epoch, "the link from the predecessor ended");
        next = links.recv().await;
    }
    Ok(())
}

async fn receive<S: StateMachine>(
    shared: &Shared<S>,
    stamp: Stamp,
    mut reader: FrameReader,
) -> Result<Infallible, LinkError> {
    let mut snapshot = Vec::new();
    loop {
        match reader.next(|| shared.heard()).await? {
            Frame::Append(append) => {
                busy(shared, shared.until(|core| core.replica.has_room())).await;
                shared.with(|core| core.replica.handle_append(append))?;
            }
            Frame::Chunk(chunk) => {
                shared.lock().replica.needs_snapshot(stamp.epoch, 0)?;
                let max = shared.config.snapshot_bytes_max;
                if (snapshot.len() + chunk.len()) as u64 > max {
                    return Err(refuse(
                        shared,
                        format!("it exceeds the limit of {max} bytes"),
                    ));
                }
                snapshot.extend_from_slice(&chunk);
            }
            Frame::Install => {
                busy(
                    shared,
                    install(shared, stamp, std::mem::take(&mut snapshot)),
                )
                .await?;
            }
            Frame::Heartbeat => {}
            Frame::Open { .. } => return Err("the link was opened twice".into()),
        }
    }
}

async fn install<S: StateMachine>(
    shared: &Shared<S>,
    stamp: Stamp,
    bytes: Vec<u8>,
) -> Result<(), LinkError> {
    let decoding = tokio::task::spawn_blocking(move || (Snapshot::<S>::decode(&bytes), bytes));
    let (snapshot, bytes) = decoding.await?;
    let snapshot = snapshot.map_err(|error| refuse(shared, error))?;
    if snapshot.chain != stamp.chain {
        return Err(refuse(shared, "it is from another chain"));
    }
    let job = |done| Job::Install(stamp, snapshot.state, bytes, done);
    match shared.run_job(job).await {
        true => Ok(()),
        false => Err("the disk has failed".into()),
    }
}

fn refuse<S: StateMachine>(shared: &Shared<S>, why: impl std::fmt::Display) -> LinkError {
    let problem = format!("cannot install the tail's snapshot: {why}");
    shared.set_problem(Some(problem.clone()));
    problem.into()
}

/// Awaits local work, during which the predecessor's frames go unread and it is not suspected.
async fn busy<S: StateMachine, T>(shared: &Shared<S>, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    loop {
        match timeout(HEARTBEAT, &mut work).await {
            Ok(result) => return result,
            Err(_) => shared.heard(),
        }
    }
}

async fn send<S: StateMachine>(
    shared: &Shared<S>,
    stamp: Stamp,
    mut writer: DuplexStream,
) -> Result<Infallible, LinkError> {
    shared.with(|core| core.replica.open_upstream());
    loop {
        match shared.with(|core| core.replica.poll_ack()) {
            Some(ack) if ack.epoch != stamp.epoch => return Err("the epoch has ended".into()),
            Some(ack) => writer.write_all(&frame(&ack)).await?,
            None => shared.wake_upstream.notified().await,
        }
    }
}
