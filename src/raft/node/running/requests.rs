//! Serves the application's requests, each within the node's timeout.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::Running;
use crate::local::{Leader, Members};
use crate::machine::Response;
use crate::machine::audit::Audit;
use crate::node::backup::Backup;
use crate::node::entry::{Command, Outcome, Stage};
use crate::node::error::RequestError;
use crate::node::runtime::Boxed;
use crate::node::store::StateGuard;

pub(super) type Served<'a, T> = Boxed<'a, Result<T, RequestError>>;

/// A command, encoded for each version of the state machine that may apply it.
pub(in crate::node) struct Forms {
    /// The number of the program's newest version.
    pub(in crate::node) version: usize,
    pub(in crate::node) newest: Bytes,
    /// The command of the version before, while the cluster may still have that.
    pub(in crate::node) previous: Option<Bytes>,
}

/// The encoded response to a command.
pub(in crate::node) enum Written {
    Newest(Bytes),
    Previous(Bytes),
}

impl Forms {
    /// Returns the command to try next.
    pub(super) fn command(&self, key: Option<(u128, u64, u64)>) -> Command {
        let (version, encoded) = match self.previous.clone() {
            Some(encoded) => (self.version - 1, encoded),
            None => (self.version, self.newest.clone()),
        };
        Command {
            version,
            key,
            encoded,
        }
    }

    pub(super) fn on_outdated(&mut self) -> Result<(), RequestError> {
        let why = "the cluster runs a later version of the state machine than this program";
        let older = self.previous.take();
        older
            .map(drop)
            .ok_or_else(|| RequestError::Unavailable(why.into()))
    }

    pub(super) fn written(
        &self,
        version: usize,
        response: Response,
    ) -> Result<Written, RequestError> {
        let response = response.map_err(RequestError::UnreadableResponse)?;
        Ok(match version == self.version {
            true => Written::Newest(response),
            false => Written::Previous(response),
        })
    }
}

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
    /// The version of the state machine that the cluster runs, as far as this node has applied the
    /// log. The first is 0, and each [`Upgrade`](crate::Upgrade) adds one.
    pub version: usize,
    /// Why this node cannot replicate to a member, unless another node leads. Under its own ID, a node
    /// reports that it was removed, that its disk has not answered for 5 s, that it cannot store a
    /// snapshot, or that the cluster knows it at another address. A member whose state has differed is
    /// listed by itself and by the leader, for ten minutes after it has taken a copy.
    pub problems: BTreeMap<u64, String>,
    /// The members that a node without data waits for. The one with the lowest ID waits for those that
    /// have not answered, and the others wait for it to create the cluster, or for a leader to add them.
    pub waiting_for: Vec<u64>,
}

impl Running {
    /// Returns the numbers of the version that this node's state has, and of the program's newest.
    pub(in crate::node) fn versions(&self) -> (usize, usize) {
        let store = &self.leading.store;
        (
            store.stage.borrow().version(),
            store.format.versions.newest(),
        )
    }

