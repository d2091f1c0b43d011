//! Commands that show the state of the cluster.

use aqueduct_kv::{Consistency, KvError, NodeReport, NodeStatus};
use serde_json::{Value, json};

use super::cli::Nodes;
use crate::cluster::output::{Done, Output};

/// Prints a table of the nodes to standard output, and warnings to standard error.
pub(crate) async fn status(nodes: &Nodes, out: Output) -> Done {
    let client = nodes.without_session()?;
    if !out.json {
        out.print(line_of_heads(), Value::Null)?;
    }
    let (mut answered, mut warnings) = (Vec::new(), Vec::new());
    let mut leaderless = 0;
    for address in &nodes.nodes {
        let status = match client.status(address).await {
            Ok(status) => status,
            Err(error) => {
                let why = match error {
                    KvError::Unavailable { why, .. } => why,
                    error => format!("{address}: {error}"),
                };
                out.print(
                    format!("{address:<22}   - does not answer"),
                    json!({ "address": address, "error": why }),
                )?;
                warnings.push(why);
                continue;
            }
        };
        // The status is still worth printing if this second call fails.
        let report = client.report(address).await.ok();
        let mut object = report
            .as_ref()
            .map_or_else(|| status_json(&status), report_json);
        object["address"] = address.as_str().into();
        out.print(format!("{address:<22}{}", line(&status)), object)?;
        warnings.extend(report.iter().flat_map(troubles));
        leaderless += usize::from(report.is_some_and(|it| !it.is_serving));
        answered.push(status);
    }
    warnings.extend(answered.iter().filter_map(|it| outsider(it, &answered)));
    if leaderless > 1 && leaderless == nodes.nodes.len() {
        warnings.push(
            "all these nodes answer, but none has a working leader. \
             Check that they reach each other, and that their disks respond"
                .to_owned(),
        );
    }
    if !out.json {
        warnings.iter().for_each(|warning| out.warn(warning));
    }
    if answered.is_empty() {
        return Err("no node answers".into());
    }
    Ok(())
}

pub(crate) async fn health(nodes: &Nodes, out: Output) -> Done {
    let client = nodes.without_session()?;
    let revision = client
        .find("health", Consistency::Linearizable)
        .await?
        .applied_index;
    out.print(
        format!("healthy at revision {revision}"),
        json!({ "healthy": true, "revision": revision }),
    )
}

/// Returns a warning if `node` responds but is not a member of the cluster.
fn outsider(node: &NodeStatus, all: &[NodeStatus]) -> Option<String> {
    let id = node.id;
    let leader = all.iter().find(|it| majority(it) == "yes");
    match leader {
        Some(leader) if leader.nodes.iter().all(|(member, _)| *member != id) => Some(format!(
            "node {id} is not a member of the cluster that node {} leads",
            leader.id
        )),
        _ => (node.nodes.is_empty()).then(|| format!("node {id} is not in a cluster yet")),
    }
}

fn troubles(report: &NodeReport) -> impl Iterator<Item = String> {
    let (id, is_new) = (report.status.id, report.status.nodes.is_empty());
    let problems = report.problems.iter();
    let problems = problems.map(move |it| match it.id == id {
        true => format!("node {id} has a problem: {}", it.text),
        false if is_new => format!(
            "node {id} creates the cluster once node {} answers: {}",
            it.id, it.text
        ),
        false => format!("node {id} cannot connect to node {}: {}", it.id, it.text),
    });
    let failure = report.failure.iter();
    failure
        .map(move |why| format!("node {id} has stopped: {why}"))
        .chain(problems)
}

fn status_json(status: &NodeStatus) -> Value {
    let members = status.nodes.iter();
    let members = members.map(|(id, address)| json!({ "id": id, "address": address, "voter": status.voters.contains(id) }));
    json!({
        "id": status.id,
        "state": status.state,
        "term": status.term,
        "leader": status.leader,
        "applied": status.applied_index,
        "snapshot": status.snapshot_index,
        "records": status.records,
        "members": members.collect::<Value>(),
    })
}

pub(crate) fn report_json(report: &NodeReport) -> Value {
    let mut object = status_json(&report.status);
    object["healthy"] = report.is_serving.into();
    object["founding"] = report.founding_id.map(|id| format!("{id:032x}")).into();
    object["state_bytes"] = report.state_bytes.into();
    object["log_bytes"] = report.log_bytes.into();
    object["problems"] = troubles(report).collect();
    object
}

fn line_of_heads() -> String {
    format!(
        "{:<22}{:>4} {:<10}{:>6}{:>8}{:>10}{:>10}  {:<10}{}",
        "address", "id", "state", "term", "leader", "applied", "snapshot", "majority", "voters"
    )
}

fn line(status: &NodeStatus) -> String {
    let number = |number: Option<u64>| number.map_or("-".into(), |number| number.to_string());
    format!(
        "{:>4} {:<10}{:>6}{:>8} {:>9} {:>9}  {:<10}{:?}",
        status.id,
        status.state,
        status.term,
        number(status.leader),
        status.applied_index,
        number(status.snapshot_index),
        majority(status),
        status.voters
    )
}

/// Returns the `majority` column. For a leader, it says whether the leader can reach a majority.
/// Other nodes cannot know that, and show `-`.
fn majority(status: &NodeStatus) -> &'static str {
    match (status.state.as_str(), status.has_quorum) {
        ("Leader", true) => "yes",
        ("Leader", false) => "no",
        _ => "-",
    }
}
