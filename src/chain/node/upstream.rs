//! The link from the predecessor: receives the state and writes, and sends acknowledgements.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use aqueduct_proto::time::Time;
use tokio::io::{AsyncWriteExt, DuplexStream};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::frames::{FrameReader, LinkError};
use super::shared::{Job, Shared};
use crate::error::NodeError;
use crate::machine::StateMachine;
use crate::membership::Stamp;
use crate::replica::{Ack, Plan, Replica};
use crate::wire::{Frame, Upward, frame};

const DISK_FAILED: &str = "the disk has failed";

/// A link whose first frame named the replica's chain and epoch.
pub(super) struct IncomingLink {
    pub(super) stamp: Stamp,
    pub(super) reader: FrameReader,
    pub(super) writer: DuplexStream,
}

/// Serves the newest link.
pub(super) async fn run<S: StateMachine>(
    shared: Arc<Shared<S>>,
    mut links: mpsc::Receiver<IncomingLink>,
) -> Result<(), NodeError> {
    let mut next = links.recv().await;
    while let Some(link) = next {
        let epoch = link.stamp.epoch;
        let Err(error) = tokio::select! {
            newer = links.recv() => {
                next = newer;
                continue;
            }
            ended = serve(&shared, link) => ended,
        };
        tracing::debug!(%error, epoch, "the link from the predecessor ended");
        next = links.recv().await;
    }
    Ok(())
}

async fn serve<S: StateMachine>(
    shared: &Shared<S>,
    mut link: IncomingLink,
) -> Result<Infallible, LinkError> {
    let start = answer_offer(shared, &mut link).await?;
    link.writer.write_all(&frame(&Upward::Start(start))).await?;
    let upstream = Upstream {
        shared,
        stamp: link.stamp,
        heard_at: watch::Sender::new(shared.now()),
    };
    tokio::select! {
        ended = upstream.receive(link.reader) => ended,
        ended = upstream.send(link.writer) => ended,
    }
}

/// Reads the predecessor's offer, and returns the value for `Upward::Start`.
///
/// The offer does not count as a sign of life, because a predecessor that receives none of this
/// replica's responses still sends offers.
async fn answer_offer<S: StateMachine>(
    shared: &Shared<S>,
    link: &mut IncomingLink,
) -> Result<Option<u64>, LinkError> {
    let (stamp, offer) = (link.stamp, link.reader.next(|| ()).await?);
    let plan = shared.lock().replica.plan(stamp.epoch, &offer)?;
    match plan {
        Plan::Continue(index) => return Ok(Some(index)),
        Plan::Leave => return Err(leave(shared, "its writes do not fit its predecessor's")),
        Plan::Join(_) => {}
    }
    let mut joining = pin!(shared.run_job(|done| Job::Join(stamp, offer, done)));
    loop {
        match timeout(shared.heartbeat(), &mut joining).await {
            Ok(start) => return Ok(start.ok_or(DISK_FAILED)?),
            Err(_) => link.writer.write_all(&frame(&Upward::Heartbeat)).await?,
        }
        shared.heard();
    }
}

fn leave<S: StateMachine>(shared: &Shared<S>, why: impl ToString) -> LinkError {
    shared.lock().must_leave = Some(why.to_string());
    why.to_string().into()
}

/// Returns the next message to the predecessor, together with the `Ack` that it contains.
fn poll_upward<S: StateMachine>(replica: &mut Replica<S>) -> Option<(Ack, Upward)> {
    let ack = replica.poll_ack().map(|it| (it, Upward::Ack(it)));
    ack.or_else(|| {
        replica
            .poll_commit_report()
            .map(|it| (it, Upward::Recorded(it)))
    })
}

struct Upstream<'a, S: StateMachine> {
    shared: &'a Shared<S>,
    stamp: Stamp,
    heard_at: watch::Sender<Time>,
}

impl<S: StateMachine> Upstream<'_, S> {
    async fn receive(&self, mut reader: FrameReader) -> Result<Infallible, LinkError> {
        let (shared, stamp, mut received) = (self.shared, self.stamp, 0);
        let refuse = |why| leave(shared, format!("cannot install the tail's snapshot: {why}"));
        loop {
            match reader.next(|| self.heard()).await? {
                Frame::Append(append) => {
                    let room = shared.until(|core| core.replica.has_room());
                    self.busy(room).await;
                    shared.with(|core| core.replica.handle_append(append))?;
                }
                Frame::Chunk(bytes) => {
                    shared.lock().replica.needs_snapshot(stamp.epoch, 0)?;
                    let (is_first, max) = (received == 0, shared.config.snapshot_bytes_max);
                    received += bytes.len() as u64;
                    if received > max {
                        let _ = self.busy(shared.jobs.send(Job::Discard)).await;
                        return Err(refuse(format!("it exceeds the limit of {max} bytes")));
                    }
                    let queued = shared.jobs.send(Job::Chunk { bytes, is_first });
                    self.busy(queued).await.map_err(|_| DISK_FAILED)?;
                }
                Frame::Install => {
                    received = 0;
                    let installed = self.busy(shared.run_job(|done| Job::Install(stamp, done)));
                    installed.await.ok_or(DISK_FAILED)?.map_err(refuse)?;
                }
                Frame::Heartbeat => {}
                Frame::Open { .. } => return Err("the link was opened twice".into()),
            }
        }
    }

    /// Awaits local work. The predecessor's frames go unread meanwhile, so the wait must not count
    /// as silence from the predecessor.
    async fn busy<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            match timeout(self.shared.heartbeat(), &mut work).await {
                Ok(result) => return result,
                Err(_) => self.heard(),
            }
        }
    }

    fn heard(&self) {
        self.heard_at.send_replace(self.shared.now());
        self.shared.heard();
    }

    async fn send(&self, mut writer: DuplexStream) -> Result<Infallible, LinkError> {
        let shared = self.shared;
        shared.with(|core| core.replica.open_upstream());
        loop {
            let message = match shared.with(|core| poll_upward(&mut core.replica)) {
                Some((ack, _)) if ack.epoch != self.stamp.epoch => {
                    return Err("the epoch has ended".into());
                }
                Some((_, message)) => frame(&message),
                None => {
                    let woken = timeout(shared.heartbeat(), shared.wake_upstream.notified()).await;
                    // Stop sending heartbeats when nothing arrives, so that the predecessor notices
                    // that its frames are lost.
                    let hears = shared.now() - *self.heard_at.borrow() < shared.config.lease / 2;
                    if woken.is_ok() || !hears {
                        continue;
                    }
                    frame(&Upward::Heartbeat)
                }
            };
            writer.write_all(&message).await?;
        }
    }
}
