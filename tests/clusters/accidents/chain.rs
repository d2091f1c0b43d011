//! The chain, with a control plane of one node, and an operator who follows CHAIN.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aqueduct::tokio::Endpoint;
use aqueduct_chain::{
    ChainClient, ChainError, ChainNode, ClientConfig, NodeConfig, NodeError, ReadFrom, Role,
    StateMachine,
};
use aqueduct_kv::{KvClient, KvNode};
use aqueduct_testkit::random::Random;
use tokio::time::{Instant, sleep};

use super::clients::{CALL_TIMEOUT, Client, Clients, Failed, MARK};
use super::driver::Operator;
use super::machine::Machine;
use super::map::{Map, NOISE, Query};
use super::process::{Advice, Exit, Node, POLL, Process, Published, Settings, Status};
use super::quorum::Quorum;
use super::site::Site;
use super::steps::{Founding, Original};
use super::store;
use crate::kv::cluster::CLUSTER;
use crate::raft::audit::groups;

const CHAIN: &str = "test";
/// `aqueduct chain node` prints its advice once a problem has lasted this long.
const WARNING_DELAY: Duration = Duration::from_millis(1_500);

type Replica = ChainNode<Map>;

/// Returns what `aqueduct chain node` advises when it exits.
fn exit(error: NodeError, node: Option<&Replica>) -> Exit {
    let advice = match (&error, node) {
        (NodeError::Damaged { .. }, _) => Some(Advice::Replace),
        (NodeError::WrongDirectory { why, .. }, _) if !why.contains("is using it") => {
            Some(Advice::Replace)
        }
        (NodeError::Unregistered, Some(node)) => recovery(node),
        (NodeError::Conflict(it), _) => Some(Advice::AcceptLoss { loss: it.loss() }),
        _ => None,
    };
    let message = error.to_string();
    Exit { message, advice }
}

fn recovery(node: &Replica) -> Option<Advice> {
    let data = (node.data_epoch(), node.status().last);
    let loss = node.loss_to_recover()?;
    Some(Advice::Recover { data, loss })
}

impl Node for Replica {
    type Handle = ();
    const COMPARES_STATES: bool = true;

    async fn start(settings: &Settings) -> Result<Self, Exit> {
        let (id, control) = (settings.id, vec![settings.control.to_string()]);
        let mut config = NodeConfig::new(CLUSTER, control, CHAIN, id, &settings.directory);
        config.advertise = Some(settings.members[&id].clone());
        config.lease = settings.lease;
        config.snapshot_after_bytes = settings.snapshot_after * 40;
        (config.recover, config.accept_loss) = (settings.recover, settings.accept_loss);
        let endpoint = Endpoint::bind(settings.listen).await;
        let endpoint = endpoint.map_err(|error| exit(error.into(), None))?;
        match Replica::start(endpoint.clone(), config.clone()).await {
            Err(NodeError::OtherState { loss, .. }) => config.accept_loss = Some(loss),
            started => return started.map_err(|error| exit(error, None)),
        }
        let started = Replica::start(endpoint, config).await;
        started.map_err(|error| exit(error, None))
    }

    fn handle(&self) {}

    async fn status(&self, _: u64) -> Status {
        let status = self.status();
        let get = |key| self.inspect(|it| it.query(&Query::get(key)));
        Status {
            mark: get(MARK).filter(|_| status.is_serving).unwrap_or(0),
            is_member: status.is_serving,
            leads: (status.role == Role::Head).then(Vec::new),
            advice: recovery(self),
            noise: get(NOISE),
            reports_difference: status.problem.is_some_and(|it| groups(&it).is_some()),
        }
    }

    async fn set_noise(&self, noise: u64) {
        self.inspect(|it| it.query(&Query::SetNoise(noise)));
    }

    async fn stopped(&self) -> Exit {
        exit(self.stopped().await, Some(self))
    }

    async fn shut_down(self) {
        let _ = self.shutdown().await;
    }
}

pub(super) struct ChainOperator {
    clients: Clients,
    random: Random,
    control: Option<Process>,
    /// The last backup of the control plane.
    backup: PathBuf,
    down_since: Option<Instant>,
}

impl Operator for ChainOperator {
    type Node = Replica;
    type Client = ChainClient<Map>;
    /// The control plane notices any number of old copies.
    const UNNOTICED_COPIES: usize = usize::MAX;
    const HANDS_OVER: bool = false;

    fn new(site: &mut Site<Replica>, clients: Clients, random: Random) -> Self {
        let settings = control_settings(site);
        ChainOperator {
            clients,
            random,
            control: Some(start_control(site, settings)),
            backup: PathBuf::new(),
            down_since: None,
        }
    }

    fn target(site: &Site<Replica>, _: impl Iterator<Item = u64>) -> Vec<String> {
        control(site)
    }

    /// A chain always grows from one replica, and its outages include recoveries.
    async fn found(&mut self, _: &mut Site<Replica>, _: Founding) {}

    /// The replica that was started first stands in for it.
    fn leader(_: &Site<Replica>) -> Option<u64> {
        Some(1)
    }

    /// CHAIN promises writes while the control plane and one member work, but a slow member delays all
    /// of them. Only a spared replica is known to be a member: either end of a broken link may leave.
    fn promises_writes(&self, site: &Site<Replica>, spared: &[u64]) -> bool {
        spared.iter().any(|id| site.is_sound(*id)) && !site.faults.has_slow_disk()
    }

