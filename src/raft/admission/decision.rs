//! Decides whether two nodes may exchange Raft messages, and which of them must stop if not.
//!
//! Each node sends the other an [`IdentityRecord`], which describes its data. Both nodes evaluate
//! the same two records, so they reach the same result.

use serde::{Deserialize, Serialize};

use crate::admission::history::{EncodedId, Owner};
use crate::admission::ledger::Ledger;
use crate::admission::refusal::RefusalCause;

/// What a node reports about its own data in an IDENTIFY request or response.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct IdentityRecord {
    pub(crate) name: EncodedId,
    pub(crate) ledger: Ledger,
    /// Whether the node's Raft log has an entry from an elected leader.
    pub(crate) has_data: bool,
    pub(crate) activity: Activity,
    /// When the node started, in milliseconds since the Unix epoch.
    pub(crate) started_at: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Activity {
    Leaderless,
    Following,
    /// The node is the leader, and a quorum has recently responded to it.
    Leading,
}

impl IdentityRecord {
    /// Returns whether the node belongs to a cluster. Until it does, whatever it has recorded about
    /// its peers is provisional and may be discarded.
    pub(crate) fn is_established(&self) -> bool {
        self.has_data || self.ledger.founding.is_some() || self.ledger.predecessor.is_some()
    }

    fn knows(&self, other: &IdentityRecord) -> bool {
        self.ledger.peers.contains_key(&other.name)
    }

    /// Returns whether this node's cluster was restored or recovered from the other node's cluster.
    fn replaces(&self, other: &IdentityRecord) -> bool {
        let id = self
            .ledger
            .predecessor
            .and_then(|predecessor| predecessor.id);
        id.is_some() && id == other.ledger.founding_id()
    }

    /// Returns whether this node started before the other node's cluster first had a leader.
    fn predates(&self, other: &IdentityRecord) -> bool {
        let founding = other.ledger.founding.as_ref();
        founding.is_none_or(|founding| self.started_at < founding.at)
    }

