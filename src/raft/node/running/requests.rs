//! Serves the application's requests, each within the node's timeout.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use tokio::time::{Sleep, sleep, timeout};

use super::Running;
use crate::local::{Leader, Members};
use crate::machine::Response;
use crate::node::entry::{Command, Outcome, Stage};
use crate::node::error::RequestError;
use crate::node::runtime::Boxed;
use crate::node::store::StateGuard;

/// What the leader gives a read.
pub(super) enum Granted {
    /// The index after which this node's state can answer.
    Index(u64),
    /// The encoded answer, unless the version of the leader's state has none.
    Answer(Option<Bytes>),
}

pub(super) type Served<'a, T> = Boxed<'a, Result<T, RequestError>>;

/// Encodes a query for the leader, or says why that is impossible.
pub(in crate::node) type EncodeQuery<'a> = &'a (dyn Fn() -> Result<Bytes, String> + Sync);

/// What answers a linearizable read.
pub(in crate::node) enum Source {
    Here(StateGuard),
    /// The leader's encoded answer, unless the version of its state has none.
    Leader(Option<Bytes>),
}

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
    /// snapshot, or that the cluster knows it at another address.
    ///
    /// While states differ, every member also reports who agrees with whom. It lists that under each
    /// member whose state is not that of a majority of the voters.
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

    /// Finds a state that includes every write that has completed, and has at least this version.
    pub(in crate::node) fn read<'a>(
        &'a self,
        version: usize,
        query: EncodeQuery<'a>,
    ) -> Served<'a, Source> {
        self.runtime.enter(async move {
            let deadline = sleep(self.config.timeout);
            match self.catch_up(Stage::with_version(version), query).await? {
                Granted::Index(_) => self.state_before(deadline).await.map(Source::Here),
                Granted::Answer(answer) => Ok(Source::Leader(answer)),
            }
        })
    }

    pub(in crate::node) fn local_state(&self) -> Served<'_, StateGuard> {
        self.runtime.enter(async {
            self.leading.check_running()?;
            let checked = self.leading.local.check_local_read();
            checked.map_err(RequestError::Unavailable)?;
            self.state_before(sleep(self.config.timeout)).await
        })
    }

    async fn state_before(&self, deadline: Sleep) -> Result<StateGuard, RequestError> {
        tokio::select! {
            biased;
            state = self.leading.store.state() => state.map_err(RequestError::stopped),
            () = deadline => Err(RequestError::Unavailable("the read timed out".into())),
        }
    }

    /// Writes a backup, and returns its index. With `is_current`, it has every write that has completed.
    pub(in crate::node) fn backup(
        &self,
        path: PathBuf,
        is_current: bool,
    ) -> Boxed<'_, io::Result<u64>> {
        self.runtime.enter(async move {
            let no_query = || Err("call `backup` there, or `backup_local` here".into());
            let ready = match is_current {
                true => self.read(0, &no_query).await.map(drop),
                false => self.leading.check_running(),
            };
            ready.map_err(io::Error::other)?;
            let (store, net) = (self.leading.store.clone(), &self.leading.local.net);
            let founding_id = net.founding_id();
            let saving = tokio::task::spawn_blocking(move || {
                let backup = store.backup(founding_id)?;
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

    /// Adds the report of a difference to each member whose state is not that of a majority.
    fn with_differences(&self, mut problems: BTreeMap<u64, String>) -> BTreeMap<u64, String> {
        let Some(split) = self.leading.store.audit().difference().cloned() else {
            return problems;
        };
        let local = &self.leading.local;
        for id in split.groups().filter(|it| !local.is_quorum(it)).flatten() {
            let other = problems.remove(id).map_or(String::new(), |it| it + "; ");
            problems.insert(*id, format!("{other}{split}"));
        }
        problems
    }

    pub(in crate::node) fn status(&self) -> Result<NodeStatus, RequestError> {
        self.leading.check_running()?;
        let (local, leader, members) = (
            &self.leading.local,
            self.leading.local.reachable_leader(),
            self.leading.local.members(),
        );
        let data = local.monitor.data().clone();
        let problems = local.problems().into_iter().map(|it| (it.id, it.text));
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
            problems: self.with_differences(problems.chain(misplaced).collect()),
            waiting_for: self.waiting_for(),
        })
    }
}

fn timed_out() -> RequestError {
    RequestError::Unknown("it timed out".into())
}
