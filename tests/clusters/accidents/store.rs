//! The store. Node 1 keeps `--join`, although OPERATIONS says to remove it.

use std::path::Path;

use aqueduct::tokio::Endpoint;
use aqueduct_kv::{
    ClientConfig, Consistency, KvClient, KvError, KvNode, NodeConfig, NodeError, RecoverOptions,
    StoreError, recover_with, restore,
};
use aqueduct_raft::OpenError;
use aqueduct_raft::internal::Members;

use super::clients::{CALL_TIMEOUT, Client, Failed, MARK};
use super::process::{Advice, Exit, Node, Settings, Status};
use super::quorum::{self, NotRecovered, Quorum};
use super::site::Site;
use crate::kv::cluster::{CLUSTER, number};

/// Returns what `aqueduct kv node` advises.
fn exit(error: NodeError) -> Exit {
    let advice = match &error {
        NodeError::Refused(refusal) => Some(quorum::advice(refusal.cause)),
        NodeError::Log(OpenError::WrongNode { .. } | OpenError::Corrupt { .. })
        | NodeError::Store(StoreError::Foreign)
        | NodeError::Gap { .. }
        | NodeError::Mismatched => Some(Advice::Replace),
        _ => None,
    };
    let message = error.to_string();
    Exit { message, advice }
}

fn config(settings: &Settings) -> NodeConfig {
    let mut config = NodeConfig::new(CLUSTER, settings.id, &settings.directory);
    (config.profile, config.snapshot_after) = (quorum::profile(), settings.snapshot_after);
    config
}

pub(super) fn client_config() -> ClientConfig {
    let mut config = ClientConfig::new(CLUSTER);
    config.timeout = CALL_TIMEOUT;
    config
}

impl Node for KvNode {
    type Handle = ();
    const COMPARES_STATES: bool = false;

    async fn start(settings: &Settings) -> Result<Self, Exit> {
        let endpoint = Endpoint::bind(settings.listen).await;
        let endpoint = endpoint.map_err(|error| exit(error.into()))?;
        let node = KvNode::start(endpoint, config(settings)).await;
        let node = node.map_err(exit)?;
        if settings.id == 1 {
            let members = settings.members.clone();
            node.initialize(members).await.map_err(exit)?;
        }
        Ok(node)
    }

    fn handle(&self) {}

    async fn status(&self, id: u64) -> Status {
        let (status, store) = (self.status(), self.store());
        let mark = store.read(|it| it.record(MARK.as_bytes()).map(|it| number(&it.value)));
        Status {
            mark: mark.unwrap_or(0),
            is_member: status.voters.contains(&id),
            leads: (status.state == "Leader" && status.has_quorum).then_some(status.voters),
            ..Status::default()
        }
    }

    async fn set_noise(&self, _: u64) {
        unreachable!("the store runs no code of an application");
    }

    async fn stopped(&self) -> Exit {
        exit(self.stopped().await)
    }

    async fn shut_down(self) {
        self.shutdown().await.unwrap();
    }
}

impl Quorum for KvNode {
    type Client = KvClient;

    fn target(site: &Site<Self>, ids: impl Iterator<Item = u64>) -> Vec<String> {
        Vec::from_iter(ids.map(|id| site.settings(id).listen.to_string()))
    }

    async fn change(site: &Site<Self>, change: Members) -> Result<(), String> {
        let client =
            KvClient::without_session(Self::target(site, site.ids()), client_config()).unwrap();
        let changed = match change {
            Members::AddLearner { id, addr } => client.add_learner(id, &addr).await,
            Members::Change { voters } => client.change_membership(voters).await,
            Members::RemoveLearner { id } => client.remove_learner(id).await,
            other => unreachable!("{other:?}"),
        };
        changed.map_err(|error| error.to_string())
    }

    async fn back_up(site: &Site<Self>, file: &Path) -> bool {
        back_up(Self::target(site, site.ids()), file).await
    }

    async fn restore(settings: &Settings, file: &Path) {
        let members = settings.members.clone();
        restore(file, &config(settings), members).await.unwrap();
    }

    async fn recover(settings: &Settings, lost: &[u64]) -> Result<Vec<u64>, NotRecovered> {
        let (mut options, members) = (RecoverOptions::default(), settings.members.clone());
        options.lost = lost.into();
        let recovered = recover_with(&config(settings), Some(members), &options).await?;
        Ok(recovered.members.into_keys().collect())
    }
}

pub(super) async fn back_up(nodes: Vec<String>, file: &Path) -> bool {
    let client = KvClient::without_session(nodes, client_config()).unwrap();
    client.backup(file, Consistency::Linearizable).await.is_ok()
}

impl Client for KvClient {
    type Target = Vec<String>;

    async fn connect(nodes: &Vec<String>) -> Option<Self> {
        KvClient::connect(nodes.clone(), client_config()).await.ok()
    }

    async fn put(&self, key: &str, value: u64) -> Result<(), Failed> {
        let written = self.put(key.to_owned(), value.to_string()).await;
        written.map(drop).map_err(failed)
    }

    async fn get(&self, key: &str) -> Result<Option<u64>, Failed> {
        let found = self.get(key.to_owned(), Consistency::Linearizable).await;
        Ok(found.map_err(failed)?.map(|it| number(&it.value)))
    }
}

fn failed(error: KvError) -> Failed {
    match error {
        KvError::SessionExpired | KvError::OtherFounding { .. } => Failed::Reconnect,
        _ => Failed::Retry,
    }
}
