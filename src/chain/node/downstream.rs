//! The link to the successor: sends the state and writes, and receives acknowledgements.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_rpc::msg::tokio::BodyWriter;
use aqueduct_rpc::msg::{CallOptions, Class};
use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::frames::{FrameReader, HEARTBEAT, LinkError};
use super::shared::Shared;
use crate::error::NodeError;
use crate::machine::StateMachine;
use crate::membership::{Chain, Member};
use crate::replica::BATCH_BYTES;
use crate::snapshot::Snapshot;
use crate::wire::{Frame, LINK, frame};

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
            let mut pause = RETRY_MIN;
            loop {
                let Err(error) = link(&shared, &chain, successor).await;
                tracing::debug!(%error, successor.id, chain.epoch, "the link to the successor ended");
                sleep(pause).await;
                pause = (pause * 2).min(RETRY_MAX);
            }
        };
        tokio::select! {
            biased;
            _ = memberships.changed() => {}
            Some::<Infallible>(never) = linking => match never {},
        }
    }
}

async fn link<S: StateMachine>(
    shared: &Shared<S>,
    chain: &Chain,
    successor: &Member,
) -> Result<Infallible, LinkError> {
    let client = shared.peers.connect(successor, Class::BULK).await?;
    let (mut writer, reader) = client.call_streaming(LINK, &CallOptions::default())?;
    let open = Frame::Open {
        chain: chain.id,
        epoch: chain.epoch,
    };
    writer.send(frame(&open)).await?;
    tokio::select! {
        ended = send(shared, chain, writer) => ended,
        ended = receive(shared, FrameReader::new(reader)) => ended,
    }
}

async fn send<S: StateMachine>(
    shared: &Shared<S>,
    chain: &Chain,
    mut writer: BodyWriter,
) -> Result<Infallible, LinkError> {
    // The replica may already be in the next epoch, whose messages belong on another link.
    let is_current = |epoch| {
        (epoch == chain.epoch)
            .then_some(())
            .ok_or("the epoch has ended")
    };
    let state = shared
        .with(|core| is_current(core.replica.epoch()).map(|()| core.replica.open_downstream()));
    if let Some(state) = state? {
        send_snapshot(
            Snapshot {
                chain: chain.id,
                state,
            },
            &mut writer,
        )
        .await?;
    }
    loop {
        let append = shared
            .with(|core| is_current(core.replica.epoch()).map(|()| core.replica.poll_append()));
        if let Some(append) = append? {
            writer.send(frame(&Frame::Append(append))).await?;
        } else if timeout(HEARTBEAT, shared.wake_downstream.notified())
            .await
            .is_err()
        {
            writer.send(frame(&Frame::Heartbeat)).await?;
        }
    }
}

async fn send_snapshot<S: StateMachine>(
    snapshot: Snapshot<S>,
    writer: &mut BodyWriter,
) -> Result<(), LinkError> {
    let mut encoding = pin!(tokio::task::spawn_blocking(move || snapshot.encode()));
    let mut bytes = loop {
        match timeout(HEARTBEAT, &mut encoding).await {
            Ok(encoded) => break Bytes::from(encoded??),
            Err(_) => writer.send(frame(&Frame::Heartbeat)).await?,
        }
    };
    while !bytes.is_empty() {
        let chunk = bytes.split_to(bytes.len().min(BATCH_BYTES));
        writer.send(frame(&Frame::Chunk(chunk))).await?;
    }
    Ok(writer.send(frame(&Frame::Install)).await?)
}

async fn receive<S: StateMachine>(
    shared: &Shared<S>,
    mut reader: FrameReader,
) -> Result<Infallible, LinkError> {
    loop {
        let ack = reader.next(|| ()).await?;
        shared.with(|core| core.replica.handle_ack(ack))?;
    }
}
