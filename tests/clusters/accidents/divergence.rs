//! Plays a round in which the states of some nodes go wrong, and checks that no node loses its own.

use std::time::Duration;

use aqueduct_testkit::random::Random;
use tokio::time::{Instant, sleep};

use super::clients::Client;
use super::driver::{Operator, Run};
use super::map::NOISE;
use super::process::{POLL, Status};

/// How long the states are watched once every node has reported the difference.
const WATCHED_FOR: Duration = Duration::from_secs(2);

/// The nodes whose program goes wrong, all in the same way.
#[derive(Clone, Copy, Debug)]
pub(super) enum Diverging {
    /// The leader, or the head.
    Leader,
    Follower,
    /// A majority without the leader.
    Majority,
}

pub(super) fn draw(random: &mut Random) -> Diverging {
    [Diverging::Leader, Diverging::Follower, Diverging::Majority][random.below(3)]
}

impl<O: Operator> Run<O> {
    /// The difference stays for the later rounds.
    pub(super) async fn diverge(&mut self, diverging: Diverging) -> Result<(), String> {
        let (site, hosts) = (&self.site, self.site.ids().count());
        let leader = loop {
            match self.current_leader() {
                Some(leader) => break leader,
                None => sleep(POLL).await,
            }
        };
        let followers = site.ids().filter(|id| *id != leader);
        let wrong = match diverging {
            Diverging::Leader => vec![leader],
            Diverging::Follower => followers.take(1).collect(),
            Diverging::Majority => followers.take(hosts / 2 + 1).collect(),
        };
        site.journal
            .note(format!("node {leader} leads, and {wrong:?} go wrong"));
        let noise = |id| u64::from(wrong.contains(&id));
        wrong.iter().for_each(|id| site.set_noise(*id, 1));
        while site
            .ids()
            .any(|id| site.status(id).noise != Some(noise(id)))
        {
            sleep(POLL).await;
        }

        let majority = u64::from(wrong.len() > hosts / 2);
        let mut reported_at = None;
        loop {
            let nodes = Vec::from_iter(site.ids().map(|id| (id, site.status(id))));
            let is_intact =
                |(id, it): &&(u64, Status)| it.is_member && it.noise == Some(noise(*id));
            if let Some((id, _)) = nodes.iter().find(|it| !is_intact(it)) {
                return Err(format!("node {id} has lost its state or its membership"));
            }
            let leader = self.current_leader();
            if nodes.iter().all(|it| it.1.reports_difference)
                && let Some(leader) = leader.filter(|it| !O::HANDS_OVER || noise(*it) == majority)
                && reported_at.get_or_insert_with(Instant::now).elapsed() > WATCHED_FOR
            {
                return self.all_read(noise(leader)).await;
            }
            sleep(POLL).await;
        }
    }

    fn current_leader(&self) -> Option<u64> {
        let mut ids = self.site.ids();
        ids.find(|id| self.site.status(*id).leads.is_some())
    }

    /// Checks that a read at any node gives the leader's noise.
    async fn all_read(&self, noise: u64) -> Result<(), String> {
        for id in self.site.ids() {
            let target = O::target(&self.site, id..=id);
            let read = loop {
                if let Some(client) = O::Client::connect(&target).await
                    && let Ok(read) = client.get(NOISE).await
                {
                    break read;
                }
                sleep(POLL).await;
            };
            if read != Some(noise) {
                return Err(format!(
                    "node {id} answers {read:?}, and the leader has {noise}"
                ));
            }
        }
        Ok(())
    }
}
