//! [`Gate`]: tracks which peers may exchange Raft messages with this node.
//!
//! The gate also stores the node's *ledger* in the log file. The ledger records what the node knows
//! about its own data directory and those of its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aqueduct_net::system_clock;
use aqueduct_rpc::msg::Hello;
use tokio::sync::{Notify, watch};

use crate::admission::decision::{Activity, Decision, IdentityRecord, decide, merge_peer_ledger};
use crate::admission::history::{EncodedId, History, Owner, RECORDS_MAX, Record};
use crate::admission::ledger::{Founding, Ledger};
use crate::admission::log_handle::LogHandle;
use crate::admission::refusal::{Refusal, RefusalCause};

/// The feature bit that a node sets in its HELLO message if it supports the IDENTIFY request.
pub(crate) const IDENTIFY_FEATURE: u32 = 1;

pub(crate) struct Gate {
    pub(crate) log: Arc<dyn LogHandle>,
    /// Formats an encoded node ID.
    format_id: fn(&[u8]) -> String,
    state: Mutex<State>,
    /// Notified when this node's records of its cluster or peers change in a way that the peers
    /// should learn of at once.
    pub(crate) changed: Notify,
    pub(crate) refusal: watch::Sender<Option<Refusal>>,
}

struct State {
    identity: IdentityRecord,
    /// The ledger (this node's records of data directories) as last written to disk. It is `None`
    /// until this process first writes the ledger.
    saved: Option<Ledger>,
    /// For each admitted peer, two random numbers that identify the current run of its process. The
    /// first is the incarnation number from the peer's HELLO message. The second is the nonce that
    /// the peer recorded in its data directory when it started.
    admitted: BTreeMap<EncodedId, (u64, u64)>,
    /// The peers that are admitted without a check, because they keep no records of data
    /// directories for this Raft group. Each value is the incarnation number from the peer's HELLO
    /// message, which identifies one run of the peer's process.
    exempt: BTreeMap<EncodedId, u64>,
}

