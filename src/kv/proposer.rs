//! [`Proposer`], which batches concurrent commands into one log entry.
//!
//! openraft 0.9 syncs entries to disk one at a time, so without batching the write rate would equal
//! the disk's sync rate. No delay is added to fill a batch: an entry is proposed as soon as the
//! previous one completes, with the commands that have queued up by then.

use std::sync::Arc;
use std::time::Duration;

use openraft::Raft;
use openraft::error::{ClientWriteError, Fatal, RaftError};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::command::{ConflictSet, Request};
use super::machine::KvTypes;
use super::protocol::{Outcome, WriteOutcome, Written};
use openraft::BasicNode;
use openraft::error::ChangeMembershipError;

/// How long to wait for an entry to complete before proposing the next entry anyway.
///
/// Entries are normally proposed one at a time. openraft alternates between disk writes and
/// replication responses, so two concurrent entries would each take as long as both together. The
/// limit keeps an entry that cannot commit without a majority from blocking the queue forever.
const ENTRY_WAIT_MAX: Duration = Duration::from_secs(1);
/// The capacity of the command queue. Further callers wait for space.
const QUEUE_CAPACITY: usize = 1_024;
/// The maximum number of commands in one entry.
const COMMANDS_MAX: usize = 1_024;
/// The limit in bytes on the keys and values in one entry. A single command may exceed it.
const BYTES_MAX: usize = 256 << 10;

/// A handle to the proposal queue. Its task ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub(super) struct Proposer {
    queue: mpsc::Sender<Proposal>,
}

#[derive(Debug)]
struct Proposal {
    request: Request,
    done: oneshot::Sender<WriteOutcome>,
}

impl Proposer {
    pub(super) fn start(raft: Raft<KvTypes>) -> Self {
        let (queue, waiting) = mpsc::channel(QUEUE_CAPACITY);
        tokio::spawn(run(raft, waiting));
        Proposer { queue }
    }

    /// Proposes a command and waits for its response.
    ///
    /// # Cancel safety
    /// The command may be executed even if the call is cancelled.
    pub(super) async fn execute(&self, request: Request) -> WriteOutcome {
        let answer = self.submit(request).await;
        let ended = || Outcome::Failed("the node is shutting down".into());
        answer.await.unwrap_or_else(|_| ended())
    }

    /// Queues a command, and returns a receiver for its response.
    pub(super) async fn submit(&self, request: Request) -> oneshot::Receiver<WriteOutcome> {
        let (done, answer) = oneshot::channel();
        // If the queue is closed, `done` is dropped and the receiver gets an error.
        let _ = self.queue.send(Proposal { request, done }).await;
        answer
    }
}

async fn run(raft: Raft<KvTypes>, mut waiting: mpsc::Receiver<Proposal>) {
    let in_flight = Arc::new(Semaphore::new(1));
    let mut deferred = None;
    loop {
        let first = match deferred.take() {
            Some(deferred) => deferred,
            None => match waiting.recv().await {
                Some(first) => first,
                None => return,
            },
        };
        let Ok(permit) = Arc::clone(&in_flight).acquire_owned().await else {
            return;
        };
        let batch;
        (batch, deferred) = next_batch(first, &mut waiting);
        let (requests, done): (Vec<_>, Vec<_>) = batch
            .into_iter()
            .map(|proposal| (proposal.request, proposal.done))
            .unzip();
        let written = raft.client_write_ff(requests).await;
        tokio::spawn(async move {
            let written = match written {
                Ok(mut written) => {
                    let in_time = tokio::time::timeout(ENTRY_WAIT_MAX, &mut written).await;
                    drop(permit);
                    let written = match in_time {
                        Ok(written) => written,
                        Err(_) => written.await,
                    };
                    written.map_err(|_| Fatal::Stopped)
                }
                Err(fatal) => Err(fatal),
            };
            match written {
                Ok(Ok(written)) => {
                    let index = written.log_id.index;
                    for (done, answer) in done.into_iter().zip(written.data) {
                        // The caller may have stopped waiting.
                        let _ = done.send(Outcome::Done(Written { index, answer }));
                    }
                }
                Ok(Err(error)) => refuse(done, &RaftError::APIError(error)),
                Err(fatal) => refuse(done, &RaftError::Fatal(fatal)),
            }
        });
    }
}

fn refuse(
    waiting: Vec<oneshot::Sender<WriteOutcome>>,
    error: &RaftError<u64, ClientWriteError<u64, openraft::BasicNode>>,
) {
    for done in waiting {
        let _ = done.send(write_failed(error));
    }
}

/// Builds a batch from `first` and the queued commands. Also returns the command that did not fit,
/// if any, which starts the next batch.
fn next_batch(
    first: Proposal,
    waiting: &mut mpsc::Receiver<Proposal>,
) -> (Vec<Proposal>, Option<Proposal>) {
    let mut conflicts = ConflictSet::default();
    conflicts.add(&first.request.cmd);
    let mut bytes = first.request.cmd.bytes();
    let mut batch = vec![first];
    while batch.len() < COMMANDS_MAX && bytes < BYTES_MAX {
        let Ok(next) = waiting.try_recv() else {
            break;
        };
        bytes += next.request.cmd.bytes();
        if bytes > BYTES_MAX || !conflicts.add(&next.request.cmd) {
            return (batch, Some(next));
        }
        batch.push(next);
    }
    (batch, None)
}

/// Converts the error of a write that this node proposed as the leader. A write whose entry was
/// truncated here may still be applied, because another node may have the entry and be elected.
pub(super) fn write_failed<T>(
    error: &RaftError<u64, ClientWriteError<u64, BasicNode>>,
) -> Outcome<T> {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            let leader = forward.leader_node.as_ref();
            Outcome::Superseded(leader.map(|leader| leader.addr.clone()))
        }
        // The previous membership change is still in progress, so the client should retry.
        RaftError::APIError(ClientWriteError::ChangeMembershipError(
            error @ ChangeMembershipError::InProgress(_),
        )) => Outcome::Failed(error.to_string()),
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
            Outcome::Invalid(error.to_string())
        }
        RaftError::Fatal(error) => Outcome::Failed(error.to_string()),
    }
}
