//! Runs one seed: its rounds of accidents and repairs, and the checks after each.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use aqueduct_testkit::random::Random;
use aqueduct_testkit::tier;
use tokio::task::LocalSet;
use tokio::time::{sleep, timeout};

use super::clients::{Client, Clients};
use super::divergence::{self, Diverging};
use super::process::{Journal, Node, POLL, Status};
use super::site::{Origin, Site};
use super::steps::{self, Founding, IDS, Layout, Step};
use super::trouble::{self, Trouble};

/// A leader collects each node's progress in one second, and passes it on in the next.
pub(super) const COPY_AGE: Duration = Duration::from_secs(3);
/// Only a cluster that stays broken takes this long.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs one of the three systems as its messages and its manual say.
pub(super) trait Operator: Sized {
    type Node: Node;
    type Client: Client;
    /// How many nodes must return to the same moment so that no other can notice.
    const UNNOTICED_COPIES: usize;
    /// Whether a leader hands over to a majority that has another state.
    const HANDS_OVER: bool;

    fn new(site: &mut Site<Self::Node>, clients: Clients, random: Random) -> Self;
    /// Returns what a client needs that is given these nodes.
    fn target(
        site: &Site<Self::Node>,
        ids: impl Iterator<Item = u64>,
    ) -> <Self::Client as Client>::Target;
    /// Creates the cluster, as far as that takes more than starting all nodes.
    async fn found(&mut self, site: &mut Site<Self::Node>, founding: Founding);
    fn leader(site: &Site<Self::Node>) -> Option<u64>;
    /// Returns whether the manual promises writes now. Nothing has happened to the `spared` nodes in
    /// this round.
    fn promises_writes(&self, site: &Site<Self::Node>, spared: &[u64]) -> bool;
    /// Returns whether it has succeeded.
    async fn back_up(&mut self, site: &mut Site<Self::Node>) -> bool;
    async fn restore(&mut self, site: &mut Site<Self::Node>);
    async fn remove(&mut self, site: &mut Site<Self::Node>, id: u64);
    /// Removes nodes that are running.
    async fn leave(&mut self, site: &mut Site<Self::Node>, ids: &[u64]);
    async fn replace(&mut self, site: &mut Site<Self::Node>, id: u64);
    /// Looks at the nodes, and takes the next step that they advise, if there is one.
    async fn follow_advice(&mut self, site: &mut Site<Self::Node>);
    /// Returns false while a procedure is unfinished.
    fn is_done(&self) -> bool;
}

/// All that a seed decides in advance.
pub(super) struct Plan {
    pub(super) layout: Layout,
    pub(super) rounds: Vec<Round>,
}

pub(super) enum Round {
    /// Nodes stop, and their directories have accidents.
    Outage(Vec<Step>),
    Trouble(Trouble),
    Divergence(Diverging),
}

impl Plan {
    /// Outages take every second round on three hosts. In the full tier, most seeds begin with a
    /// divergence.
    pub(super) fn draw<O: Operator>(seed: u64, rounds: usize) -> Self {
        let mut random = Random::stream(seed, 0);
        let layout = Layout::draw(&mut random);
        let round = |number| match number % 2 == 1 && layout.hosts == IDS.len() as u64 {
            true => Round::Outage(steps::draw(&mut random)),
            false => Round::Trouble(trouble::draw(&mut random)),
        };
        let mut rounds = Vec::from_iter((0..rounds).map(round));
        if O::Node::COMPARES_STATES && random.happens(tier(0.0, 0.75)) {
            rounds.insert(0, Round::Divergence(divergence::draw(&mut random)));
        }
        Plan { layout, rounds }
    }
}

/// Runs a seed, and prints what has happened if it fails.
pub(super) fn passes<O: Operator>(seed: u64, plan: &Plan) -> bool {
    let journal = Journal::new();
    let running =
        || crate::block_on_unguarded(LocalSet::new().run_until(run::<O>(seed, plan, &journal)));
    let result = catch_unwind(AssertUnwindSafe(running)).unwrap_or(Err("a panic".into()));
    match &result {
        Ok(()) => println!("seed {seed} passes"),
        Err(why) => println!("CLUSTER_SEED={seed} fails with {why}\n{}\n", journal.text()),
    }
    result.is_ok()
}