impl Gate {
    /// Creates the gate, and adds this run of the process to the history of the node's data
    /// directory. The updated history is written to disk later, before it is first sent to a peer.
    pub(crate) fn new(
        name: EncodedId,
        log: Arc<dyn LogHandle>,
        format_id: fn(&[u8]) -> String,
    ) -> io::Result<Self> {
        let (stored, found) = log.as_opened();
        let nonce = getrandom::u64().map_err(random_failed)?;
        let ledger = match stored {
            Some(mut ledger) => {
                ledger.history.restart(nonce, found);
                ledger
            }
            None => Ledger::new(History::new(random_id()?, nonce)),
        };
        let identity = IdentityRecord {
            name,
            ledger,
            has_data: false,
            activity: Activity::Leaderless,
            started_at: unix_millis(),
        };
        let refusal = log.refusal().filter(|it| !it.cause.ends_with_readmission());
        Ok(Gate {
            log,
            format_id,
            state: Mutex::new(State {
                identity,
                saved: None,
                admitted: BTreeMap::new(),
                exempt: BTreeMap::new(),
            }),
            changed: Notify::new(),
            refusal: watch::Sender::new(refusal),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the state, and updates it with the Raft log's current position.
    fn current(&self) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        let (position, has_data) = self.log.progress();
        state.identity.ledger.history.advance(position);
        state.identity.has_data |= has_data;
        state
    }

    pub(crate) fn read<T>(&self, f: impl FnOnce(&IdentityRecord) -> T) -> T {
        f(&self.current().identity)
    }

    /// Returns the description of this node's data that is sent to peers. First waits until
    /// everything that the description reports is on disk.
    pub(crate) async fn durable_identity(
        &self,
        activity: Activity,
    ) -> Result<IdentityRecord, String> {
        let (identity, written) = {
            let state = self.current();
            let is_saved = state.saved.as_ref() == Some(&state.identity.ledger);
            let written = (!is_saved).then(|| self.log.save(&state.identity.ledger));
            (state.identity.clone(), written)
        };
        if let Some(written) = written {
            written.await?;
            self.lock().saved = Some(identity.ledger.clone());
        }
        Ok(IdentityRecord {
            activity,
            ..identity
        })
    }

    /// Decides whether to admit a peer, given the peer's description of its data (`theirs`).
    /// Returns this node's own description and the decision.
    pub(crate) async fn check_peer(
        &self,
        hello: &Hello,
        theirs: &IdentityRecord,
        activity: Activity,
    ) -> Result<(IdentityRecord, Decision), String> {
        if theirs.name != hello.node || !theirs.ledger.is_bounded() {
            return Err("the peer's identity is invalid".to_owned());
        }
        let decision = self.evaluate(theirs, activity);
        let identity = self.durable_identity(activity).await?;
        match decision {
            Decision::Admit => {
                let mut state = self.lock();
                let run = (hello.incarnation, theirs.ledger.history.nonce());
                state.admitted.insert(theirs.name.clone(), run);
                state.revoke_outdated();
            }
            Decision::Stop(cause) => self.stop(cause, &theirs.name),
            Decision::Reject(_) => {}
        }
        Ok((identity, decision))
    }

    fn evaluate(&self, theirs: &IdentityRecord, activity: Activity) -> Decision {
        let mut decision = Decision::Admit;
        self.change(|identity| {
            identity.activity = activity;
            decision = decide(identity, theirs);
            match decision {
                Decision::Admit => merge_peer_ledger(identity, theirs),
                // Record that this node's data directory is outdated. After this node restarts,
                // there may be no peer left that can prove it.
                Decision::Stop(cause)
                    if identity.is_established()
                        && (cause.ends_with_readmission()
                            || cause == RefusalCause::OriginalIsRunning) =>
                {
                    identity.ledger.is_stale = true;
                }
                Decision::Stop(_) | Decision::Reject(_) => {}
            }
        });
        decision
    }

    /// Applies `change` to this node's records in memory. The changed records are written to disk
    /// later, before they are next sent to a peer.
    fn change(&self, change: impl FnOnce(&mut IdentityRecord)) {
        let summary = |ledger: &Ledger| {
            let peers: Vec<_> = ledger.peers.values().map(Record::summary).collect();
            (ledger.founding_id(), peers)
        };
        let mut state = self.current();
        let before = summary(&state.identity.ledger);
        change(&mut state.identity);
        state.revoke_outdated();
        let has_changed = summary(&state.identity.ledger) != before;
        drop(state);
        if has_changed {
            self.changed.notify_one();
        }
    }

    /// Admits a peer without a check, because the peer keeps no records of data directories for
    /// this Raft group.
    pub(crate) fn exempt(&self, hello: &Hello) {
        (self.lock().exempt).insert(hello.node.to_vec(), hello.incarnation);
    }

    /// Returns whether Raft messages may be exchanged with the process that sent this HELLO.
    pub(crate) fn admits(&self, hello: &Hello) -> bool {
        let is_admitted = || {
            let state = self.lock();
            let admitted = state.admitted.get(&hello.node[..]).map(|run| &run.0);
            [admitted, state.exempt.get(&hello.node[..])].contains(&Some(&hello.incarnation))
        };
        self.refusal.borrow().is_none() && (hello.features & IDENTIFY_FEATURE == 0 || is_admitted())
    }

    /// Returns false while this node is catching up after it was removed and readmitted.
    ///
    /// Such a node has forgotten the votes that it cast. It may vote again once its log contains
    /// the entries that removed it from the cluster. Its log is then newer than the log of any
    /// candidate from before the removal, so it votes for none of those candidates.
    ///
    /// Nor may it vote for itself. While it copies the log, it adopts each past membership, in which
    /// its ID may have been the only voter.
    pub(crate) fn may_vote(&self) -> bool {
        self.read(|identity| identity.ledger.catches_up_to().is_none())
    }

    /// Refuses this node's data, and stores that unless the directory is empty. The first cause counts.
    pub(crate) fn stop(&self, cause: RefusalCause, peer: &[u8]) {
        let (peer, has_data) = (
            (self.format_id)(peer),
            self.read(IdentityRecord::is_established),
        );
        self.refusal.send_if_modified(|known| {
            let is_first = known.is_none();
            let refusal = known.get_or_insert(Refusal { cause, peer });
            if is_first && has_data {
                // The write is queued now, and `flush` waits for it.
                drop(self.log.save_refusal(refusal));
            }
            is_first
        });
    }

    /// Waits until the ledger and the refusal are on disk, or the log has failed.
    pub(crate) async fn flush(&self) {
        let saving = self.log.save(&self.current().identity.ledger);
        let _ = saving.await;
    }

    /// Returns whether this node's data is refused, or was and has not been readmitted since.
    pub(crate) fn is_refused(&self) -> bool {
        let is_stale = self.lock().identity.ledger.is_stale;
        is_stale || self.refusal.borrow().is_some()
    }

    /// Repeats the refusal of an outdated directory. This is for the only voter, which meets no peer.
    pub(crate) fn stop_if_stale(&self) {
        let (is_stale, name) = self.read(|it| (it.ledger.is_stale, it.name.clone()));
        match self.log.refusal() {
            _ if !is_stale => {}
            Some(refusal) => _ = self.refusal.send_replace(Some(refusal)),
            None => self.stop(RefusalCause::Stale, &name),
        }
    }

    /// Refuses every node that uses the node ID `name`, until that ID is readmitted.
    pub(crate) fn bar_id(&self, name: &[u8]) {
        self.change(|identity| {
            if let Some(record) = identity.ledger.peers.get_mut(name) {
                record.owner = Owner::Barred;
            }
        });
    }

    /// Readmits the node ID of a former member, so that a node with any data directory may take
    /// over that ID.
    pub(crate) fn readmit(&self, name: &[u8]) {
        self.change(|identity| {
            let committed = identity.ledger.history.position().entries;
            let record = identity.ledger.peers.get_mut(name);
            if let Some(record) = record.filter(|record| record.owner != Owner::Vacant) {
                record.readmitted_at = committed.max(record.readmitted_at.saturating_add(1));
                record.owner = Owner::Vacant;
            }
        });
    }

    /// Gives the cluster a founding ID, a random number that distinguishes it from separately
    /// created clusters. The leader calls this.
    ///
    /// Does nothing if the cluster already has a founding ID. Also does nothing unless this node
    /// knows the data directories of a majority of `voters`.
    pub(crate) fn assign_founding_id(&self, voters: &BTreeSet<EncodedId>) {
        self.change(|identity| {
            if identity.ledger.founding.is_some() {
                return;
            }
            let is_absent = |name: &&EncodedId| {
                **name != identity.name && !identity.ledger.peers.contains_key(*name)
            };
            let absent: BTreeSet<_> = voters.iter().filter(is_absent).cloned().collect();
            if let Some(id) = random_id().ok().filter(|_| absent.len() * 2 < voters.len()) {
                let at = unix_millis();
                identity.ledger.founding = Some(Founding { at, id, absent });
            }
        });
    }

    /// If the table of peer records is full, removes the records of nodes that are not in
    /// `members`.
    pub(crate) fn prune(&self, members: &BTreeSet<EncodedId>) {
        self.change(|identity| {
            if identity.ledger.peers.len() >= RECORDS_MAX {
                identity
                    .ledger
                    .peers
                    .retain(|name, _| members.contains(name));
            }
        });
    }
}

impl State {
    /// Revokes a peer's admission unless this node's records still show the run of the peer's
    /// process that was admitted. For example, a peer loses its admission when it restarts.
    fn revoke_outdated(&mut self) {
        let peers = &self.identity.ledger.peers;
        self.admitted.retain(|name, (_, nonce)| {
            let history = peers.get(name).and_then(Record::history);
            history.is_some_and(|history| history.nonce() == *nonce)
        });
    }
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gate").finish_non_exhaustive()
    }
}

pub(crate) fn random_id() -> io::Result<u128> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(random_failed)?;
    Ok(u128::from_be_bytes(bytes))
}

fn random_failed(error: getrandom::Error) -> io::Error {
    io::Error::other(format!("the random number generator failed: {error}"))
}

pub(crate) fn unix_millis() -> u64 {
    let since_epoch = system_clock::wall().unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}
