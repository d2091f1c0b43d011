//! The operator of a Raft cluster, who follows OPERATIONS for the store and RAFT for a `RaftNode`.

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aqueduct_raft::internal::{Members, RestoreError};
use aqueduct_raft::{RaftProfile, RefusalCause};
use aqueduct_testkit::random::Random;
use tokio::time::{Instant, sleep, timeout};

use super::clients::{Client, Clients};
use super::driver::Operator;
use super::process::{Advice, Node, POLL, Settings};
use super::site::{Origin, Site};
use super::steps::{IDS, shuffled};

/// How long the operator waits for a leader before a recovery, and for a new node to catch up.
const PATIENCE: Duration = Duration::from_secs(5);
/// The time between two commands, in which the other nodes can restart and elect a leader.
const TYPING: Duration = Duration::from_secs(3);

/// The commands of a system that is built on Raft.
pub(super) trait Quorum: Node {
    type Client: Client;

    fn target(site: &Site<Self>) -> <Self::Client as Client>::Target;
    async fn change(site: &Site<Self>, change: Members) -> Result<(), String>;
    async fn back_up(site: &Site<Self>, file: &Path) -> bool;
    async fn restore(settings: &Settings, file: &Path);
    /// Returns the members of the new cluster.
    async fn recover(settings: &Settings, lost: &[u64]) -> Result<Vec<u64>, NotRecovered>;
}

pub(super) struct NotRecovered {
    message: String,
    /// The node that has newer data.
    newer: Option<u64>,
    /// The node that has the data of another founding.
    foreign: Option<u64>,
}

impl<B, N: std::error::Error> From<RestoreError<B, N>> for NotRecovered {
    fn from(error: RestoreError<B, N>) -> Self {
        let (newer, foreign) = match error {
            RestoreError::NewerSurvivor(id) => (Some(id), None),
            RestoreError::OtherFounding { id, .. } => (None, Some(id)),
            _ => (None, None),
        };
        let message = error.to_string();
        NotRecovered {
            message,
            newer,
            foreign,
        }
    }
}

/// Returns what the message of a refused node advises.
pub(super) fn advice(cause: RefusalCause) -> Advice {
    match cause {
        RefusalCause::Superseded | RefusalCause::RestoredTwice => Advice::StartEmpty,
        _ => Advice::Replace,
    }
}

/// Returns timeouts that tolerate a busy machine.
pub(super) fn profile() -> RaftProfile {
    RaftProfile::from_measured(Duration::ZERO, Duration::from_millis(150))
}

pub(super) struct QuorumOperator<Q> {
    clients: Clients,
    random: Random,
    /// The last backup, and its mark.
    backup: (PathBuf, u64),
    /// The nodes that may have been removed, and have yet to be added.
    removed: BTreeSet<u64>,
    leaderless_since: Option<Instant>,
    system: PhantomData<Q>,
}

impl<Q: Quorum> Operator for QuorumOperator<Q> {
    type Node = Q;
    type Client = Q::Client;
    const UNNOTICED_COPIES: usize = 2;

    fn new(_: &mut Site<Q>, clients: Clients, random: Random) -> Self {
        QuorumOperator {
            clients,
            random,
            backup: Default::default(),
            removed: BTreeSet::new(),
            leaderless_since: None,
            system: PhantomData,
        }
    }

    fn target(site: &Site<Q>) -> <Q::Client as Client>::Target {
        Q::target(site)
    }

    async fn back_up(&mut self, site: &mut Site<Q>) -> bool {
        (self.backup, self.leaderless_since) = ((site.new_path(), self.clients.mark()), None);
        Q::back_up(site, &self.backup.0).await
    }

    /// The operator sometimes forgets to empty the directory of one node.
    async fn restore(&mut self, site: &mut Site<Q>) {
        let forgotten = [None, None, Some(2), Some(3)][self.random.below(4)];
        site.journal.note(format!("  it forgets {forgotten:?}"));
        for id in IDS {
            site.kill(id).await;
            if Some(id) != forgotten {
                site.start_afresh(id).await;
            }
        }
        Q::restore(site.settings(1), &self.backup.0).await;
        self.clients.accept_loss(self.backup.1);
        self.removed.clear();
    }

    async fn remove(&mut self, site: &mut Site<Q>, id: u64) {
        site.kill(id).await;
        if let Err(why) = self.try_remove(site, id).await {
            site.journal.note(format!("  that fails: {why}"));
        }
    }

    async fn replace(&mut self, site: &mut Site<Q>, id: u64) {
        if let Err(why) = self.try_replace(site, id).await {
            site.journal.note(format!("  that fails: {why}"));
        }
    }

