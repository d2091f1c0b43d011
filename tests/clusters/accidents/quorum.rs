//! The operator of a Raft cluster, who follows OPERATIONS.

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
use super::steps::{Founding, Original, shuffled};

/// How long the operator waits for a leader before a recovery, and for a new node to catch up.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How many times as long it waits for a new node while it sees no fault, because the host may be busy.
const CATCH_UP_WAITS: usize = 6;
/// The time between two commands, in which the other nodes can restart and elect a leader.
const TYPING: Duration = Duration::from_secs(3);
/// The entries that node 1 writes while it is the only member.
const ENTRIES_ALONE: u64 = 50;

/// The commands of a system that is built on Raft.
pub(super) trait Quorum: Node {
    type Client: Client;

    fn target(
        site: &Site<Self>,
        ids: impl Iterator<Item = u64>,
    ) -> <Self::Client as Client>::Target;
    async fn change(site: &Site<Self>, change: Members) -> Result<(), String>;
    async fn back_up(site: &Site<Self>, file: &Path) -> bool;
    async fn restore(settings: &Settings, file: &Path);
    /// Returns the members of the new cluster.
    async fn recover(settings: &Settings, lost: &[u64]) -> Result<Vec<u64>, NotRecovered>;
}

pub(super) struct NotRecovered {
    pub(super) message: String,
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

/// Returns timeouts that tolerate a busy machine. Appends are small, so that a fault can hit a node
/// that has a part of the log.
pub(super) fn profile() -> RaftProfile {
    let mut profile = RaftProfile::from_measured(Duration::ZERO, Duration::from_millis(80));
    profile.payload_entries = 4;
    profile
}

pub(super) struct QuorumOperator<Q> {
    clients: Clients,
    random: Random,
    /// The last backup, and its mark.
    backup: (PathBuf, u64),
    /// The nodes that may have been removed, and have yet to be added.
    removed: BTreeSet<u64>,
    /// The sets of voters that may be in force. There are several after an interrupted change.
    voters: Vec<Vec<u64>>,
    leaderless_since: Option<Instant>,
    system: PhantomData<Q>,
}

impl<Q: Quorum> Operator for QuorumOperator<Q> {
    type Node = Q;
    type Client = Q::Client;
    const UNNOTICED_COPIES: usize = 2;
    const HANDS_OVER: bool = true;

    fn new(site: &mut Site<Q>, clients: Clients, random: Random) -> Self {
        QuorumOperator {
            clients,
            random,
            backup: Default::default(),
            removed: BTreeSet::new(),
            voters: vec![site.ids().collect()],
            leaderless_since: None,
            system: PhantomData,
        }
    }

    fn target(site: &Site<Q>, ids: impl Iterator<Item = u64>) -> <Q::Client as Client>::Target {
        Q::target(site, ids)
    }

    async fn found(&mut self, site: &mut Site<Q>, founding: Founding) {
        let all = site.settings(1).members.clone();
        match founding {
            Founding::Together => return,
            Founding::Grown => {}
            Founding::Recovered => {
                site.ids().for_each(|id| site.start(id));
                while site.mark(1) == 0 {
                    sleep(POLL).await;
                }
                for id in site.ids().skip(1) {
                    site.wipe(id, Original::Destroyed).await;
                }
                site.stop(1, true).await;
            }
        }
        site.settings_mut(1).members.retain(|id, _| *id == 1);
        if founding == Founding::Recovered {
            let lost = Vec::from_iter(site.ids().skip(1));
            while let Err(failure) = Q::recover(site.settings(1), &lost).await {
                site.journal.note(format!("  {}", failure.message));
                sleep(POLL).await;
            }
        }
        self.on_recovered(site, 1, &[1]).await;
        site.start(1);
        let target = Q::target(site, 1..=1);
        self.clients.visit::<Q::Client>(&target).await;
        Clients::fill::<Q::Client>(&target, ENTRIES_ALONE).await;
        site.settings_mut(1).members = all;
    }

    fn leader(site: &Site<Q>) -> Option<u64> {
        leader(site)
    }

    /// Looks for sound nodes that all reach each other, and are a majority of each set of voters.
    fn promises_writes(&self, site: &Site<Q>, _: &[u64]) -> bool {
        let sound = Vec::from_iter(site.ids().filter(|id| site.is_sound(*id)));
        (0..1_u32 << sound.len()).any(|subset| {
            let chosen = sound
                .iter()
                .enumerate()
                .filter(|it| subset >> it.0 & 1 == 1);
            let ids = Vec::from_iter(chosen.map(|it| *it.1));
            let count = |voters: &[u64]| voters.iter().filter(|id| ids.contains(id)).count();
            site.faults.are_connected(&ids) && self.voters.iter().all(|it| count(it) * 2 > it.len())
        })
    }

