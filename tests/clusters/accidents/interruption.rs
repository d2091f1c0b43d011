//! Plays one [`Trouble`], and checks that writes succeed whenever the manual promises that.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::clients::Clients;
use super::driver::{Operator, Run};
use super::faults::{Fault, Faults};
use super::process::POLL;
use super::trouble::{Blow, Moment, Procedure, Role, Trouble};

/// A write must succeed within this time. It is 25 election timeouts, or 20 leases of a chain.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long faults are in force before the cluster is tried. It outlasts an election.
const SETTLING: Duration = Duration::from_millis(1_200);
/// For this long before a host goes down, what it sends no longer arrives.
const LAST_PACKETS: Duration = Duration::from_millis(100);
/// With the shortest interval between snapshots, a node that has missed these needs one.
const MISSED_ENTRIES: u64 = 30;

impl<O: Operator> Run<O> {
    pub(super) async fn interrupt(&mut self, trouble: &Trouble) -> Result<(), String> {
        self.site.begin_round(false);
        let (faults, journal) = (self.site.faults.clone(), self.site.journal.clone());
        let id_of = self.roles().await;
        let mut subjects = vec![id_of(trouble.subject)];
        journal.note(format!("node {} leads; {trouble:?}", id_of(Role::Leader)));
        match trouble.procedure {
            Procedure::LeaveWith(other) => subjects.push(id_of(other)),
            Procedure::CatchUp => self.let_fall_behind(subjects[0]).await,
            _ => {}
        }
        if let Some((role, fault)) = trouble.background {
            journal.note(format!("node {} is {fault:?}", id_of(role)));
            faults.begin(id_of(role), fault);
        }
        let is_over = Notify::new();
        let striking = async {
            if let Moment::Sync(role, number) = trouble.moment {
                let machine = faults.machine(id_of(role));
                tokio::select! {
                    () = machine.hold_sync(number) => {}
                    () = is_over.notified() => {}
                }
                // The faults without a delay begin before this thread waits again.
                tokio::task::spawn_local(async move { machine.release_sync() });
            }
            let blows = trouble.blows.iter().map(async |blow| {
                sleep_unless_zero(blow.delay).await;
                journal.note(format!("node {} is {:?}", id_of(blow.at), blow.fault));
                strike(&faults, id_of(blow.at), blow).await;
            });
            join_all(blows).await;
        };
        let performing = async {
            self.perform(trouble.procedure, &subjects).await;
            journal.note("the procedure is over");
            is_over.notify_one();
        };
        tokio::join!(biased; striking, performing);

        let struck = trouble.blows.iter().map(|it| (it.at, it.fault));
        let struck = struck.chain(trouble.background);
        subjects.extend(struck.flat_map(|(role, it)| faults.concerned(id_of(role), it)));
        let spared = Vec::from_iter(self.site.ids().filter(|id| !subjects.contains(id)));
        sleep(SETTLING).await;
        while let Some((id, fault)) = faults.latest() {
            self.try_cluster(&spared).await?;
            journal.note(format!("node {id} is no longer {fault:?}"));
            faults.end(id, fault);
        }
        self.try_cluster(&spared).await
    }

    /// Returns a function that gives the ID of the node with a role.
    async fn roles(&self) -> impl Fn(Role) -> u64 + use<O> {
        let leader = loop {
            match O::leader(&self.site) {
                Some(leader) => break leader,
                None => sleep(POLL).await,
            }
        };
        let followers = Vec::from_iter(self.site.ids().filter(|id| *id != leader));
        move |role| match role {
            Role::Leader => leader,
            Role::Founder => 1,
            Role::Follower(number) => followers[number % followers.len()],
        }
    }

    async fn let_fall_behind(&mut self, id: u64) {
        self.site.kill(id).await;
        let target = O::target(&self.site, self.site.ids().filter(|it| *it != id));
        self.clients.visit::<O::Client>(&target).await;
        Clients::fill::<O::Client>(&target, MISSED_ENTRIES).await;
        sleep(SETTLING).await;
    }

    async fn perform(&mut self, procedure: Procedure, subjects: &[u64]) {
        let (site, id) = (&mut self.site, subjects[0]);
        match procedure {
            Procedure::None => {}
            Procedure::Replace => self.operator.replace(site, id).await,
            Procedure::Leave | Procedure::LeaveWith(_) => self.operator.leave(site, subjects).await,
            Procedure::Restart | Procedure::CatchUp => {
                site.stop(id, true).await;
                site.start(id);
            }
        }
        // What the procedure has set in motion goes on for a moment.
        sleep(SETTLING / 2).await;
    }

    /// Reads and writes at every node, so that one which wrongly serves is found too.
    async fn try_cluster(&self, spared: &[u64]) -> Result<(), String> {
        let is_promised = || self.operator.promises_writes(&self.site, spared);
        let mut visits = FuturesUnordered::from_iter(self.site.ids().map(async |id| {
            let target = O::target(&self.site, id..=id);
            self.clients.visit::<O::Client>(&target).await;
        }));
        let (begun, was_promised) = (Instant::now(), is_promised());
        let limit = [SETTLING, WRITE_TIMEOUT][usize::from(was_promised)];
        if timeout(limit, visits.next()).await.is_ok() {
            let took = begun.elapsed().as_secs_f64();
            (self.site.journal).note(format!("  a write succeeds after {took:.1} s"));
            let _ = timeout(SETTLING / 4, visits.count()).await;
        } else if was_promised && is_promised() {
            return Err(format!("no write within {WRITE_TIMEOUT:?}"));
        }
        Ok(())
    }
}

async fn strike(faults: &Faults, id: u64, blow: &Blow) {
    if blow.fault == Fault::Down {
        faults.begin(id, Fault::Mute);
        sleep(LAST_PACKETS).await;
        faults.begin(id, Fault::Down);
        // The process needs a moment to end.
        sleep(LAST_PACKETS).await;
        faults.end(id, Fault::Mute);
    } else {
        faults.begin(id, blow.fault);
    }
    if let Some(duration) = blow.duration {
        sleep(duration).await;
        faults.end(id, blow.fault);
    }
}

async fn sleep_unless_zero(time: Duration) {
    if !time.is_zero() {
        sleep(time).await;
    }
}
