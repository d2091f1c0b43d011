//! [`Gate`]: tracks which peers may exchange Raft messages with this node. It also stores the
//! node's ledger (its records of its own and its peers' data directories) in the log file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aqueduct_net::system_clock;
use aqueduct_rpc::msg::{Codec, Hello, Postcard};
use openraft::RaftTypeConfig;
use tokio::sync::{Notify, watch};

use crate::admission::{Activity, Decision, IdentityRecord, decide, merge_peer_ledger};
use crate::history::{EncodedId, History, Owner, RECORDS_MAX, Record};
use crate::ledger::{Founding, Ledger, Predecessor};
use crate::log::{LogLink, RedbLog};
use crate::refusal::{Refusal, RefusalCause};

/// The HELLO feature bit of a node that supports IDENTIFY.
pub(crate) const IDENTIFY_FEATURE: u32 = 1;

pub(crate) struct Gate {
    pub(crate) log: Arc<dyn LogLink>,
    /// Formats an encoded node ID.
    format_id: fn(&[u8]) -> String,
    state: Mutex<State>,
    /// Notified when this node's records of data directories (its ledger) have a change that peers
    /// should receive at once.
    pub(crate) changed: Notify,
    pub(crate) refusal: watch::Sender<Option<Refusal>>,
}

struct State {
    identity: IdentityRecord,
    /// This node's records of data directories (its ledger) as they are on disk, if they have been
    /// written since the node started.
    saved: Option<Ledger>,
    /// For each admitted peer, two random numbers that identify its running process: the
    /// incarnation from its HELLO message, and the nonce that it recorded in its data directory at
    /// its latest start.
    admitted: BTreeMap<EncodedId, (u64, u64)>,
    /// The peers that are admitted without a check, because they keep no ledger for this Raft
    /// group. The value is the incarnation (random startup number) from the peer's HELLO.
    exempt: BTreeMap<EncodedId, u64>,
}

impl Gate {
    /// Records a new run (a start of the node) in the ledger. The run is written to disk before the
    /// first identity record is sent.
    pub(crate) fn new(
        name: EncodedId,
        log: Arc<dyn LogLink>,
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
            refusal: watch::Sender::new(None),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the state, and updates it from the log.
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

    /// Returns this node's identity record, once all of its contents are durable.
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

    /// Decides whether to admit a peer. Returns this node's identity record and the decision.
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
                // Persist that this directory is stale, because after a restart no peer may be able
                // to show it again.
                Decision::Stop(RefusalCause::Stale | RefusalCause::OriginalIsRunning) => {
                    identity.ledger.is_stale = true;
                }
                Decision::Stop(_) | Decision::Reject(_) => {}
            }
        });
        decision
    }

    /// Changes the ledger in memory. The change is saved before the next identity record is sent.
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

    /// Admits a peer without a check, because it keeps no records of data directories (no ledger)
    /// for this Raft group.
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
    /// Such a node has forgotten its votes. It may vote again once its log has the entries that
    /// removed it from the cluster. Its log is then newer than that of any candidate from the
    /// earlier membership, so it refuses them all.
    pub(crate) fn may_vote(&self) -> bool {
        self.read(|identity| {
            identity.ledger.history.position().entries >= identity.ledger.readmitted_at
        })
    }

    pub(crate) fn stop(&self, cause: RefusalCause, peer: &[u8]) {
        let peer = (self.format_id)(peer);
        self.refusal.send_modify(|refusal| {
            refusal.get_or_insert(Refusal { cause, peer });
        });
    }

    /// Refuses a node's ID until it is readmitted.
    pub(crate) fn bar_id(&self, name: &[u8]) {
        self.change(|identity| {
            if let Some(record) = identity.ledger.peers.get_mut(name) {
                record.owner = Owner::Barred;
            }
        });
    }

    /// Lets any data directory take over the ID of a former member.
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
    /// created clusters. Does nothing if it has one, or if this leader lacks records of a majority
    /// of the voters.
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

    /// Removes former members from the peer table if it is full.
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
    /// Revokes the admission of each peer whose latest recorded start differs from the start that
    /// was admitted, for example because the peer has restarted.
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

impl<C: RaftTypeConfig> RedbLog<C> {
    /// Returns the cluster's founding ID as of when the log was opened. This is a random number,
    /// chosen by the first leader, that distinguishes separately created clusters. If the log's
    /// cluster has not had a leader yet, returns the ID of the cluster that it
    /// [supersedes](RedbLog::supersede).
    pub fn founding_id(&self) -> Option<u128> {
        let ledger = self.link().as_opened().0?;
        ledger.founding_id().or_else(|| ledger.predecessor?.id)
    }

    /// Marks a new log as the start of a new cluster, which replaces the cluster with this founding
    /// ID.
    ///
    /// Use it to restore a backup, and reopen the log before starting Raft. Nodes of the replaced
    /// cluster stop when they meet a node of the new one.
    ///
    /// # Errors
    /// If the log cannot be written.
    ///
    /// # Cancel safety
    /// A write that has started still completes.
    pub async fn supersede(&self, founding_id: Option<u128>) -> io::Result<()> {
        let mut ledger = Ledger::new(History::new(random_id()?, 0));
        ledger.predecessor = Some(Predecessor {
            id: founding_id,
            at: unix_millis(),
        });
        self.link().save(&ledger).await.map_err(io::Error::other)
    }
}

/// Encodes a node ID. If that fails, the result is empty and matches no node.
pub(crate) fn encode_id(id: &impl serde::Serialize) -> EncodedId {
    Postcard.encode(id).map(Vec::from).unwrap_or_default()
}

fn random_id() -> io::Result<u128> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(random_failed)?;
    Ok(u128::from_be_bytes(bytes))
}

fn random_failed(error: getrandom::Error) -> io::Error {
    io::Error::other(format!("the random number generator failed: {error}"))
}

fn unix_millis() -> u64 {
    let since_epoch = system_clock::wall().unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}
