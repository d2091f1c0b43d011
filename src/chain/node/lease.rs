//! The task that talks to the control plane: holds a lease, and follows and changes the membership.

use std::sync::Arc;
use std::time::Duration;

use aqueduct_kv::internal::LeaseView;
use aqueduct_kv::{ClientConfig, KvClient, KvError};
use aqueduct_net::tokio::Stream;
use aqueduct_raft::internal::Schema;
use aqueduct_rpc::msg::tokio::RpcClient;
use aqueduct_rpc::msg::{self, Hello, Mismatch, RpcError};
use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::config::NodeConfig;
use super::problem::Problem;
use super::shared::{Job, Registration, Shared};
use super::{progress, watermark};
use crate::control::{Control, RETRY, View, needs_new_client};
use crate::error::NodeError;
use crate::loss::Loss;
use crate::machine::StateMachine;
use crate::membership::{
    Candidate, Chain, Evidence, Inventory, Role, Stamp, Step, Wait, Watermark,
};

/// The timeout of a call to the control plane. It is short, so that an unreachable control plane is
/// reported soon. Every call is retried.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

struct Participant<'a, S: StateMachine> {
    shared: &'a Shared<S>,
    control: &'a Control,
    lease: u64,
    address: &'a str,
    schema: &'a Schema,
}

/// The reason why one round of following the membership has ended early.
enum Interruption {
    Control(KvError),
    /// The replica needs a new lease.
    Leave(&'static str),
    Stop(NodeError),
}

impl From<KvError> for Interruption {
    fn from(error: KvError) -> Self {
        Interruption::Control(error)
    }
}

impl From<NodeError> for Interruption {
    fn from(error: NodeError) -> Self {
        Interruption::Stop(error)
    }
}

/// Takes one lease after another. Returns only if the replica can never be part of the chain.
pub(super) async fn run<S: StateMachine>(
    shared: Arc<Shared<S>>,
    address: String,
    (schema, encoded): (Schema, Bytes),
) -> Result<(), NodeError> {
    let (mut has_registered, mut founding_id) = (false, None);
    loop {
        let (control, lease) = match register(&shared, encoded.clone()).await {
            Ok(registration) => registration,
            Err(error) => {
                shared.set_problem(Some((Problem::Control, format!("control plane: {error}"))));
                if !has_registered {
                    check_cluster(&shared.config).await?;
                }
                sleep(RETRY).await;
                continue;
            }
        };
        has_registered = true;
        if std::mem::replace(&mut founding_id, control.founding_id()) != founding_id {
            // A restored record may list a lease that was removed from the chain later.
            shared.lock().former_lease = None;
        }
        shared.set_problem(None);
        let participant = Participant {
            shared: &shared,
            control: &control,
            lease,
            address: &address,
            schema: &schema,
        };
        let (why, has_failed) = tokio::select! {
            error = renew(&shared, &control, lease) => (error.to_string(), false),
            error = watermark::run(&shared, &control, lease) => (error.to_string(), false),
            ended = participant.follow() => (ended?, false),
            why = progress::until_failure(&shared) => (why, true),
        };
        tracing::warn!(why, "the replica leaves its chain, and will join again");
        let registration = shared.with(|core| {
            core.watchdog.on_left(shared.now(), has_failed);
            core.failure = has_failed.then_some(why);
            core.leave()
        });
        shared.membership.send_replace(None);
        release(registration, None).await;
    }
}

/// Fails if every address of the control plane belongs to another cluster, which no retry changes.
async fn check_cluster(config: &NodeConfig) -> Result<(), NodeError> {
    let mut wrong = None;
    for address in &config.control {
        let hello = Hello {
            cluster: config.cluster,
            ..Hello::default()
        };
        let greet = async {
            let stream = Stream::connect_with(address, &config.control_transport)
                .await
                .ok()?;
            RpcClient::over(stream, hello, msg::ClientConfig::default())
                .await
                .err()
        };
        match timeout(config.lease, greet).await {
            Ok(Some(RpcError::WrongPeer(why @ Mismatch::Cluster { .. }))) => {
                wrong = Some(NodeError::Config(format!("control plane {address}: {why}")));
            }
            _ => return Ok(()),
        }
    }
    wrong.map_or(Ok(()), Err)
}

/// Ends a lease early, after storing a head's last watermark. The replica must have stopped serving.
pub(super) async fn release(registration: Option<Registration>, watermark: Option<Watermark>) {
    let Some((control, lease)) = registration else {
        return;
    };
    let releasing = async {
        if let Some(watermark) = watermark {
            let _ = control.store_watermark(&watermark, &mut None).await;
        }
        control.deregister(lease).await
    };
    let _ = timeout(CALL_TIMEOUT, releasing).await;
}

async fn register<S: StateMachine>(
    shared: &Shared<S>,
    schema: Bytes,
) -> Result<Registration, KvError> {
    let config = &shared.config;
    let mut kv = ClientConfig::new(config.cluster);
    kv.transport = config.control_transport.clone();
    kv.attempt = kv.attempt.max(config.lease / 2);
    kv.timeout = CALL_TIMEOUT.max(kv.attempt * 2);
    let kv = KvClient::connect(config.control.clone(), kv).await?;
    let control = Control::new(kv, &config.chain);
    let inventory = shared.with(|core| Inventory {
        id: config.id,
        stamp: core.stamp,
        committed: core.replica.committed(),
        last: core.replica.last(),
    });
    let sent_at = shared.now();
    let lease = control.register(inventory, config.lease, schema).await?;
    shared.with(|core| {
        core.replica
            .extend_lease(LeaseView::new(config.lease, sent_at).lost_at());
        core.registration = Some((control.clone(), lease));
    });
    Ok((control, lease))
}

/// Returns when the control plane says that the lease has ended.
///
/// A lease that has only lapsed locally is usable again after a renewal, which proves that it never
/// ended at the control plane.
async fn renew<S: StateMachine>(shared: &Shared<S>, control: &Control, lease: u64) -> KvError {
    loop {
        let view = LeaseView::new(shared.config.lease, shared.now());
        match control.kv.renew_lease(lease).await {
            Ok(()) => {
                shared.with(|core| core.replica.extend_lease(view.lost_at()));
                sleep(view.renew_at() - shared.now()).await;
            }
            Err(error) if error == KvError::NotHeld || needs_new_client(&error) => return error,
            Err(_) => sleep(RETRY).await,
        }
    }
}

impl<S: StateMachine> Participant<'_, S> {
    /// Returns why the replica needs a new lease.
    async fn follow(self) -> Result<String, NodeError> {
        loop {
            match self.observe().await {
                Ok(()) => {}
                Err(Interruption::Stop(error)) => return Err(error),
                Err(Interruption::Leave(why)) => return Ok(why.to_owned()),
                Err(Interruption::Control(error)) if needs_new_client(&error) => {
                    return Ok(error.to_string());
                }
                Err(Interruption::Control(error)) => {
                    (self.shared)
                        .set_problem(Some((Problem::Control, format!("control plane: {error}"))));
                    sleep(RETRY).await;
                }
            }
        }
    }