    /// Returns whether `peer` must wait before it uses a node ID that was removed and then
    /// readmitted. It must wait until a cluster member has contacted it after the readmission.
    ///
    /// The removed node may still be running and connecting with that ID. The ID therefore goes
    /// only to the node that a member reaches at the configured address.
    pub(crate) fn withholds_readmitted_id(&self, peer: &IdentityRecord) -> bool {
        let record = self.ledger.peers.get(&peer.name);
        record.is_some_and(|it| {
            it.owner == Owner::Vacant && peer.ledger.readmitted_at < it.readmitted_at
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Decision {
    Admit,
    /// This node is at fault and must stop.
    Stop(RefusalCause),
    /// The peer is at fault, or it is not yet clear which node is.
    Reject(RefusalCause),
}

pub(crate) fn decide(me: &IdentityRecord, peer: &IdentityRecord) -> Decision {
    let (mine, theirs) = (data_mismatch(me, peer), data_mismatch(peer, me));
    if are_foreign(me, peer, mine.or(theirs).is_some()) {
        return match reason_to_stop(me, peer) {
            Some(cause) => Decision::Stop(cause),
            None => Decision::Reject(reason_to_stop(peer, me).unwrap_or(RefusalCause::Foreign)),
        };
    }
    match (mine, theirs) {
        (Some(cause), _) => Decision::Stop(cause),
        (None, Some(cause)) => Decision::Reject(cause),
        (None, None) => Decision::Admit,
    }
}

/// Compares the data directory of `node` with what another node, `witness`, has recorded about it.
/// If they do not match, returns the reason to refuse `node`.
fn data_mismatch(node: &IdentityRecord, witness: &IdentityRecord) -> Option<RefusalCause> {
    let own = &node.ledger;
    let record = witness.ledger.peers.get(&node.name);
    let record = record
        .filter(|record| witness.is_established() && record.readmitted_at >= own.readmitted_at);
    if own.is_stale && record.is_none_or(|record| record.readmitted_at == own.readmitted_at) {
        return Some(RefusalCause::Stale);
    }
    match &record?.owner {
        Owner::Vacant => None,
        Owner::Known(known) if own.history.continues(known) => None,
        Owner::Known(known) if known.directory != own.history.directory => {
            Some(RefusalCause::Replaced)
        }
        Owner::Barred if !node.is_established() => Some(RefusalCause::Replaced),
        Owner::Known(_) | Owner::Barred => Some(RefusalCause::Stale),
    }
}

/// Returns whether the nodes belong to clusters that were created separately.
///
/// A cluster's first leader chooses a random *founding ID* for it, but different founding IDs do
/// not prove that there are two clusters. If the first leader fails before announcing its choice,
/// the next leader chooses another, and one cluster briefly has two IDs. The quorums of those two
/// leaders overlap, so `a` and `b` then know at least one data directory in common.
fn are_foreign(a: &IdentityRecord, b: &IdentityRecord, has_fault: bool) -> bool {
    if !a.is_established() || !b.is_established() {
        return false;
    }
    let (one, other) = (&a.ledger, &b.ledger);
    let differ = match (one.founding_id(), other.founding_id()) {
        (Some(one), Some(other)) if one == other => return false,
        (Some(_), Some(_)) => true,
        _ => has_fault,
    };
    let restores_differ = match (one.predecessor, other.predecessor) {
        (Some(one), Some(other)) => one != other,
        (Some(_), None) => other.founding.is_some(),
        (None, Some(_)) => one.founding.is_some(),
        (None, None) => false,
    };
    let is_suspect = differ || restores_differ || a.replaces(b) || b.replaces(a);
    is_suspect && one.directories().is_disjoint(&other.directories())
}

/// Returns the reason why `node` must stop in favor of `rival`, or `None` if it may keep running.
/// The two nodes belong to clusters that were created separately.
fn reason_to_stop(node: &IdentityRecord, rival: &IdentityRecord) -> Option<RefusalCause> {
    let (own, theirs) = (&node.ledger, &rival.ledger);
    let is_served = node.activity != Activity::Leaderless;
    let rival_leads = rival.activity == Activity::Leading;
    if node.replaces(rival) {
        let is_outdated = own.is_stale || (rival_leads && rival.predates(node));
        return is_outdated.then_some(RefusalCause::OriginalIsRunning);
    }
    if rival.replaces(node) {
        let is_outdated = !theirs.is_stale && (!is_served || !node.predates(rival));
        return is_outdated.then_some(RefusalCause::Superseded);
    }
    if let Some((mine, other)) = own.predecessor.zip(theirs.predecessor) {
        let is_later = match &theirs.founding {
            // Ignore `rival` if it is left over from an earlier restore. That is the case if it has
            // no leader and its cluster was created before `node` was restored.
            Some(founding) => rival.activity != Activity::Leaderless || founding.at > mine.at,
            None => other.at < mine.at,
        };
        if mine.id == other.id && own.founding.is_none() && is_later {
            return Some(RefusalCause::RestoredTwice);
        }
    }
    // `founding` records when a cluster was created. Data from an older release has `None` there,
    // and counts as older than any data with a creation time.
    let is_younger = theirs.founding < own.founding;
    let assumed_empty = (own.founding.as_ref()).is_some_and(|it| it.absent.contains(&rival.name));
    if is_younger && assumed_empty && own.predecessor.is_none() && !node.knows(rival) {
        return Some(RefusalCause::Refounded);
    }
    let is_weaker = !is_served || is_younger || !node.knows(rival);
    (rival_leads && rival.knows(node) && is_weaker).then_some(RefusalCause::Foreign)
}

/// Merges what an admitted peer knows about the cluster and its data directories into the records
/// of this node (`me`).
pub(crate) fn merge_peer_ledger(me: &mut IdentityRecord, peer: &IdentityRecord) {
    let is_provisional = !me.is_established();
    let (ledger, theirs) = (&mut me.ledger, &peer.ledger);
    if is_provisional {
        ledger.peers.remove(&peer.name);
    }
    if peer.is_established() {
        if is_provisional {
            ledger.peers.clear();
        }
        for (name, record) in &theirs.peers {
            if *name != me.name {
                ledger.merge(name, record);
            } else if record.readmitted_at > ledger.readmitted_at {
                (ledger.readmitted_at, ledger.is_stale) = (record.readmitted_at, false);
            }
        }
        // Of two IDs of one cluster, the later one was chosen by a leader that had not heard of the
        // first. Clients know the later one, so a first leader that returns must not change it.
        ledger.founding = ledger.founding.take().max(theirs.founding.clone());
        ledger.predecessor = ledger.predecessor.or(theirs.predecessor);
    }
    // The two nodes may disagree on when the peer's ID was last readmitted. Keep the later value
    // (the higher `readmitted_at`). If this node's value is the later one, the peer adopts it when
    // it receives this node's records.
    let mut record = theirs.own_record();
    let known = ledger.peers.get(&peer.name);
    record.readmitted_at = known
        .map_or(0, |known| known.readmitted_at)
        .max(record.readmitted_at);
    ledger.merge(&peer.name, &record);
}

/// Decodes two nodes' descriptions of their data from fuzzer input, and checks that either each
/// node admits the other or neither does.
#[cfg(fuzzing)]
pub fn check_admission(bytes: &[u8]) {
    let Ok((mut a, b)) = postcard::from_bytes::<(IdentityRecord, IdentityRecord)>(bytes) else {
        return;
    };
    if a.ledger.is_bounded() && b.ledger.is_bounded() && b.name.len() <= 64 {
        let is_admitted = decide(&a, &b) == Decision::Admit;
        assert_eq!(is_admitted, decide(&b, &a) == Decision::Admit);
        merge_peer_ledger(&mut a, &b);
        assert!(a.ledger.is_bounded());
    }
}

#[cfg(test)]
mod tests;