    async fn back_up(&mut self, site: &mut Site<Replica>) -> bool {
        (self.backup, self.down_since) = (site.new_path(), None);
        store::back_up(control(site), &self.backup).await
    }

    /// The control plane loses its data. The operator starts a new one, or restores its backup.
    async fn restore(&mut self, site: &mut Site<Replica>) {
        self.control = None;
        for id in site.ids() {
            site.kill(id).await;
        }
        let (settings, has_backup) = (control_settings(site), self.random.happens(0.5));
        if has_backup {
            KvNode::restore(&settings, &self.backup).await;
        }
        self.control = Some(start_control(site, settings));
        while has_backup && !delete_record(site).await {
            sleep(POLL).await;
        }
        for id in site.ids() {
            site.find_directory(id).await;
        }
        let with_data = Vec::from_iter(site.ids().filter(|id| site.mark(*id) > 0));
        with_data.iter().for_each(|id| site.start(*id));
        while !with_data.iter().any(|id| site.status(*id).is_member) {
            self.recover(site).await;
            sleep(POLL).await;
        }
        for id in site.ids() {
            if site.advice(id).is_some() {
                site.kill(id).await;
            }
        }
    }

    /// The members remove a replica that is down.
    async fn remove(&mut self, site: &mut Site<Replica>, id: u64) {
        site.kill(id).await;
    }

    /// A replica leaves when it shuts down.
    async fn leave(&mut self, site: &mut Site<Replica>, ids: &[u64]) {
        for id in ids {
            site.stop(*id, true).await;
        }
    }

    async fn replace(&mut self, site: &mut Site<Replica>, id: u64) {
        site.wipe(id, Original::Destroyed).await;
        site.start(id);
    }

    async fn follow_advice(&mut self, site: &mut Site<Replica>) {
        for id in site.ids() {
            match site.advice(id) {
                Some(Advice::Replace) if !site.find_directory(id).await => {
                    site.journal.note(format!("the operator empties node {id}"));
                    site.start_afresh(id).await;
                }
                Some(Advice::AcceptLoss { loss }) => {
                    site.journal
                        .note(format!("node {id} gets --accept-loss={loss}"));
                    site.kill(id).await;
                    site.settings_mut(id).accept_loss = Some(loss);
                }
                _ => {}
            }
        }
        self.recover(site).await;
    }

    fn is_done(&self) -> bool {
        true
    }
}

impl ChainOperator {
    /// Recovers the chain once all replicas with data advise that.
    async fn recover(&mut self, site: &mut Site<Replica>) {
        let with_data = site.ids().filter(|id| site.mark(*id) > 0);
        let advised = with_data.map(|id| match site.advice(id) {
            Some(Advice::Recover { data, loss }) => Some((data, id, loss)),
            _ => None,
        });
        let is_down = site.ids().all(|id| !site.status(id).is_member);
        let Some(advised) = advised.collect::<Option<Vec<_>>>().filter(|_| is_down) else {
            self.down_since = None;
            return;
        };
        if self.down_since.get_or_insert_with(Instant::now).elapsed() < WARNING_DELAY {
            return;
        }
        self.down_since = None;
        for id in site.ids() {
            if site.find_directory(id).await {
                return;
            }
        }
        let Some(&(_, id, loss)) = advised.iter().max_by_key(|it| it.0) else {
            return;
        };
        let note = format!("node {id} gets --recover={loss}, as the best of {advised:?}");
        site.journal.note(note);
        // The last member may have been the only one with a write.
        if site.destroyed > 0 {
            let mark = site
                .best_mark(&Vec::from_iter(site.ids()))
                .max(site.mark(id));
            self.clients.accept_loss(mark);
        }
        site.stop(id, true).await;
        site.settings_mut(id).recover = Some(loss);
        site.start(id);
    }
}

fn control(site: &Site<Replica>) -> Vec<String> {
    vec![site.settings(1).control.to_string()]
}

/// Returns the settings of a control plane with a new directory.
fn control_settings(site: &mut Site<Replica>) -> Settings {
    let listen = site.settings(1).control;
    Settings {
        directory: site.new_path(),
        listen,
        members: [(1, listen.to_string())].into(),
        ..site.settings(1).clone()
    }
}

fn start_control(site: &Site<Replica>, settings: Settings) -> Process {
    let (published, journal) = (Published::<KvNode>::new(None), site.journal.clone());
    Process::spawn::<KvNode>(
        settings,
        Machine::default(),
        published,
        Arc::default(),
        journal,
    )
}

async fn delete_record(site: &Site<Replica>) -> bool {
    match KvClient::connect(control(site), store::client_config()).await {
        Ok(client) => client.delete(format!("chain/{CHAIN}/config")).await.is_ok(),
        Err(_) => false,
    }
}

impl Client for ChainClient<Map> {
    type Target = Vec<String>;

    async fn connect(control: &Vec<String>) -> Option<Self> {
        let mut config = ClientConfig::new(CLUSTER, CHAIN);
        config.timeout = CALL_TIMEOUT;
        ChainClient::connect(control.clone(), config).await.ok()
    }

    async fn put(&self, key: &str, value: u64) -> Result<(), Failed> {
        self.execute(&(key.to_owned(), value)).await.map_err(failed)
    }

    async fn get(&self, key: &str) -> Result<Option<u64>, Failed> {
        let found = self.query(&Query::get(key), ReadFrom::Any).await;
        found.map_err(failed)
    }
}

fn failed(_: ChainError) -> Failed {
    Failed::Retry
}
