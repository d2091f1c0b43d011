//! The link to the successor: sends the state and writes, and receives acknowledgements.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_rpc::msg::tokio::BodyWriter;
use aqueduct_rpc::msg::{CallOptions, Class};
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::audit::would_overwrite_its_state;
use super::frames::{FrameReader, LinkError};
use super::shared::Shared;
use crate::error::NodeError;
use crate::machine::{State, StateMachine};
use crate::membership::{Chain, Member};
use crate::replica::{BATCH_BYTES, Replica};
use crate::snapshot::{Snapshot, fingerprint};
use crate::store::is_store;
use crate::wire::{Frame, LINK, Upward, frame};

const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(300);

/// Keeps a link open to the successor of each epoch.
pub(super) async fn run<S: StateMachine>(shared: Arc<Shared<S>>) -> Result<(), NodeError> {
    let mut memberships = shared.membership.subscribe();
    loop {
        let membership = memberships.borrow_and_update().clone();
        let linking = async {
            let (chain, lease) = membership?;
            let successor = chain.successor(lease)?;
            let downstream = Downstream {
                shared: &shared,
                chain: &chain,
                successor,
            };
            let mut pause = RETRY_MIN;
            loop {
                let Err(error) = downstream.link().await;
                tracing::debug!(%error, successor.id, chain.epoch, "the link to the successor ended");
                sleep(pause).await;
                pause = (pause * 2).min(RETRY_MAX).min(shared.config.lease / 2);
            }
        };
        tokio::select! {
            biased;
            _ = memberships.changed() => {}
            Some::<Infallible>(never) = linking => match never {},
        }
    }
}

struct Downstream<'a, S: StateMachine> {
    shared: &'a Shared<S>,
    chain: &'a Chain,
    successor: &'a Member,
}

impl<S: StateMachine> Downstream<'_, S> {
    async fn link(&self) -> Result<Infallible, LinkError> {
        let (mut writer, mut reader) = self.open().await?;
        let offer = self.with(|replica| replica.offer())?;
        // If the successor has already refused the call, its response says why.
        let _ = writer.send(frame(&offer)).await;
        let start = loop {
            let message = self.next(&mut reader).await;
            match message? {
                Upward::Start(start) => break start,
                Upward::Heartbeat => {}
                Upward::Ack(_) | Upward::Recorded(_) => {
                    return Err("the offer was not answered".into());
                }
            }
        };
        if start.is_none() && !is_store::<S>() {
            self.check_joiner().await?;
        }
        let state = self.with(|replica| match start {
            Some(index) => replica.open_downstream_after(index),
            None => replica.open_downstream(),
        })?;
        let receiving = async {
            loop {
                let message = self.next(&mut reader).await?;
                self.shared.with(|core| match message {
                    Upward::Ack(ack) => core.replica.handle_ack(ack),
                    Upward::Recorded(report) => core.replica.handle_commit_report(report),
                    Upward::Heartbeat | Upward::Start(_) => Ok(()),
                })?;
            }
        };
        tokio::select! {
            ended = self.send(state, writer) => ended,
            ended = receiving => ended,
        }
    }

    /// Fails if a copy of the state would replace the joiner's own, which may be the right one.
    async fn check_joiner(&self) -> Result<(), LinkError> {
        let (shared, id) = (self.shared, self.successor.id);
        let asking = would_overwrite_its_state(shared, self.chain.epoch, self.successor);
        if timeout(shared.config.lease, asking).await?? {
            tracing::warn!("replica {id} gets no copy over its differing state; upgrade it");
            sleep(shared.config.lease).await;
            return Err("the joiner's state differs".into());
        }
        Ok(())
    }

    async fn open(&self) -> Result<(BodyWriter, FrameReader), LinkError> {
        let peers = &self.shared.peers;
        let client = peers.connect(self.successor, Class::BULK).await?;
        let (mut writer, reader) = client.call_streaming(LINK, &CallOptions::default())?;
        let open = Frame::Open {
            chain: self.chain.id,
            epoch: self.chain.epoch,
        };
        let _ = writer.send(frame(&open)).await;
        Ok((writer, FrameReader::new(reader)))
    }

    /// Returns the successor's next message, or fails if nothing arrives for one lease. That closes
    /// the link, so the successor stops hearing from this replica too.
    async fn next(&self, reader: &mut FrameReader) -> Result<Upward, LinkError> {
        let heard = || self.shared.lock().watchdog.on_successor(self.shared.now());
        timeout(self.shared.config.lease, reader.next(heard)).await?
    }

    /// Changes the replica. Fails if it has left this link's epoch, because the messages of a later
    /// epoch belong on a new link.
    fn with<T>(&self, change: impl FnOnce(&mut Replica<S>) -> T) -> Result<T, &'static str> {
        let result = self.shared.with(|core| {
            (core.replica.epoch() == self.chain.epoch).then(|| change(&mut core.replica))
        });
        result.ok_or("the epoch has ended")
    }

    async fn send(
        &self,
        state: Option<State<S>>,
        mut writer: BodyWriter,
    ) -> Result<Infallible, LinkError> {
        let shared = self.shared;
        if let Some(state) = state {
            self.send_snapshot(state, &mut writer).await?;
        }
        loop {
            if let Some(append) = self.with(Replica::poll_append)? {
                writer.send(frame(&Frame::Append(append))).await?;
            } else if timeout(shared.heartbeat(), shared.wake_downstream.notified())
                .await
                .is_err()
            {
                writer.send(frame(&Frame::Heartbeat)).await?;
            }
        }
    }

    async fn send_snapshot(
        &self,
        state: State<S>,
        writer: &mut BodyWriter,
    ) -> Result<(), LinkError> {
        let (chain, (chunks, mut queue)) = (self.chain.id, mpsc::channel(2));
        let encoding = move || {
            // The joiner refuses what it cannot decode, but could misread a state that omits a field.
            fingerprint(&state).inspect_err(|error| tracing::error!(%error))?;
            Snapshot { chain, state }.write(&mut Chunks(chunks))
        };
        let encoding = tokio::task::spawn_blocking(encoding);
        loop {
            let next = match timeout(self.shared.heartbeat(), queue.recv()).await {
                Ok(Some(chunk)) => Frame::Chunk(chunk),
                Ok(None) => break,
                Err(_) => Frame::Heartbeat,
            };
            writer.send(frame(&next)).await?;
        }
        encoding.await??;
        Ok(writer.send(frame(&Frame::Install)).await?)
    }
}

/// Hands a snapshot from the thread that encodes it to the link.
struct Chunks(mpsc::Sender<Bytes>);

impl io::Write for Chunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(BATCH_BYTES)];
        let sent = self.0.blocking_send(Bytes::copy_from_slice(chunk));
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
