//! Commands that change the membership.

use std::error::Error;
use std::time::Duration;

use aqueduct_kv::{Consistency, KvClient, NodeReport, NodeStatus, Probe};
use serde_json::json;

use super::cli::{Members, Nodes, check_address};
use super::refusal::with_refusal;
use crate::cluster::output::{Done, Output};

const POLL: Duration = Duration::from_millis(100);
/// How long a membership change waits to learn the old voters, which only its advice needs.
const OLD_VOTERS_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn run(command: Members, out: Output) -> Done {
    let (Members::AddLearner { nodes, .. }
    | Members::RemoveLearner { nodes, .. }
    | Members::ChangeMembership { nodes, .. }
    | Members::ReplaceMember { nodes, .. }
    | Members::SetAddress { nodes, .. }) = &command;
    let cluster = Cluster::new(nodes.clone(), out)?;
    let done = execute(command, &cluster, out).await;
    done.map_err(|error| with_refusal(error, &cluster.client))
}

async fn execute(command: Members, cluster: &Cluster, out: Output) -> Done {
    match command {
        Members::AddLearner { id, address, .. } => {
            cluster.check_destination(id, &address).await?;
            cluster.add(id, &address).await?;
            cluster.report_learner(id)
        }
        Members::RemoveLearner { id, .. } => {
            let members = cluster.current().await.map(|status| status.nodes);
            let text = if members.is_ok_and(|members| members.iter().all(|(it, _)| *it != id)) {
                out.warn(&format!("node {id} is not a member"));
                "there was nothing to remove".to_owned()
            } else {
                format!("node {id} was removed")
            };
            cluster.client.remove_learner(id).await?;
            out.print(text, json!({ "removed": id }))
        }
        Members::ChangeMembership { voters, .. } => cluster.change_membership(voters).await,
        Members::ReplaceMember { id, address, .. } => cluster.replace(id, address).await,
        Members::SetAddress { id, address, .. } => {
            cluster.check_destination(id, &address).await?;
            cluster.client.set_address(id, &address).await?;
            if cluster.client.status(&address).await.is_err() {
                out.warn(&format!("nothing answers at {address} yet"));
            }
            out.print(
                format!("node {id} is now at {address}"),
                json!({ "id": id, "address": address }),
            )
        }
    }
}

struct Cluster {
    client: KvClient,
    nodes: Nodes,
    out: Output,
}

impl Cluster {
    fn new(nodes: Nodes, out: Output) -> Result<Self, Box<dyn Error>> {
        let client = nodes.without_session()?;
        Ok(Cluster { client, nodes, out })
    }

    async fn revision(&self) -> Result<u64, Box<dyn Error>> {
        Ok(self
            .client
            .find("members", Consistency::Linearizable)
            .await?
            .applied_index)
    }

    /// Returns the status of a node that has applied everything committed so far.
    async fn current(&self) -> Result<NodeStatus, Box<dyn Error>> {
        Ok(self.current_node().await?.1)
    }

    /// Like [`Cluster::current`], with that node's address in `--nodes`.
    async fn current_node(&self) -> Result<(&str, NodeStatus), Box<dyn Error>> {
        let revision = self.revision().await?;
        for address in &self.nodes.nodes {
            let status = self.client.status(address).await.ok();
            if let Some(status) =
                status.filter(|it| it.applied_index >= revision && it.leader.is_some())
            {
                return Ok((address, status));
            }
        }
        Err("no node in --nodes is up to date".into())
    }

    /// Returns the ID of the node that runs at `address`. Fails if one runs there but cannot be
    /// asked.
    async fn running_at(&self, address: &str) -> Result<Option<u64>, String> {
        match self.client.probe(address).await {
            Probe::Running(status) => Ok(Some(status.id)),
            Probe::Closed | Probe::Unreachable(_) => Ok(None),
            Probe::Refused(why) => Err(format!("cannot tell which node runs at {address}: {why}")),
        }
    }

    /// Fails if a node with another ID responds at `address`. No response is not an error, because
    /// the node may be started later.
    async fn check_destination(&self, id: u64, address: &str) -> Done {
        check_address(address)?;
        match self.running_at(address).await? {
            Some(there) if there != id => {
                Err(format!("{address} is node {there}, not node {id}").into())
            }
            _ => Ok(()),
        }
    }

    async fn change_membership(&self, voters: Vec<u64>) -> Done {
        let advice = match tokio::time::timeout(OLD_VOTERS_TIMEOUT, self.current()).await {
            Ok(Ok(NodeStatus {
                voters: mut removed,
                ..
            })) => {
                removed.retain(|id| !voters.contains(id));
                (!removed.is_empty()).then(|| format!("stop the removed nodes {removed:?}"))
            }
            _ => Some("stop any nodes that were removed".to_owned()),
        };
        self.set_voters(voters).await?;
        if let Some(advice) = advice {
            self.out.warn(&format!(
                "{advice}; a node that has not learned of its removal answers --eventual reads with old data"
            ));
        }
        Ok(())
    }

