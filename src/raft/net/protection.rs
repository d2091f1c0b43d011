//! The part of [`RaftNet`] that refuses nodes whose data is missing, stale or from another cluster.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aqueduct_rpc::msg::Hello;
use openraft::ServerState;
use tokio::task::JoinSet;

use super::peer::{Class, Peer};
use super::{RaftNet, Shared, lock, stalled_disk};
use crate::admission::decision::Activity;
use crate::admission::gate::Gate;
use crate::admission::history::encode_id;
use crate::admission::identify::Identifier;
use crate::admission::refusal::Refusal;
use crate::monitor::Monitor;
use crate::types::{NetTypes, RaftOf};

/// How often a leader collects and distributes the log positions of its followers.
const GOSSIP_INTERVAL: Duration = Duration::from_secs(1);

impl<C: NetTypes> RaftNet<C> {
    /// Waits until a peer shows that this node's data contradicts the cluster's records.
    ///
    /// The node then exchanges no more Raft messages, and its Raft is shut down. This never
    /// completes without [`RaftNetBuilder::log`](super::RaftNetBuilder::log).
    ///
    /// The log stores the refusal of a directory that has data. After a restart, an older copy serves
    /// nothing until a peer shows that it was [readmitted](RaftNet::readmit), or refuses it again. Any
    /// other data is refused at once.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn refused(&self) -> Refusal {
        if let Some(gate) = self.shared.gate() {
            let _ = gate.refusal.subscribe().wait_for(Option::is_some).await;
            gate.flush().await;
        }
        match self.refusal() {
            Some(refusal) => refusal,
            None => std::future::pending().await,
        }
    }

    /// Returns the result of [`RaftNet::refused`], if there is one yet.
    pub fn refusal(&self) -> Option<Refusal> {
        self.shared.gate()?.refusal.borrow().clone()
    }

    /// Returns whether this node's data is refused, or was and has not been readmitted since.
    pub(crate) fn is_refused(&self) -> bool {
        self.shared.gate().is_some_and(Gate::is_refused)
    }

    /// Returns whether this node was readmitted, and has not caught up.
    pub(crate) fn is_catching_up(&self) -> bool {
        !self.shared.may_vote()
    }

    /// Returns whether the process that sent this HELLO has been admitted as a peer.
    ///
    /// Check it before trusting a node's response to a call of your own, such as a read index.
    pub fn admits(&self, hello: &Hello) -> bool {
        self.shared.gate().is_none_or(|gate| gate.admits(hello))
    }

    /// Lets a removed node return under its ID, with an empty or older directory.
    ///
    /// Call it on the leader after the removal is committed, and then add the node as a learner.
    /// Make it a voter only once [`RaftNet::may_promote`] allows it.
    ///
    /// openraft forbids reusing an ID, because the new node passes through each past membership, and
    /// may be a quorum in one of them. So until the node has the entry that removed it, it neither
    /// votes nor campaigns, and it follows only a leader that has committed that entry. If you start
    /// an election on it yourself, its log refuses the vote, and Raft stops. openraft's own timer can
    /// do that right after `Raft::new`, unless `enable_elect` is off.
    ///
    /// # Errors
    /// If the log cannot be written.
    ///
    /// # Cancel safety
    /// It may have taken effect, and is safe to repeat until the node is added.
    pub async fn readmit(&self, id: &C::NodeId) -> io::Result<()> {
        self.forget(id);
        if let Some(gate) = self.shared.gate() {
            gate.readmit(&encode_id(id));
        }
        self.directory_id().await.map(drop)
    }

    /// On the leader, returns false while a readmitted learner lacks the log entries that recorded
    /// its earlier removal. Such a node does not vote.
    pub fn may_promote(&self, id: &C::NodeId) -> bool {
        let readmitted_at = self.shared.gate().and_then(|gate| {
            gate.read(|identity| {
                identity
                    .ledger
                    .peers
                    .get(&encode_id(id))
                    .map(|it| it.readmitted_at)
            })
        });
        let entries = self.matched_index(id).map_or(0, |index| index + 1);
        entries >= readmitted_at.unwrap_or(0)
    }

    /// Returns the ID of this node's data directory, after making it durable. It is `None` without
    /// [`RaftNetBuilder::log`](super::RaftNetBuilder::log).
    ///
    /// # Errors
    /// If the log cannot be written.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn directory_id(&self) -> io::Result<Option<u128>> {
        let Some(gate) = self.shared.gate() else {
            return Ok(None);
        };
        let identity = gate
            .durable_identity(Activity::Leaderless)
            .await
            .map_err(io::Error::other)?;
        Ok(Some(identity.ledger.history.directory))
    }

    /// Returns the random ID that the cluster's first leader chose, once this node knows it.
    pub fn founding_id(&self) -> Option<u128> {
        self.shared
            .gate()?
            .read(|identity| identity.ledger.founding_id())
    }
}

