//! Commands that change the membership.
//!
//! They ask the leader about a member, because the operator's host may reach only one node.

use std::error::Error;
use std::time::Duration;

use aqueduct_kv::internal::{Contact, MemberState, current_status, member_state};
use aqueduct_kv::{Consistency, KvClient, NodeStatus};
use serde_json::json;
use tokio::time::timeout;

use super::cli::{Members, check_address, inert};
use super::refusal::with_refusal;
use crate::cluster::output::{Done, Output};

const POLL: Duration = Duration::from_millis(100);
/// The default time for a node to be started and to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(10);
/// How long a command waits for facts that only its advice needs.
const ADVICE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that the whole command gets beyond its timeout. A request with the same timeout then fails
/// first, and its error names the cause.
const LAST_REQUEST: Duration = Duration::from_millis(250);

pub(crate) async fn run(command: Members, out: Output) -> Done {
    let (Members::AddLearner { nodes, .. }
    | Members::RemoveLearner { nodes, .. }
    | Members::ChangeMembership { nodes, .. }
    | Members::ReplaceMember { nodes, .. }
    | Members::SetAddress { nodes, .. }) = &command;
    let limit = match (&command, nodes.timeout) {
        (Members::AddLearner { .. } | Members::ReplaceMember { .. }, None) => CATCH_UP_TIMEOUT,
        _ => nodes.timeout(),
    };
    let mut cluster = Cluster {
        client: nodes.without_session()?,
        out,
        unfinished: "the change may have been applied; run the command again".to_owned(),
    };
    let done = timeout(limit.saturating_add(LAST_REQUEST), cluster.execute(command)).await;
    let (seconds, unfinished) = (limit.as_secs(), &cluster.unfinished);
    done.unwrap_or_else(|_| Err(format!("timed out after {seconds} s: {unfinished}").into()))
        .map_err(|error| with_refusal(error, &cluster.client))
}

struct Cluster {
    client: KvClient,
    out: Output,
    /// What to tell the operator if the time runs out now.
    unfinished: String,
}

impl Cluster {
    async fn execute(&mut self, command: Members) -> Done {
        match command {
            Members::AddLearner { id, address, .. } => {
                check_address(&address)?;
                self.add(id, &address, "").await?;
                self.report_learner(id)
            }
            Members::RemoveLearner { id, .. } => self.remove_learner(id).await,
            Members::ChangeMembership { voters, .. } => self.change_membership(voters).await,
            Members::ReplaceMember { id, address, .. } => self.replace(id, address).await,
            Members::SetAddress { id, address, .. } => self.set_address(id, &address).await,
        }
    }

    async fn revision(&self) -> Result<u64, Box<dyn Error>> {
        let found = self.client.find("members", Consistency::Linearizable);
        Ok(found.await?.applied_index)
    }

    /// Returns the status of a node that has applied everything committed so far.
    async fn current(&self) -> Result<NodeStatus, Box<dyn Error>> {
        Ok(current_status(&self.client).await?)
    }

    async fn member(&self, id: u64) -> Result<MemberState, Box<dyn Error>> {
        let state = member_state(&self.client, id).await?;
        Ok(state.ok_or(format!("node {id} is no longer a member"))?)
    }

    async fn remove_learner(&self, id: u64) -> Done {
        let before = timeout(ADVICE_TIMEOUT, self.current()).await;
        self.client.remove_learner(id).await?;
        let text = match before {
            Ok(Ok(status)) if status.nodes.iter().all(|(it, _)| *it != id) => {
                self.out.warn(&format!("node {id} is not a member"));
                "there was nothing to remove".to_owned()
            }
            _ => format!("node {id} was removed"),
        };
        self.out.print(text, json!({ "removed": id }))
    }

    async fn change_membership(&self, voters: Vec<u64>) -> Done {
        let before = timeout(ADVICE_TIMEOUT, self.current()).await;
        let mut removed = before
            .ok()
            .and_then(Result::ok)
            .map_or(Vec::new(), |it| it.voters);
        removed.retain(|id| !voters.contains(id));
        self.set_voters(voters).await?;
        if !removed.is_empty() {
            self.out
                .warn(&format!("now stop the removed nodes {removed:?}"));
        }
        Ok(())
    }