    async fn follow_advice(&mut self, site: &mut Site<Q>) {
        for id in IDS {
            if site.advice(id).is_some() && site.find_directory(id).await {
                self.leaderless_since = None;
                return;
            }
        }
        if voters(site).is_none() {
            let since = self.leaderless_since.get_or_insert_with(Instant::now);
            if since.elapsed() > PATIENCE {
                self.leaderless_since = None;
                self.on_no_leader(site).await;
            }
            return;
        }
        self.leaderless_since = None;
        for id in shuffled(&mut self.random) {
            if site.advice(id) == Some(Advice::StartEmpty) {
                site.journal.note(format!("the operator empties node {id}"));
                return site.start_afresh(id).await;
            } else if site.advice(id).is_some() || self.removed.contains(&id) {
                site.journal
                    .note(format!("the operator replaces node {id}"));
                return self.replace(site, id).await;
            }
        }
    }

    fn is_done(&self) -> bool {
        self.removed.is_empty()
    }
}

impl<Q: Quorum> QuorumOperator<Q> {
    async fn try_remove(&mut self, site: &Site<Q>, id: u64) -> Result<Vec<u64>, String> {
        let mut voters = until(|| voters(site)).await.ok_or("there is no leader")?;
        voters.retain(|it| *it != id);
        self.removed.insert(id);
        let change = Members::Change {
            voters: voters.clone(),
        };
        Q::change(site, change).await?;
        Q::change(site, Members::RemoveLearner { id }).await?;
        Ok(voters)
    }

    async fn try_replace(&mut self, site: &mut Site<Q>, id: u64) -> Result<(), String> {
        site.kill(id).await;
        let mut voters = self.try_remove(site, id).await?;
        let addr = site.settings(id).members[&id].clone();
        Q::change(site, Members::AddLearner { id, addr }).await?;
        site.start_afresh(id).await;
        site.start(id);
        let caught_up = until(|| (site.status(id).mark > 0).then_some(()));
        caught_up.await.ok_or("it does not catch up")?;
        voters.push(id);
        Q::change(site, Members::Change { voters }).await?;
        self.removed.remove(&id);
        Ok(())
    }

    /// Recovers the cluster if a majority is lost for good.
    async fn on_no_leader(&mut self, site: &mut Site<Q>) {
        for id in IDS {
            if site.find_directory(id).await {
                return;
            }
        }
        let mut lost = Vec::from_iter(IDS.into_iter().filter(|id| site.advice(*id).is_some()));
        let is_intact = |id: &u64| {
            site.origin(*id) == Origin::Current && !lost.contains(id) && !self.removed.contains(id)
        };
        if IDS.into_iter().filter(is_intact).count() >= 2 {
            return;
        }
        // Any survivor that runs will do, because the command names a better one.
        let survivors = shuffled(&mut self.random).into_iter();
        let survivors = survivors.filter(|id| site.mark(*id) > 0);
        let mut next = survivors.max_by_key(|id| match lost.contains(id) {
            true => site.mark(*id),
            false => u64::MAX,
        });
        while let Some(id) = next.take() {
            lost.retain(|it| *it != id);
            let note = format!("the operator recovers from node {id} without {lost:?}");
            site.journal.note(note);
            site.stop(id, true).await;
            sleep(TYPING).await;
            let failure = match Q::recover(site.settings(id), &lost).await {
                Ok(members) => return self.on_recovered(site, id, &members).await,
                Err(failure) => failure,
            };
            (site.journal).note(format!("  that fails: {}", failure.message));
            next = failure.newer;
            // Only the operator knows which of two foundings is the later one.
            if let Some(other) = failure.foreign {
                let [earlier, later] = match site.mark(id) < site.mark(other) {
                    true => [id, other],
                    false => [other, id],
                };
                site.kill(earlier).await;
                lost.push(earlier);
                next = Some(later);
            } else {
                site.start(id);
            }
        }
    }

    async fn on_recovered(&mut self, site: &mut Site<Q>, survivor: u64, members: &[u64]) {
        // Each acknowledged write is in two directories.
        if site.destroyed >= 2 {
            let kept = Vec::from_iter(IDS.into_iter().filter(|id| !self.removed.contains(id)));
            let mark = site.best_mark(&kept).max(site.mark(survivor));
            self.clients.accept_loss(mark);
        }
        self.removed = IDS.into_iter().filter(|id| !members.contains(id)).collect();
        for id in IDS.into_iter().filter(|id| *id != survivor) {
            site.start_afresh(id).await;
        }
    }
}

/// Returns the voters, if a node leads.
fn voters<Q: Quorum>(site: &Site<Q>) -> Option<Vec<u64>> {
    IDS.into_iter().find_map(|id| site.status(id).leads)
}

async fn until<T>(found: impl Fn() -> Option<T>) -> Option<T> {
    let waiting = async {
        loop {
            match found() {
                Some(found) => return found,
                None => sleep(POLL).await,
            }
        }
    };
    timeout(PATIENCE, waiting).await.ok()
}
