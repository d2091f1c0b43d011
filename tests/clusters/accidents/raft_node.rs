//! A `RaftNode` that holds a map. A client calls the application of each node in turn.

use std::cell::Cell;
use std::path::Path;

use aqueduct_raft::internal::Members;
use aqueduct_raft::{NodeConfig, NodeError, RaftNode, RequestError};
use tokio::time::sleep;

use super::clients::{CALL_TIMEOUT, Client, Failed, MARK};
use super::map::{Map, NOISE, Query};
use super::process::{self, Advice, Exit, Published, Settings, Status};
use super::quorum::{self, NotRecovered, Quorum};
use super::site::Site;
use crate::raft::audit::groups;

pub(super) type Node = RaftNode<Map>;

/// Returns what the documentation of the error advises.
fn exit(error: NodeError) -> Exit {
    let advice = match &error {
        NodeError::Refused(refusal) => Some(quorum::advice(refusal.cause)),
        NodeError::Directory { why, .. } if !why.contains("open already") => Some(Advice::Replace),
        _ => None,
    };
    let message = error.to_string();
    Exit { message, advice }
}

fn config(settings: &Settings) -> NodeConfig {
    let mut config = NodeConfig::new(settings.id, settings.members.clone(), &settings.directory);
    (config.profile, config.snapshot_after) = (quorum::profile(), settings.snapshot_after);
    (config.listen, config.timeout) = (Some(settings.listen.to_string()), CALL_TIMEOUT);
    config
}

impl process::Node for Node {
    type Handle = Node;
    const COMPARES_STATES: bool = true;

    async fn start(settings: &Settings) -> Result<Self, Exit> {
        let mut config = config(settings);
        match Node::start(config.clone()).await {
            Err(NodeError::OtherState { index, .. }) => config.accept_other_state = Some(index),
            started => return started.map_err(exit),
        }
        Node::start(config).await.map_err(exit)
    }

    fn handle(&self) -> Node {
        self.clone()
    }

    async fn status(&self, id: u64) -> Status {
        let (mark, Ok(status)) = (self.read_local(&Query::get(MARK)).await, self.status()) else {
            return Status::default();
        };
        let leads = status.leader.is_some_and(|it| it.id == id);
        Status {
            mark: mark.ok().flatten().unwrap_or(0),
            noise: self.read_local(&Query::get(NOISE)).await.ok().flatten(),
            reports_difference: status.problems.values().any(|it| groups(it).is_some()),
            is_member: status.voters.contains(&id),
            leads: leads.then(|| Vec::from_iter(status.voters)),
            advice: None,
        }
    }

    async fn set_noise(&self, noise: u64) {
        self.read_local(&Query::SetNoise(noise)).await.unwrap();
    }

    async fn stopped(&self) -> Exit {
        exit(self.stopped().await)
    }

    async fn shut_down(self) {
        let ended = self.shutdown().await;
        assert!(
            matches!(ended, Ok(()) | Err(NodeError::Refused(_))),
            "{ended:?}"
        );
    }
}

impl Quorum for Node {
    type Client = Caller;

    fn target(site: &Site<Self>, ids: impl Iterator<Item = u64>) -> Vec<Published<Node>> {
        Vec::from_iter(ids.map(|id| site.published(id).clone()))
    }

    async fn change(site: &Site<Self>, change: Members) -> Result<(), String> {
        let leader = quorum::leader(site).ok_or("there is no leader")?;
        let changing = async |node: Node| match change {
            Members::AddLearner { id, addr } => node.add_learner(id, &addr).await,
            Members::Change { voters } => node.change_membership(voters).await,
            Members::RemoveLearner { id } => node.remove_learner(id).await,
            other => unreachable!("{other:?}"),
        };
        call(site.published(leader), changing).await
    }

    async fn back_up(site: &Site<Self>, file: &Path) -> bool {
        match quorum::leader(site).and_then(|id| site.published(id).borrow().clone()) {
            Some(node) => node.backup(file).await.is_ok(),
            None => false,
        }
    }

    async fn restore(settings: &Settings, file: &Path) {
        Node::restore(file, &config(settings)).await.unwrap();
    }

    async fn recover(settings: &Settings, lost: &[u64]) -> Result<Vec<u64>, NotRecovered> {
        let recovered = Node::recover(&config(settings), lost).await?;
        Ok(recovered.members.into_keys().collect())
    }
}

/// The call ends with the node's process, so that its handle does not keep the node running.
async fn call<T>(
    published: &Published<Node>,
    call: impl AsyncFnOnce(Node) -> Result<T, RequestError>,
) -> Result<T, String> {
    let mut published = published.subscribe();
    let node = published.borrow_and_update().clone();
    tokio::select! {
        result = call(node.ok_or("the node is down")?) => result.map_err(|it| it.to_string()),
        _ = published.changed() => Err("the node has stopped".into()),
        // The timers of a paused node do not run.
        () = sleep(CALL_TIMEOUT * 2) => Err("the node does not answer".into()),
    }
}

pub(super) struct Caller {
    nodes: Vec<Published<Node>>,
    /// It stays with a node until a call fails.
    at: Cell<usize>,
}

impl Caller {
    async fn call<T>(
        &self,
        request: impl AsyncFnOnce(Node) -> Result<T, RequestError>,
    ) -> Result<T, Failed> {
        let result = call(&self.nodes[self.at.get() % self.nodes.len()], request).await;
        self.at.set(self.at.get() + usize::from(result.is_err()));
        result.map_err(|_| Failed::Retry)
    }
}

impl Client for Caller {
    type Target = Vec<Published<Node>>;

    async fn connect(nodes: &Self::Target) -> Option<Self> {
        thread_local!(static CONNECTIONS: Cell<usize> = const { Cell::new(0) });
        let at = Cell::new(CONNECTIONS.replace(CONNECTIONS.get() + 1));
        let nodes = nodes.clone();
        Some(Caller { nodes, at })
    }

    async fn put(&self, key: &str, value: u64) -> Result<(), Failed> {
        let command = (key.to_owned(), value);
        self.call(async |node| node.submit(&command).await).await
    }

    async fn get(&self, key: &str) -> Result<Option<u64>, Failed> {
        self.call(async |node| node.read(&Query::get(key)).await)
            .await
    }
}