    async fn set_address(&self, id: u64, address: &str) -> Done {
        check_address(address)?;
        self.client.set_address(id, address).await?;
        self.out.print(
            format!("node {id} is now at {address}"),
            json!({ "id": id, "address": address }),
        )?;
        if let Ok(Contact::Silent(_)) = self.member(id).await.map(|it| it.contact) {
            self.out.warn(&format!("nothing answers at {address} yet"));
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

    /// Adds a learner, and waits until it has every entry committed up to that point. `afterwards` is
    /// what remains to be done then.
    async fn add(&mut self, id: u64, address: &str, afterwards: &str) -> Done {
        let resume = format!("To keep waiting, run `kv add-learner {id} {address}`{afterwards}");
        self.unfinished = format!("node {id} may not have been added. {resume}");
        self.client.add_learner(id, address).await?;
        let mut news = format!("node {id} is added; waiting for it at {address}");
        let (wanted, mut said) = (self.revision().await?, String::new());
        loop {
            if news != said {
                self.out.progress(&news);
                self.unfinished = format!("{news}. {resume}");
                said.clone_from(&news);
            }
            let MemberState { contact, matched } = self.member(id).await?;
            match (contact, matched.unwrap_or(0)) {
                (Contact::Refused(why), _) => {
                    return Err(format!(
                        "node {id} is a learner now, but is {why}. Stop it, move its directory away, and run `kv replace-member {id}`{afterwards}"
                    ).into());
                }
                (Contact::Working, at) if at >= wanted => return Ok(()),
                (Contact::Working, at) => {
                    news = format!("node {id} is at revision {at}, and must reach {wanted}");
                }
                (Contact::Silent(why), _) => {
                    self.unfinished =
                        format!("the leader cannot reach node {id} at {address}: {why}. {resume}");
                }
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Removes a member and adds it again, so that a node with a new data directory can use its ID.
    async fn replace(&mut self, id: u64, address: Option<String>) -> Done {
        self.unfinished = "nothing was changed".to_owned();
        let status = self.current().await.map_err(|error| {
            format!("{error}. Replacing a member needs a majority; if that is lost for good, see `kv recover --help`")
        })?;
        let address = self.check_replaceable(&status, id, address).await?;
        let mut voters = status.voters.clone();
        voters.retain(|it| *it != id);
        if voters.len() == status.voters.len() {
            self.unfinished = "run the command again".to_owned();
            self.client.remove_learner(id).await?;
            self.add(id, &address, "").await?;
            return self.report_learner(id);
        }
        let all = Vec::from_iter(status.voters.iter().map(u64::to_string)).join(",");
        let afterwards = format!(", and then `kv change-membership {all}`");
        self.unfinished = format!("run `kv replace-member {id} {address}`{afterwards}");
        self.client.change_membership(voters).await?;
        self.out.progress(&format!(
            "node {id} does not vote until it has caught up; once it has been added, start it with an empty directory"
        ));
        self.add(id, &address, &afterwards).await?;
        self.unfinished = format!("node {id} has caught up; run `kv change-membership {all}`");
        voters = self.current().await?.voters;
        voters.push(id);
        voters.sort_unstable();
        self.set_voters(voters).await
    }

    /// Returns the address of a member's replacement, unless the request looks like a mistake.
    async fn check_replaceable(
        &self,
        status: &NodeStatus,
        id: u64,
        address: Option<String>,
    ) -> Result<String, Box<dyn Error>> {
        let old = status.nodes.iter().find(|it| it.0 == id).map(|it| &it.1);
        if let (None, Some(old)) = (&address, old.filter(|it| check_address(it).is_err())) {
            let old = inert(old);
            return Err(format!(
                "the stored address of node {id} is not HOST:PORT ({old}); give its new address"
            )
            .into());
        }
        let address = address.or(old.cloned());
        let address = address.ok_or(format!(
            "node {id} is not a member; give its address to add it"
        ))?;
        check_address(&address)?;
        if let Some((other, _)) = status.nodes.iter().find(|it| it.0 != id && it.1 == address) {
            return Err(
                format!("{address} is the address of node {other}, not of node {id}").into(),
            );
        }
        if status.voters == [id] {
            return Err(
                format!("node {id} is the only voter, so no other node has its data").into(),
            );
        }
        let contact = member_state(&self.client, id).await?.map(|it| it.contact);
        match (contact, old) {
            (Some(Contact::Working | Contact::Refused(_)), Some(old)) if *old != address => {
                Err(format!("node {id} is still running at {old}; stop it first").into())
            }
            (Some(Contact::Working), _) if status.voters.contains(&id) => {
                Err(format!("node {id} is running and healthy; stop it first").into())
            }
            _ => Ok(address),
        }
    }
}
