//! [`Proposer`]: commands that wait at the same moment go into one entry of the log.
//!
//! openraft 0.9 takes one entry after the other to the disk, so as many writes are done in a second as the disk syncs, unless several
//! share an entry. Nobody waits for company: an entry leaves as soon as there is a place for it, with whatever has come by then.

use std::sync::Arc;
use std::time::Duration;

use openraft::Raft;
use openraft::error::{ClientWriteError, Fatal, RaftError};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::command::{Request, Together};
use super::machine::KvTypes;
use super::protocol::{Outcome, WriteOutcome, Written};
use openraft::BasicNode;
use openraft::error::ChangeMembershipError;

/// So long an entry holds up the next one. openraft writes to its disk and listens to the others in turn: of two at once each takes as
/// long as both. One that is not agreed on for want of a majority holds up nobody for ever.
const ALONE: Duration = Duration::from_secs(1);
/// Commands that wait for an entry; further ones wait to wait.
const WAITING_MAX: usize = 1_024;
/// Commands of one entry.
const COMMANDS_MAX: usize = 1_024;
/// Bytes of keys and values in one entry, beyond which no further command joins.
const BYTES_MAX: usize = 256 << 10;

/// A handle: clones are the same queue, which ends with the last of them.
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
        let (queue, waiting) = mpsc::channel(WAITING_MAX);
        tokio::spawn(run(raft, waiting));
        Proposer { queue }
    }

    /// Has a command executed, and waits for its answer.
    ///
    /// # Cancel safety
    /// It may be executed all the same.
    pub(super) async fn execute(&self, request: Request) -> WriteOutcome {
        let answer = self.submit(request).await;
        let ended = || Outcome::Failed("the node is shutting down".into());
        answer.await.unwrap_or_else(|_| ended())
    }

    /// Has a command executed; the answer comes later.
    pub(super) async fn submit(&self, request: Request) -> oneshot::Receiver<WriteOutcome> {
        let (done, answer) = oneshot::channel();
        // Once the queue has ended the answer says so.
        let _ = self.queue.send(Proposal { request, done }).await;
        answer
    }
}

async fn run(raft: Raft<KvTypes>, mut waiting: mpsc::Receiver<Proposal>) {
    let places = Arc::new(Semaphore::new(1));
    let mut left = None;
    loop {
        let first = match left.take() {
            Some(left) => left,
            None => match waiting.recv().await {
                Some(first) => first,
                None => return,
            },
        };
        let Ok(place) = Arc::clone(&places).acquire_owned().await else {
            return;
        };
        let together;
        (together, left) = gather(first, &mut waiting);
        let (requests, done): (Vec<_>, Vec<_>) = together
            .into_iter()
            .map(|proposal| (proposal.request, proposal.done))
            .unzip();
        let written = raft.client_write_ff(requests).await;
        tokio::spawn(async move {
            let written = match written {
                Ok(mut written) => {
                    let soon = tokio::time::timeout(ALONE, &mut written).await;
                    drop(place);
                    let written = match soon {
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
                        // Who has gone away does not want to know.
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

/// What goes with the first one, and the one after that, if it may not.
fn gather(
    first: Proposal,
    waiting: &mut mpsc::Receiver<Proposal>,
) -> (Vec<Proposal>, Option<Proposal>) {
    let mut together = Together::default();
    together.add(&first.request.cmd);
    let mut bytes = first.request.cmd.bytes();
    let mut gathered = vec![first];
    while gathered.len() < COMMANDS_MAX && bytes < BYTES_MAX {
        let Ok(next) = waiting.try_recv() else {
            break;
        };
        bytes += next.request.cmd.bytes();
        if bytes > BYTES_MAX || !together.add(&next.request.cmd) {
            return (gathered, Some(next));
        }
        gathered.push(next);
    }
    (gathered, None)
}

/// What came of a write that this node began while it led. Also one whose entry was taken back may be done: another node may still
/// have it, and lead next.
pub(super) fn write_failed<T>(
    error: &RaftError<u64, ClientWriteError<u64, BasicNode>>,
) -> Outcome<T> {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            let leader = forward.leader_node.as_ref();
            Outcome::Superseded(leader.map(|leader| leader.addr.clone()))
        }
        // The change before is not over: to be asked again.
        RaftError::APIError(ClientWriteError::ChangeMembershipError(
            error @ ChangeMembershipError::InProgress(_),
        )) => Outcome::Failed(error.to_string()),
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
            Outcome::Invalid(error.to_string())
        }
        RaftError::Fatal(error) => Outcome::Failed(error.to_string()),
    }
}