impl<C: NetTypes> Shared<C> {
    pub(super) fn gate(&self) -> Option<&Gate> {
        self.identifier.as_ref().map(|identifier| &identifier.gate)
    }

    pub(super) fn may_vote(&self) -> bool {
        self.gate().is_none_or(Gate::may_vote)
    }

    pub(super) fn on_lost_entries(&self, id: &C::NodeId, peer: &Peer) {
        if !peer.has_lost_entries.swap(true, Ordering::Relaxed) {
            tracing::warn!("node {id} has lost entries that it acknowledged, and must be replaced");
        }
        if let Some(gate) = self.gate() {
            gate.bar_id(&encode_id(id));
        }
    }
}

/// While this node leads, distributes its records of the nodes' data directories (the ledger) to
/// its peers. Shuts Raft down if a peer refuses this node's data, or if the log fails. openraft
/// would notice that only at its next write. Gives up the leadership if the disk stalls.
pub(super) async fn supervise<C: NetTypes>(
    net: RaftNet<C>,
    identifier: Arc<Identifier>,
    raft: RaftOf<C>,
) {
    tokio::select! {
        () = gossip(&net.shared, &identifier, &raft) => {}
        never = stalled_disk::watch(&net.shared, &*identifier.gate.log, Monitor::of(&raft)) => match never {},
        _ = net.refused() => drop(raft.shutdown().await),
        _ = net.shared.log_failure.wait() => drop(raft.shutdown().await),
    }
}

async fn gossip<C: NetTypes>(shared: &Shared<C>, identifier: &Identifier, raft: &RaftOf<C>) {
    let (gate, mut monitor) = (&identifier.gate, Monitor::of(raft));
    // Run the IDENTIFY exchanges concurrently, so that an unresponsive peer does not delay the
    // others. Each exchange ends within its own timeout.
    let mut exchanges = JoinSet::new();
    loop {
        let server = monitor.server().clone();
        let membership = server.membership_config.membership();
        let members: BTreeSet<_> = membership.nodes().map(|(id, _)| encode_id(id)).collect();
        gate.prune(&members);
        if membership.voter_ids().eq([shared.id.clone()]) {
            gate.stop_if_stale();
        }
        if server.state == ServerState::Leader {
            gate.assign_founding_id(&membership.voter_ids().map(|id| encode_id(&id)).collect());
            // Save the cluster's founding ID to disk here. An IDENTIFY exchange with a peer would
            // save it too, but a single-node cluster never performs one.
            let _ = gate.durable_identity(Activity::Leading).await;
            let peers = lock(&shared.peers).clone();
            for peer in membership.nodes().filter_map(|(id, _)| peers.get(id)) {
                let connection = peer.connection(Class::Control).clone();
                exchanges.spawn(async move { connection.identify_again().await });
            }
        }
        while exchanges.try_join_next().is_some() {}
        tokio::select! {
            changed = monitor.changed() => if changed.is_none() { return },
            () = gate.changed.notified() => {}
            () = tokio::time::sleep(GOSSIP_INTERVAL) => {}
        }
    }
}