    /// Reads the membership once, and either proposes a change or waits for one.
    async fn observe(&self) -> Result<(), Interruption> {
        let (shared, view) = (self.shared, self.control.read().await?);
        if !view.live.contains(&self.lease) {
            return Err(Interruption::Leave("its lease has ended"));
        }
        let chain = view.chain(S::NAME).map_err(NodeError::Incompatible)?;
        // A member was compared when it joined, and so is each replica that joins after it.
        if let Some(chain) = chain.as_ref().filter(|it| !it.role(self.lease).is_member()) {
            let checked = view.check_types(chain, |it| self.schema.check_member(it));
            checked.map_err(NodeError::Incompatible)?;
        }
        if let Some((chain, (adopted, _))) = chain.as_ref().zip(shared.membership.borrow().as_ref())
            && !chain.may_follow(adopted)
        {
            return Err(Interruption::Leave(
                "the control plane has an earlier membership",
            ));
        }
        let mut evidence = Evidence::default();
        if chain.as_ref().is_none_or(|it| it.is_down(&view.live)) {
            evidence = self
                .control
                .evidence(&view)
                .await?
                .map_err(NodeError::Incompatible)?;
        }
        let chain = match self.step(chain, &view, &evidence)? {
            Step::Propose(chain) if self.may_propose(&chain).await => chain,
            Step::Claim(chain) => {
                let stamp = Stamp {
                    chain: chain.id,
                    epoch: chain.epoch,
                };
                let claimed = shared.run_job(|done| Job::Claim(stamp, done)).await;
                claimed.ok_or(Interruption::Leave("its disk has failed"))?;
                chain
            }
            idle => {
                if let Step::Wait(wait) = idle {
                    let text = self.describe(&wait);
                    shared.set_problem(Some((Problem::Wait(wait), text)));
                }
                tokio::select! {
                    () = self.control.changed(view.rev) => {}
                    () = shared.wake_control.notified() => {}
                    // The watch may be stuck on a node that has failed.
                    () = sleep(shared.config.lease / 2) => {}
                }
                return Ok(());
            }
        };
        Ok(self.control.propose(&view, &chain).await?)
    }