    pub(in crate::node) fn write(&self, mut forms: Forms) -> Served<'_, Written> {
        self.runtime.enter(async move {
            let writing = async {
                loop {
                    match self.leading.propose(forms.command(None).into()).await? {
                        Outcome::Applied(version, response) => {
                            return forms.written(version, response);
                        }
                        _ => forms.on_outdated()?,
                    }
                }
            };
            tokio::select! {
                biased;
                written = writing => written,
                () = sleep(self.config.timeout) => Err(timed_out()),
            }
        })
    }

    /// Locks the state once it includes every write that has completed, and has at least this version.
    pub(in crate::node) fn current_state(&self, version: usize) -> Served<'_, StateGuard> {
        self.runtime
            .enter(self.state_after(self.catch_up(Stage::with_version(version))))
    }

    pub(in crate::node) fn local_state(&self) -> Served<'_, StateGuard> {
        self.runtime.enter(self.state_after(async {
            self.leading.check_running()?;
            let checked = self.leading.local.check_local_read();
            checked.map_err(RequestError::Unavailable)
        }))
    }

    /// Locks the state after `check`, which must end within the timeout.
    async fn state_after(
        &self,
        check: impl Future<Output = Result<(), RequestError>>,
    ) -> Result<StateGuard, RequestError> {
        let deadline = sleep(self.config.timeout);
        check.await?;
        let store = &self.leading.store;
        let locking = async {
            if store.doubt().is_some() {
                // Each read copies its future, so this rare and large part is boxed.
                Box::pin(self.until_trusted()).await?;
            }
            store.state().await.map_err(RequestError::stopped)
        };
        tokio::select! {
            biased;
            state = locking => state,
            () = deadline => Err(RequestError::Unavailable(match store.doubt() {
                Some(_) => "this node's state is in doubt, and it waits for a copy".into(),
                None => "the read timed out".into(),
            })),
        }
    }

    async fn until_trusted(&self) -> Result<(), RequestError> {
        tokio::select! {
            () = self.leading.store.trusted() => Ok(()),
            () = self.leading.local.stopped() => Err(self.leading.why_stopped()),
        }
    }

    /// Writes a backup, and returns its index. With `is_current`, it has every write that has completed.
    pub(in crate::node) fn backup(
        &self,
        path: PathBuf,
        is_current: bool,
    ) -> Boxed<'_, io::Result<u64>> {
        self.runtime.enter(async move {
            let ready = self.state_after(async {
                match is_current {
                    true => self.catch_up(Stage::Bare).await,
                    false => self.leading.check_running(),
                }
            });
            drop(ready.await.map_err(io::Error::other)?);
            let (store, net) = (self.leading.store.clone(), &self.leading.local.net);
            let founding_id = net.founding_id();
            let saving = tokio::task::spawn_blocking(move || {
                let (name, schema) = (store.format.versions.name, store.log.schema());
                let backup =
                    Backup::new(store.copy()?, name, schema.unwrap_or_default(), founding_id);
                match backup.head.index {
                    0 => Err(io::Error::other("the node has no data yet")),
                    index => backup.save(&path).map(|()| index),
                }
            });
            saving.await?
        })
    }

    pub(in crate::node) fn change_members(&self, change: Members) -> Served<'_, ()> {
        self.runtime.enter(async move {
            self.leading.check_running()?;
            if let Members::AddLearner { id, addr } | Members::SetAddress { id, addr } = &change {
                self.config
                    .check_member(*id, addr)
                    .map_err(RequestError::Invalid)?;
            }
            let limit = self.config.timeout;
            let changed = timeout(limit, self.leading.local.change_members(change, limit)).await;
            changed.map_err(|_| timed_out())?.map_err(RequestError::of)
        })
    }

    /// Completes when the leader may have changed since this call, or Raft has stopped. The future
    /// does not keep the files open.
    pub(in crate::node) fn changed(&self) -> Boxed<'static, ()> {
        let mut monitor = self.leading.local.monitor.subscribe();
        let mut is_partitioned = self.leading.local.is_partitioned.clone();
        is_partitioned.mark_unchanged();
        Box::pin(async move {
            tokio::select! {
                _ = monitor.changed() => {}
                Ok(()) = is_partitioned.changed() => {}
            }
        })
    }

    fn waiting_for(&self) -> Vec<u64> {
        let local = &self.leading.local;
        match self.config.members.keys().next() {
            _ if local.monitor.data().last_log.is_some() => Vec::new(),
            Some(founder) if *founder != local.id => vec![*founder],
            _ => local.net.awaited(),
        }
    }

    pub(in crate::node) fn status(&self) -> Result<NodeStatus, RequestError> {
        self.leading.check_running()?;
        let (local, leader, members) = (
            &self.leading.local,
            self.leading.local.reachable_leader(),
            self.leading.local.members(),
        );
        let data = local.monitor.data().clone();
        let differences = self.leading.differences().into_iter();
        let problems = differences
            .map(|(id, index)| (id, Audit::describe(index)))
            .chain(local.problems().into_iter().map(|it| (it.id, it.text)));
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
            version: self.versions().0,
            problems: problems.chain(misplaced).collect(),
            waiting_for: self.waiting_for(),
        })
    }
}

fn timed_out() -> RequestError {
    RequestError::Unknown("it timed out".into())
}
