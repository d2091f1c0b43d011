//! [`Proposer`], which batches concurrent commands into log entries.
//!
//! All queued commands are proposed together, in their order of arrival. A command that cannot share
//! a revision with those before it starts a new entry, but does not wait for their commit. An idle
//! proposer adds no delay.

use std::collections::VecDeque;
use std::time::Duration;

use aqueduct_raft::RaftOf;
use aqueduct_raft::internal::{Monitor, Proposal, Unserved};
use openraft::raft::ClientWriteResponse;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::command::{ConflictSet, Request};
use super::machine::{KvTypes, Requests};
use super::protocol::{Outcome, WriteOutcome, Written};

/// How long further commands queue up while a batch is in flight. Each batch costs a disk sync, so
/// it pays to wait for a fast commit, but not for a round trip on a long path.
const BATCH_WAIT: Duration = Duration::from_millis(5);
/// The bytes in flight at which the proposer waits for the oldest batch.
const WINDOW_BYTES: usize = 8 << 20;
/// A command counts as at least this many bytes, so the window holds 4,096 commands.
const COMMAND_BYTES_MIN: usize = 2 << 10;
/// The longest wait for room in the window. It keeps entries that cannot commit without a majority
/// from blocking the queue forever.
const WINDOW_WAIT_MAX: Duration = Duration::from_secs(1);
/// The capacity of the command queue. Further callers wait for space.
const QUEUE_CAPACITY: usize = 1_024;
/// The maximum number of commands in one batch.
const COMMANDS_MAX: usize = 1_024;
/// The limit in bytes on the keys and values in one entry. A single command may exceed it.
const ENTRY_BYTES_MAX: usize = 256 << 10;
/// A batch ends with the command that brings it to this many bytes.
const BATCH_BYTES: usize = 1 << 20;

/// A handle to the proposal queue. Its task ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub(super) struct Proposer {
    queue: mpsc::Sender<Queued>,
}

#[derive(Debug)]
struct Queued {
    request: Request,
    done: oneshot::Sender<WriteOutcome>,
}

impl Queued {
    /// Whether the command should still enter the log. One without a session, such as an expiry,
    /// matters even if its caller has stopped waiting.
    fn is_wanted(&self) -> bool {
        self.request.client == 0 || !self.done.is_closed()
    }
}

impl Proposer {
    pub(super) fn start(raft: RaftOf<KvTypes>) -> Self {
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
        let _ = self.queue.send(Queued { request, done }).await;
        answer
    }
}

async fn run(raft: RaftOf<KvTypes>, mut waiting: mpsc::Receiver<Queued>) {
    // The size of each batch in flight, and the task that responds to its callers.
    let mut window = VecDeque::<(usize, JoinHandle<()>)>::new();
    let monitor = Monitor::of(&raft);
    while let Some(first) = waiting.recv().await {
        let entries = next_batch(first, &mut waiting);
        let size = |it: &Queued| it.request.cmd.bytes().max(COMMAND_BYTES_MIN);
        let bytes = entries.iter().flatten().map(size).sum();
        let mut responding = propose(&raft, &monitor, entries).await;
        if timeout(BATCH_WAIT, &mut responding).await.is_err() {
            window.push_back((bytes, responding));
        }
        window.retain(|(_, responding)| !responding.is_finished());
        while window.iter().map(|(bytes, _)| bytes).sum::<usize>() >= WINDOW_BYTES
            && let Some((_, oldest)) = window.pop_front()
        {
            let _ = timeout(WINDOW_WAIT_MAX, oldest).await;
        }
    }
}

/// Hands the entries to Raft, and returns the task that responds to their callers.
async fn propose(
    raft: &RaftOf<KvTypes>,
    monitor: &Monitor<KvTypes>,
    entries: Vec<Vec<Queued>>,
) -> JoinHandle<()> {
    let mut proposed = Vec::with_capacity(entries.len());
    for entry in entries {
        let (requests, done) = entry.into_iter().map(|it| (it.request, it.done)).unzip();
        match Proposal::make(raft, monitor, Requests(requests)).await {
            Ok(proposal) => proposed.push((proposal, done)),
            Err(fatal) => respond(done, Err(Unserved::Failed(fatal.to_string()))),
        }
    }
    tokio::spawn(async move {
        for (proposal, done) in proposed {
            respond(done, proposal.applied().await);
        }
    })
}

/// Responds to the callers of one entry, who may have stopped waiting.
fn respond(
    waiting: Vec<oneshot::Sender<WriteOutcome>>,
    applied: Result<ClientWriteResponse<KvTypes>, Unserved>,
) {
    match applied {
        Ok(written) => {
            let index = written.log_id.index;
            for (done, answer) in waiting.into_iter().zip(written.data) {
                let _ = done.send(Outcome::Done(Written { index, answer }));
            }
        }
        Err(why) => {
            for done in waiting {
                let _ = done.send(why.clone().into());
            }
        }
    }
}

/// Divides `first` and the queued commands into entries.
fn next_batch(first: Queued, waiting: &mut mpsc::Receiver<Queued>) -> Vec<Vec<Queued>> {
    let (mut entries, mut entry) = (Vec::new(), Vec::new());
    let (mut conflicts, mut entry_bytes, mut bytes) = (ConflictSet::default(), 0, 0);
    let queued = std::iter::from_fn(|| waiting.try_recv().ok());
    let taken = std::iter::once(first).chain(queued).take(COMMANDS_MAX);
    for proposal in taken.filter(Queued::is_wanted) {
        let (cmd, size) = (&proposal.request.cmd, proposal.request.cmd.bytes());
        let fits = conflicts.add(cmd) && entry_bytes + size <= ENTRY_BYTES_MAX;
        if !fits && !entry.is_empty() {
            entries.push(std::mem::take(&mut entry));
            (conflicts, entry_bytes) = (ConflictSet::default(), 0);
            conflicts.add(cmd);
        }
        entry.push(proposal);
        (entry_bytes, bytes) = (entry_bytes + size, bytes + size);
        if bytes >= BATCH_BYTES {
            break;
        }
    }
    if !entry.is_empty() {
        entries.push(entry);
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Cmd;

    #[test]
    fn abandoned_writes_are_not_proposed_but_expiries_are() {
        let abandoned = |request| Queued {
            request,
            done: oneshot::channel().0,
        };
        let write = |seq| Request {
            client: 7,
            seq,
            ack_below: 1,
            cmd: Cmd::Delete { key: "a".into() },
        };
        let (queue, mut waiting) = mpsc::channel(QUEUE_CAPACITY);
        assert!(next_batch(abandoned(write(1)), &mut waiting).is_empty());

        let expiry = Request::without_session(Cmd::SessionExpire { client: 8, term: 1 });
        let (request, (done, _caller)) = (write(4), oneshot::channel());
        for proposal in [
            abandoned(write(3)),
            abandoned(expiry.clone()),
            Queued { request, done },
        ] {
            queue.try_send(proposal).unwrap();
        }
        let batch = next_batch(abandoned(write(2)), &mut waiting);
        let proposed = Vec::from_iter(batch.into_iter().flatten().map(|it| it.request));
        assert_eq!(proposed, [expiry, write(4)]);
    }
}
