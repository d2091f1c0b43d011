//! Serves the application's requests, each within the node's timeout.

use std::collections::BTreeMap;

use bytes::Bytes;
use openraft::error::RaftError;
use tokio::sync::MappedMutexGuard;
use tokio::time::{sleep, timeout};

use super::Running;
use crate::local::{Leader, Members, Term, Unserved};
use crate::node::error::{NodeError, RequestError};
use crate::node::runtime::Boxed;
use crate::node::state::State;

/// The largest encoded command.
const COMMAND_BYTES_MAX: usize = 4 << 20;
/// The most bytes of uncommitted commands. Further writes wait.
pub(super) const WINDOW_BYTES: usize = 8 << 20;
/// A command counts as at least this many bytes, so the window holds 1,024 commands.
const COMMAND_BYTES_MIN: usize = 8 << 10;

type Served<'a, T> = Boxed<'a, Result<T, RequestError>>;

/// A node's view of itself and its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The leader, unless this node knows none or has lost contact with it.
    pub leader: Option<Leader>,
    /// The address of each member, including learners.
    pub members: BTreeMap<u64, String>,
    /// The IDs of the members that vote.
    pub voters: Vec<u64>,
    /// The index of the last applied entry.
    pub applied_index: u64,
    /// The index of the last entry that a snapshot has replaced in the log, or 0.
    pub purged_index: u64,
    /// Why this node's last attempt to reach a member failed. It is empty while another node leads.
    /// A node without a leader also reports if its own address is not the one that the cluster knows.
    pub problems: BTreeMap<u64, String>,
}

impl Running {
    fn check_running(&self) -> Result<(), RequestError> {
        if self.local.has_stopped() {
            let why = self.failure().unwrap_or(NodeError::ShutDown);
            return Err(RequestError::Stopped(why.to_string()));
        }
        Ok(())
    }

    fn check_leading(&self) -> Result<(), RequestError> {
        self.check_running()?;
        self.local.check_leading().map_err(RequestError::of)
    }

    pub(in crate::node) fn write(&self, command: Bytes) -> Served<'_, Bytes> {
        self.runtime.enter(async move {
            let (bytes, raft) = (command.len(), &self.local.raft);
            if bytes > COMMAND_BYTES_MAX {
                let why =
                    format!("the command has {bytes} bytes; the limit is {COMMAND_BYTES_MAX}");
                return Err(RequestError::Invalid(why));
            }
            self.check_leading()?;
            let mut deadline = std::pin::pin!(sleep(self.config.timeout));
            let room = self
                .window
                .clone()
                .acquire_many_owned(bytes.max(COMMAND_BYTES_MIN) as u32);
            // Under overload, a write that got in just before its deadline would only time out.
            let full = |_| RequestError::Unavailable("too many writes are uncommitted".into());
            let permit = timeout(self.config.timeout / 2, room).await.map_err(full)?;
            let mut term = Term::current(raft);
            self.check_leading()?;
            let proposal = raft.client_write_ff(command).await.map_err(stopped)?;
            // The entry keeps its part of the window even if the caller stops waiting.
            let waiting = tokio::spawn(async move {
                let _permit = permit;
                let written = term
                    .wait(proposal)
                    .await?
                    .map_err(|_| Unserved::stopped())?;
                written.map_err(|error| Unserved::of_write(RaftError::APIError(error)))
            });
            let written = tokio::select! {
                biased;
                written = waiting => written.unwrap_or_else(|_| Err(Unserved::stopped())),
                () = &mut deadline => return Err(timed_out()),
            };
            written
                .map_err(RequestError::of)?
                .data
                .map_err(RequestError::UnreadableResponse)
        })
    }

    /// Locks the state once it includes every write that has completed.
    pub(in crate::node) fn current_state(&self) -> Served<'_, MappedMutexGuard<'_, State>> {
        self.runtime.enter(self.state_after(async {
            self.check_leading()?;
            self.local
                .reads
                .linearizable()
                .await
                .map_err(|error| match error {
                    RaftError::Fatal(fatal) => stopped(fatal),
                    error => RequestError::of(Unserved::of_read(error)),
                })
        }))
    }

    pub(in crate::node) fn local_state(&self) -> Served<'_, MappedMutexGuard<'_, State>> {
        self.runtime.enter(self.state_after(async {
            self.check_running()?;
            let why = "this node is not a member; it was removed, or has not joined yet";
            match self.local.is_member() {
                true => Ok(()),
                false => Err(RequestError::Unavailable(why.into())),
            }
        }))
    }

    async fn state_after(
        &self,
        check: impl Future<Output = Result<(), RequestError>>,
    ) -> Result<MappedMutexGuard<'_, State>, RequestError> {
        let locking = async {
            check.await?;
            self.store.state().await.map_err(stopped)
        };
        let locked = timeout(self.config.timeout, locking).await;
        locked.map_err(|_| RequestError::Unavailable("the read timed out".into()))?
    }

    pub(in crate::node) fn change_members(&self, change: Members) -> Served<'_, ()> {
        self.runtime.enter(async move {
            self.check_running()?;
            if let Members::AddLearner { id, addr } | Members::SetAddress { id, addr } = &change {
                self.config
                    .check_member(*id, addr)
                    .map_err(RequestError::Invalid)?;
            }
            let limit = self.config.timeout;
            let changed = timeout(limit, self.local.change_members(change, limit)).await;
            changed.map_err(|_| timed_out())?.map_err(RequestError::of)
        })
    }

    /// Completes when the leader may have changed since this call, or Raft has stopped. The future
    /// does not keep the files open.
    pub(in crate::node) fn changed(&self) -> Boxed<'static, ()> {
        let mut metrics = self.local.raft.server_metrics();
        let mut is_partitioned = self.local.is_partitioned.clone();
        metrics.mark_unchanged();
        is_partitioned.mark_unchanged();
        Box::pin(async move {
            tokio::select! {
                _ = metrics.changed() => {}
                Ok(()) = is_partitioned.changed() => {}
            }
        })
    }

    pub(in crate::node) fn status(&self) -> Result<NodeStatus, RequestError> {
        self.check_running()?;
        let (local, leader, members) = (
            &self.local,
            self.local.reachable_leader(),
            self.local.members(),
        );
        let data = local.raft.data_metrics().borrow().clone();
        let peers = members.nodes().map(|(id, _)| id).chain(
            self.config
                .members
                .keys()
                .filter(|_| data.last_log.is_none()),
        );
        let problem = |id: &u64| Some((*id, local.current_health(*id)?.problem?));
        let known_at = members.get_node(&local.id).map(|it| &it.addr);
        let misplaced = known_at
            .filter(|it| leader.is_none() && **it != self.config.members[&local.id])
            .map(|it| {
                (
                    local.id,
                    format!("the cluster knows this node at {it}; see `set_address`"),
                )
            });
        Ok(NodeStatus {
            leader,
            members: members
                .nodes()
                .map(|(id, it)| (*id, it.addr.clone()))
                .collect(),
            voters: members.voter_ids().collect(),
            applied_index: data.last_applied.map_or(0, |id| id.index),
            purged_index: data.purged.map_or(0, |id| id.index),
            problems: peers.filter_map(problem).chain(misplaced).collect(),
        })
    }
}

fn stopped(why: impl ToString) -> RequestError {
    RequestError::Stopped(why.to_string())
}

fn timed_out() -> RequestError {
    RequestError::Unknown("it timed out".into())
}