    async fn set_voters(&self, voters: Vec<u64>) -> Done {
        self.client.change_membership(voters.clone()).await?;
        self.out.print(
            format!("the voters are now {voters:?}"),
            json!({ "voters": voters }),
        )
    }

    fn report_learner(&self, id: u64) -> Done {
        let text = format!("node {id} has caught up; make it a voter with change-membership");
        self.out.print(text, json!({ "learner": id }))
    }

    /// Adds a learner, and waits until it has applied every entry committed up to that point.
    async fn add(&self, id: u64, address: &str) -> Done {
        self.client.add_learner(id, address).await?;
        let (wanted, mut said) = (self.revision().await?, String::new());
        loop {
            self.check_not_refused(id).await?;
            let at = self.locate(id, address).await;
            let news = match self.client.status(at).await {
                Ok(it) if it.id != id => return self.check_destination(id, at).await,
                Ok(it) if it.applied_index >= wanted && self.is_same_cluster(at).await => {
                    return Ok(());
                }
                Ok(it) => format!(
                    "node {id} is at revision {}, and must reach {wanted}",
                    it.applied_index
                ),
                Err(_) => format!("node {id} is added; it does not answer at {address} yet"),
            };
            if news != said {
                self.out.progress(&news);
                said = news;
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Returns the address at which to ask a member. That is its stored one, unless only an address
    /// in `--nodes` leads to it from this host.
    async fn locate<'a>(&'a self, id: u64, stored: &'a str) -> &'a str {
        let listed = self.nodes.nodes.iter().map(String::as_str);
        for address in [stored].into_iter().chain(listed) {
            let status = self.client.status(address).await;
            if status.is_ok_and(|it| it.id == id) && self.is_same_cluster(address).await {
                return address;
            }
        }
        stored
    }

    async fn leader_report(&self) -> Option<NodeReport> {
        let status = self.current().await.ok()?;
        let (id, stored) = status.nodes.iter().find(|it| Some(it.0) == status.leader)?;
        let address = self.locate(*id, stored).await;
        let report = self.client.report(address).await.ok()?;
        self.is_same_cluster(address).await.then_some(report)
    }

    async fn founding_id(&self, address: &str) -> Option<u128> {
        self.client.report(address).await.ok()?.founding_id
    }

    /// Returns whether the node at `address` belongs to this cluster, by comparing the random IDs
    /// chosen when their clusters were created. Returns true if either ID is unknown.
    async fn is_same_cluster(&self, address: &str) -> bool {
        let ours = match self.current_node().await.ok() {
            Some((listed, _)) => self.founding_id(listed).await,
            None => None,
        };
        ours.zip(self.founding_id(address).await)
            .is_none_or(|(ours, theirs)| ours == theirs)
    }

    async fn check_not_refused(&self, id: u64) -> Done {
        let report = self.leader_report().await;
        let mut problems = report.into_iter().flat_map(|it| it.problems);
        match problems.find(|problem| problem.id == id && problem.is_refused) {
            Some(problem) => Err(format!(
                "node {id} is a learner now, but is {}. Stop it, move its directory away, and run `kv replace-member {id}`",
                problem.text
            ).into()),
            None => Ok(()),
        }
    }

    /// Removes a member and adds it again, so that a node with a new data directory can use its ID.
    async fn replace(&self, id: u64, address: Option<String>) -> Done {
        let status = self.current().await.map_err(|error| {
            format!("{error}. Replacing a member needs a majority; if that is lost for good, see `kv recover --help`")
        })?;
        let old = status
            .nodes
            .iter()
            .find(|(member, _)| *member == id)
            .map(|(_, address)| address);
        let address = address.or(old.cloned());
        let address = address.ok_or(format!(
            "node {id} is not a member; give its address to add it"
        ))?;
        self.check_destination(id, &address).await?;
        if let Some(old) = old.filter(|old| **old != address)
            && self.running_at(old).await? == Some(id)
        {
            return Err(format!("node {id} is still running at {old}; stop it first").into());
        }
        let was_voter = status.voters.contains(&id);
        let report = self.client.report(&address).await;
        if was_voter && report.is_ok_and(|it| it.is_serving) && self.is_same_cluster(&address).await
        {
            return Err(format!("node {id} is running and healthy; stop it first").into());
        }
        let mut voters: Vec<_> = status
            .voters
            .iter()
            .copied()
            .filter(|it| *it != id)
            .collect();
        if voters.is_empty() {
            return Err(
                format!("node {id} is the only voter, so no other node has its data").into(),
            );
        }
        if was_voter {
            self.client.change_membership(voters).await?;
            self.out.progress(&format!(
                "node {id} does not vote until it has caught up; once it has been added, start it with an empty directory"
            ));
        }
        self.client.remove_learner(id).await?;
        self.add(id, &address).await?;
        if !was_voter {
            return self.report_learner(id);
        }
        voters = self.current().await?.voters;
        voters.push(id);
        voters.sort_unstable();
        self.set_voters(voters).await
    }
}