    /// Returns whether to propose `chain`. Only this replica's own request to join is held back:
    /// after a failure, it waits for the backoff, and until it and the tail can reach each other.
    async fn may_propose(&self, chain: &Chain) -> bool {
        let shared = self.shared;
        let me = chain.joiner.as_ref().filter(|it| it.lease == self.lease);
        let Some((me, tail)) = me.zip(chain.members.last()) else {
            return true;
        };
        let watchdog = shared.lock().watchdog.clone();
        if !watchdog.may_join(shared.now()) {
            return false;
        } else if watchdog.has_failed() && !progress::is_reached_by(shared, tail, me).await {
            let text = format!(
                "this replica and the tail, replica {} at {}, cannot reach each other; check both \
                 addresses and, in secure mode, that the members list this replica's key",
                tail.id, tail.address
            );
            shared.set_problem(Some((Problem::Unreachable, text)));
            return false;
        }
        true
    }

    /// Describes `wait`. If the chain is down, adds the epoch and last write of this replica's
    /// data, from which an operator chooses the replica to recover.
    fn describe(&self, wait: &Wait) -> String {
        let core = self.shared.lock();
        let (epoch, last) = (core.stamp.epoch, core.replica.last());
        match core.loss_to_recover {
            Some(_) => format!(
                "{wait}; this replica's data is from epoch {epoch} and ends at write {last}"
            ),
            None => wait.to_string(),
        }
    }

    /// Adopts the membership, and decides how to change it.
    fn step(
        &self,
        chain: Option<Chain>,
        view: &View,
        evidence: &Evidence,
    ) -> Result<Step, NodeError> {
        let shared = self.shared;
        let (stamp, has_data) = shared.with(|core| (core.stamp, core.replica.last() > 0));
        if let Some(chain) = &chain {
            if has_data && stamp.chain != chain.id {
                let why = "it holds data of an earlier chain with this name".to_owned();
                shared.set_problem(Some((Problem::EarlierChain, why.clone())));
                let path = shared.config.directory.clone();
                return Err(NodeError::WrongDirectory { path, why });
            }
            self.adopt(chain);
        }
        let can_recover = chain.as_ref().map_or(has_data, |it| {
            it.is_down(&view.live) && it.id == stamp.chain
        });
        let loss = can_recover.then(|| self.loss(chain.as_ref(), evidence));
        let me = shared.with(|core| Candidate {
            id: shared.config.id,
            address: self.address.to_owned(),
            lease: self.lease,
            stamp,
            last: core.replica.last(),
            former_lease: core.former_lease,
            may_promote: core.replica.may_promote(),
            recover: loss.is_some() && loss == shared.config.recover,
        });
        let step = match chain {
            Some(chain) => Ok(chain.next_step(&view.live, evidence, &me)),
            None if has_data && !me.recover => Err(NodeError::Unregistered),
            None if has_data => {
                // A new epoch outdates the watermark, which may count the writes that are lost.
                let watermark = evidence
                    .watermark
                    .filter(|it| it.stamp.chain == stamp.chain);
                let epoch = watermark.map_or(0, |it| it.stamp.epoch).max(stamp.epoch);
                Ok(Step::Claim(Chain::of(
                    &me,
                    stamp.chain,
                    S::NAME,
                    epoch.saturating_add(1),
                )))
            }
            None => {
                let id = getrandom::u64().map_err(std::io::Error::other)?.max(1);
                Ok(Step::Claim(Chain::of(&me, id, S::NAME, stamp.epoch + 1)))
            }
        };
        shared.lock().loss_to_recover = loss.filter(|_| !matches!(step, Ok(Step::Claim(_))));
        step
    }

    /// Names the loss of restarting the chain from this replica. None of these facts changes while
    /// the chain is down, and a restart changes the record and the watermark.
    fn loss(&self, chain: Option<&Chain>, evidence: &Evidence) -> Loss {
        let core = self.shared.lock();
        let last = core.replica.offer().history.position(core.replica.last());
        let data = (
            self.shared.config.id,
            core.stamp.chain,
            last.index,
            last.branch,
        );
        let plane = (self.control.founding_id(), chain, evidence.watermark);
        Loss::of(&(data, plane))
    }

    fn adopt(&self, chain: &Chain) {
        let shared = self.shared;
        if chain.epoch <= shared.lock().replica.epoch() {
            return;
        }
        let role = chain.role(self.lease);
        tracing::info!(chain.epoch, %role, "the chain's membership has changed");
        shared.set_problem(None);
        shared.with(|core| {
            core.replica.configure(chain, self.lease);
            core.watchdog.configure(shared.now(), chain, self.lease);
            if role != Role::Waiting {
                core.former_lease = Some(self.lease);
            }
            if role.is_member() {
                core.failure = None;
            }
        });
        shared.peers.retain(chain);
        shared
            .membership
            .send_replace(Some((Arc::new(chain.clone()), self.lease)));
    }
}
