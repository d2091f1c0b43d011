//! [`EarlyAppends`]: restores the order of appends that a leader has sent ahead.
//!
//! Handlers run concurrently, so each append waits until the log has its predecessor. Those that
//! wait behind it are then stored with it, because openraft syncs the disk once for each request.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::error::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{Raft, RaftTypeConfig};
use tokio::sync::oneshot;

use crate::wire::last_of;

/// After this time, an append goes to Raft without its predecessor, which may never arrive.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The waiting appends of one group. Each has a running handler, which bounds their number.
pub(super) struct EarlyAppends<C: RaftTypeConfig>(Mutex<Queue<C>>);

struct Queue<C: RaftTypeConfig> {
    arrivals: u64,
    /// Each request by its arrival, with the channel that reports its success to its handler.
    waiting: BTreeMap<u64, (AppendEntriesRequest<C>, oneshot::Sender<()>)>,
}

impl<C: RaftTypeConfig> EarlyAppends<C> {
    pub(super) fn new() -> Self {
        EarlyAppends(Mutex::new(Queue {
            arrivals: 0,
            waiting: BTreeMap::new(),
        }))
    }

    pub(super) async fn append(
        &self,
        raft: &Raft<C>,
        request: AppendEntriesRequest<C>,
    ) -> Result<AppendEntriesResponse<C::NodeId>, RaftError<C::NodeId>> {
        let (prev, mut metrics) = (request.prev_log_id.clone(), raft.data_metrics());
        let (number, stored) = self.lock().push(request);
        let is_next = metrics.wait_for(|it| it.last_log >= prev);
        drop(tokio::time::timeout(WAIT_MAX, is_next).await);
        let Some((merged, others)) = self.lock().take_run(number) else {
            // Another handler has taken the entries. After a conflict, the leader sends them again.
            return Ok(match stored.await {
                Ok(()) => AppendEntriesResponse::Success,
                Err(_) => AppendEntriesResponse::Conflict,
            });
        };
        let response = raft.append_entries(merged).await?;
        if response.is_success() {
            others.into_iter().for_each(|it| _ = it.send(()));
        }
        Ok(response)
    }

    fn lock(&self) -> MutexGuard<'_, Queue<C>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C: RaftTypeConfig> Queue<C> {
    fn push(&mut self, request: AppendEntriesRequest<C>) -> (u64, oneshot::Receiver<()>) {
        self.waiting.retain(|_, (_, handler)| !handler.is_closed());
        let (done, stored) = oneshot::channel();
        self.arrivals += 1;
        self.waiting.insert(self.arrivals, (request, done));
        (self.arrivals, stored)
    }

    /// Removes a request, and joins to it those of the same leader that follow without a gap.
    fn take_run(
        &mut self,
        number: u64,
    ) -> Option<(AppendEntriesRequest<C>, Vec<oneshot::Sender<()>>)> {
        let ((mut merged, _), mut others) = (self.waiting.remove(&number)?, Vec::new());
        while let Some((next, done)) = self
            .successor(&merged)
            .and_then(|it| self.waiting.remove(&it))
        {
            merged.entries.extend(next.entries);
            merged.leader_commit = merged.leader_commit.max(next.leader_commit);
            others.push(done);
        }
        Some((merged, others))
    }

    fn successor(&self, request: &AppendEntriesRequest<C>) -> Option<u64> {
        let last = Some(last_of(request)?);
        let mut waiting = self.waiting.iter();
        let found = waiting.find(|(_, (it, _))| it.vote == request.vote && it.prev_log_id == last);
        found.map(|(number, _)| *number)
    }
}