async fn run<O: Operator>(seed: u64, plan: &Plan, journal: &Journal) -> Result<(), String> {
    journal.note(format!("{:?}", plan.layout));
    let mut site = Site::new(plan.layout, journal.clone());
    let clients = Clients::new(journal.clone());
    let operator = O::new(&mut site, clients.clone(), Random::stream(seed, 3));
    let _tasks = clients.spawn::<O::Client>(&O::target(&site, site.ids()), seed);
    let mut run = Run {
        operator,
        site,
        clients,
    };
    let founding = async |it: &mut Run<O>| {
        it.operator.found(&mut it.site, plan.layout.founding).await;
        it.repair().await;
    };
    run.within_timeout(founding).await?;
    let mut outages = 0;
    for round in &plan.rounds {
        journal.note(format!("a round begins at write {}", run.clients.mark()));
        match round {
            Round::Outage(steps) => {
                run.suffer(steps, outages).await?;
                outages += 1;
            }
            Round::Divergence(diverging) => {
                let played = run.within_timeout(async |it| it.diverge(*diverging).await);
                played.await?.map_err(|why| run.describe(&why))?;
            }
            Round::Trouble(trouble) => {
                let tried = run.within_timeout(async |it| it.interrupt(trouble).await);
                tried.await?.map_err(|why| run.describe(&why))?;
            }
        }
        journal.note("the operator ends all faults, and starts all nodes");
        run.within_timeout(Run::repair).await?;
    }
    Ok(())
}

pub(super) struct Run<O: Operator> {
    pub(super) operator: O,
    pub(super) site: Site<O::Node>,
    pub(super) clients: Clients,
}

impl<O: Operator> Run<O> {
    async fn within_timeout<T>(
        &mut self,
        phase: impl AsyncFnOnce(&mut Self) -> T,
    ) -> Result<T, String> {
        let ended = timeout(REPAIR_TIMEOUT, phase(self)).await;
        self.clients.check()?;
        ended.map_err(|_| self.describe("no working cluster"))
    }

    fn describe(&self, failure: &str) -> String {
        let node = |id| format!("node {id}: {:?}", self.site.status(id));
        let nodes = Vec::from_iter(self.site.ids().map(node));
        format!("{failure}:\n{}", nodes.join("\n"))
    }

    /// Takes the steps of the outage with the number `round`.
    async fn suffer(&mut self, steps: &[Step], round: usize) -> Result<(), String> {
        self.within_timeout(Run::prepare).await?;
        for step in steps {
            if !self.is_undetectable(*step, round) {
                self.site.journal.note(format!("{step:?}"));
                self.within_timeout(async |it| it.take(*step, round).await)
                    .await?;
            }
        }
        Ok(())
    }

    /// Makes a backup and a copy of each directory, and waits until all nodes know that those are old.
    async fn prepare(&mut self) {
        self.site.begin_round(true);
        self.site.copy_directories();
        while !self.operator.back_up(&mut self.site).await {
            sleep(POLL).await;
        }
        self.until_healthy().await;
        sleep(COPY_AGE).await;
        self.until_healthy().await;
    }

    async fn repair(&mut self) {
        self.site.heal();
        self.until_healthy().await;
        let target = O::target(&self.site, self.site.ids());
        self.clients.read_all::<O::Client>(&target).await;
    }

    /// Follows the advice until all nodes are members, and have a new write.
    async fn until_healthy(&mut self) {
        let mark = self.clients.mark();
        loop {
            self.site.ids().for_each(|id| self.site.start(id));
            sleep(POLL).await;
            let nodes = Vec::from_iter(self.site.ids().map(|id| self.site.status(id)));
            let is_healthy = |it: &Status| it.is_member && it.mark > mark;
            if self.operator.is_done() && nodes.iter().all(is_healthy) {
                return;
            }
            self.operator.follow_advice(&mut self.site).await;
        }
    }

    /// See the documentation of the parent module.
    fn is_undetectable(&self, step: Step, round: usize) -> bool {
        let others = |id| IDS.into_iter().filter(move |it| *it != id);
        let is_empty = |id| self.site.origin(id) == Origin::Empty;
        match step {
            Step::Wipe(id, _) | Step::Replace(id) => others(id).all(is_empty),
            Step::PutBack(id, age, _) => {
                let moment = round.saturating_sub(age);
                let is_same = |it: &u64| matches!(self.site.origin(*it), Origin::Copy { round, .. } if round == moment);
                others(id).filter(is_same).count() + 1 >= O::UNNOTICED_COPIES
            }
            // An empty directory has no owner, so this would be a `Wipe`.
            Step::Swap(a, b) => is_empty(a) || is_empty(b),
            _ => false,
        }
    }

    async fn take(&mut self, step: Step, round: usize) {
        let site = &mut self.site;
        match step {
            Step::Kill(id) => site.kill(id).await,
            Step::ShutDown(id) => site.stop(id, true).await,
            Step::Start(id) => site.start(id),
            Step::Isolate(id) => site.isolate(id),
            Step::Heal => site.heal(),
            Step::Wait(time) => sleep(time).await,
            Step::Wipe(id, original) => site.wipe(id, original).await,
            Step::PutBack(id, age, original) => {
                site.put_back(id, round.saturating_sub(age), original).await;
            }
            Step::Swap(a, b) => site.swap(a, b).await,
            Step::Remove(id) => self.operator.remove(site, id).await,
            Step::Replace(id) => self.operator.replace(site, id).await,
            Step::Restore => self.operator.restore(site).await,
        }
    }
}