    async fn leave(&mut self, site: &mut Site<Q>, ids: &[u64]) {
        let voters = site.ids().filter(|id| !ids.contains(id)).collect();
        if let Err(why) = self.set_voters(site, voters).await {
            site.journal.note(format!("  that fails: {why}"));
        }
    }

    async fn back_up(&mut self, site: &mut Site<Q>) -> bool {
        (self.backup, self.leaderless_since) = ((site.new_path(), self.clients.mark()), None);
        Q::back_up(site, &self.backup.0).await
    }

    /// The operator sometimes forgets to empty the directory of one node.
    async fn restore(&mut self, site: &mut Site<Q>) {
        let forgotten = [None, None, Some(2), Some(3)][self.random.below(4)];
        site.journal.note(format!("  it forgets {forgotten:?}"));
        for id in site.ids() {
            site.kill(id).await;
            if Some(id) != forgotten {
                site.start_afresh(id).await;
            }
        }
        Q::restore(site.settings(1), &self.backup.0).await;
        self.clients.accept_loss(self.backup.1);
        self.removed.clear();
        self.voters = vec![site.ids().collect()];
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
        for id in site.ids() {
            if site.advice(id).is_some() && site.find_directory(id).await {
                self.leaderless_since = None;
                return;
            }
        }
        let Some(voters) = voters(site) else {
            let since = self.leaderless_since.get_or_insert_with(Instant::now);
            if since.elapsed() > WAIT_TIMEOUT && site.may_lose_data {
                self.leaderless_since = None;
                self.on_no_leader(site).await;
            }
            return;
        };
        self.leaderless_since = None;
        let is_kept = |id: &u64| voters.contains(id) && site.advice(*id).is_none();
        if !site.may_lose_data && self.removed.iter().any(is_kept) {
            site.journal
                .note(format!("the operator confirms {voters:?}"));
            return drop(self.set_voters(site, voters).await);
        }
        for id in shuffled(site.ids(), &mut self.random) {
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
    async fn set_voters(&mut self, site: &Site<Q>, voters: Vec<u64>) -> Result<(), String> {
        let others = || site.ids().filter(|id| !voters.contains(id));
        self.removed.extend(others());
        self.voters.push(voters.clone());
        let change = Members::Change {
            voters: voters.clone(),
        };
        Q::change(site, change).await?;
        self.removed = others().collect();
        self.voters = vec![voters];
        Ok(())
    }

    async fn try_remove(&mut self, site: &Site<Q>, id: u64) -> Result<Vec<u64>, String> {
        let mut voters = until(|| voters(site)).await.ok_or("there is no leader")?;
        voters.retain(|it| *it != id);
        self.set_voters(site, voters.clone()).await?;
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
        let mark = leader(site).map_or(1, |it| site.status(it).mark.max(1));
        let mut waits = 0..CATCH_UP_WAITS;
        while (until(|| (site.status(id).mark >= mark).then_some(())).await).is_none() {
            let is_hopeless = site.faults.latest().is_some() || site.advice(id).is_some();
            if is_hopeless || leader(site).is_none() || waits.next().is_none() {
                return Err("it does not catch up".into());
            }
        }
        voters.push(id);
        self.set_voters(site, voters).await
    }

    /// Recovers the cluster if a majority is lost for good.
    async fn on_no_leader(&mut self, site: &mut Site<Q>) {
        for id in site.ids() {
            if site.find_directory(id).await {
                return;
            }
        }
        let mut lost = Vec::from_iter(site.ids().filter(|id| site.advice(*id).is_some()));
        let is_intact = |id: &u64| {
            site.origin(*id) == Origin::Current && !lost.contains(id) && !self.removed.contains(id)
        };
        if site.ids().filter(is_intact).count() >= 2 {
            return;
        }
        // Any survivor that runs will do, because the command names a better one.
        let survivors = shuffled(site.ids(), &mut self.random).into_iter();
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
            let kept = Vec::from_iter(site.ids().filter(|id| !self.removed.contains(id)));
            let mark = site.best_mark(&kept).max(site.mark(survivor));
            self.clients.accept_loss(mark);
        }
        self.removed = site.ids().filter(|id| !members.contains(id)).collect();
        self.voters = vec![members.into()];
        for id in site.ids().filter(|id| *id != survivor) {
            site.start_afresh(id).await;
        }
    }
}

/// Returns a node that leads. One without a fault is more likely to be right about that.
pub(super) fn leader<Q: Quorum>(site: &Site<Q>) -> Option<u64> {
    let leaders = site.ids().filter(|id| site.status(*id).leads.is_some());
    leaders.max_by_key(|id| site.is_sound(*id))
}

/// Returns the voters, if a node leads.
fn voters<Q: Quorum>(site: &Site<Q>) -> Option<Vec<u64>> {
    site.status(leader(site)?).leads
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
    timeout(WAIT_TIMEOUT, waiting).await.ok()
}
