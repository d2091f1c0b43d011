//! Runs a node until it is interrupted.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use aqueduct_kv::internal::pending_addresses;
use aqueduct_kv::{KvNode, NodeConfig, NodeError, PeerProblem};
use aqueduct_raft::RaftProfile;
use aqueduct_raft::internal::{Monitor, create_directory};
use serde_json::json;
use tokio::task::JoinSet;

use super::advice::explain;
use super::cli::{CLUSTER, NodeArguments, format_members, parse_members};
use super::http::respond;
use crate::allow::{AllowList, Role};
use crate::cluster::output::{Done, Output};
use crate::cluster::problems::{warn_of_problems, warn_once};
use crate::cluster::timing::warn_of_long_paths;
use crate::{http, signals};

type Members = BTreeMap<u64, String>;

pub(crate) async fn run(arguments: NodeArguments, out: Output) -> Done {
    let NodeArguments {
        directory, listen, ..
    } = &arguments;
    let (id, join) = (directory.id, parse_members(&arguments.join)?);
    let listeners = match &arguments.http {
        Some(address) => http::bind(address)?,
        None => Vec::new(),
    };
    let clients = AllowList::load(&[
        (Role::Admin, &arguments.admin),
        (Role::Reader, &arguments.reader),
        (Role::Client, &arguments.keys.allow),
    ])?;
    let (admins, readers) = (clients.keys(Role::Admin), clients.keys(Role::Reader));
    let (endpoint, nodes) = arguments.keys.bind((id, listen), clients, out).await?;
    let has_key = |id: &u64| nodes.is_empty() || nodes.iter().any(|it| it.0 == *id);
    if let Some(id) = join.keys().find(|id| !has_key(id)) {
        return Err(format!("--node-key lacks the key of node {id}, which is in --join").into());
    }
    create_directory(&directory.data)
        .map_err(|error| format!("cannot create {}: {error}", directory.data.display()))?;
    let mut config = NodeConfig::new(CLUSTER, id, &directory.data);
    (
        config.access.nodes,
        config.access.admins,
        config.access.readers,
    ) = (nodes, admins, readers);
    config.profile = match arguments.fast {
        true => RaftProfile::fast(),
        false => arguments.timing.profile(),
    };
    let (heartbeat, ids) = (
        config.profile.heartbeat,
        Vec::from_iter(join.keys().copied()),
    );
    if arguments.readdress {
        config.moved = join.clone();
    }
    let failed = |error: NodeError| explain(&error, directory);
    let node = Arc::new(KvNode::start(endpoint, config).await.map_err(failed)?);
    let mut signals = signals::drain()?;
    out.announce(
        &format!("node {id} listens at {listen}"),
        json!({ "id": id, "listen": listen }),
    );
    if join.keys().next() == Some(&id) {
        node.initialize(join.clone()).await.map_err(failed)?;
    }

    let mut tasks = JoinSet::new();
    tasks.spawn(print_roles(node.clone(), out));
    for (listener, _) in listeners {
        let node = Arc::downgrade(&node);
        tasks.spawn(http::serve(listener, move |path| respond(path, &node)));
    }
    tokio::select! {
        () = signals.wait() => {}
        error = node.stopped() => return Err(failed(error).into()),
        never = warn_of_join(&node, &join, out) => match never {},
        never = warn_of_problems(&node, out) => match never {},
        never = warn_of_long_paths(&node, &ids, heartbeat, out) => match never {},
    }
    tasks.shutdown().await;
    let mut node = node;
    // Wait for sole ownership of the node. The wait is short, because an HTTP request holds a
    // reference only while it reads the node's report.
    let node = loop {
        match Arc::try_unwrap(node) {
            Ok(node) => break node,
            Err(shared) => node = shared,
        }
        tokio::task::yield_now().await;
    };
    Ok(node.shutdown().await.map_err(failed)?)
}

/// Prints the node's role each time that it changes.
async fn print_roles(node: Arc<KvNode>, out: Output) {
    let mut changes = Monitor::of(node.raft());
    let mut said = String::new();
    loop {
        let status = node.status();
        let leader = match status.leader {
            Some(leader) if leader != status.id => format!(" of node {leader}"),
            _ => String::new(),
        };
        let now = format!(
            "node {}: {}{leader}, term {}",
            status.id, status.state, status.term
        );
        if now != said {
            let object = json!({ "id": status.id, "state": status.state, "leader": status.leader, "term": status.term });
            out.announce(&now, object);
            said = now;
        }
        if changes.changed().await.is_none() {
            return;
        }
    }
}

/// Warns while `--join` contradicts the members, or the node waits for them.
async fn warn_of_join(node: &KvNode, join: &Members, out: Output) -> Infallible {
    let mut is_first = true;
    let check = || {
        let (pending, report) = (pending_addresses(node), node.report());
        let mut stored: Members = report.status.nodes.iter().cloned().collect();
        for (id, address) in &mut stored {
            *address = pending.get(id).unwrap_or(address).clone();
        }
        let has_waited = !std::mem::take(&mut is_first);
        Vec::from_iter(match stored.is_empty() {
            true => waiting(report.status.id, join, &report.problems).filter(|_| has_waited),
            false => contradiction(join, &stored),
        })
    };
    warn_once(check, out).await
}

fn contradiction(join: &Members, stored: &Members) -> Option<String> {
    (!join.is_empty() && join != stored).then(|| format!(
        "--join {} is ignored, because the cluster's members are {}. Update or remove --join. \
         To change members, use `kv change-membership`; to move them, `kv set-address` or --readdress, \
         which applies each address once",
        format_members(join),
        format_members(stored)
    ))
}

fn waiting(id: u64, join: &Members, problems: &[PeerProblem]) -> Option<String> {
    let founder = *join.keys().next()?;
    let add = format!("add this node with `kv add-learner {id} ADDRESS`");
    let awaited = Vec::from_iter(problems.iter().map(|it| it.id));
    let waits = match founder == id {
        _ if !join.contains_key(&id) => {
            return Some(format!(
                "--join does not list this node, so it is ignored; {add}"
            ));
        }
        true if !awaited.is_empty() => format!("Waiting for the nodes {awaited:?}"),
        true => "Another node has data".to_owned(),
        false => format!("Waiting for node {founder}"),
    };
    Some(format!(
        "not in a cluster yet. {waits}; node {founder} creates the cluster once all nodes in --join run \
         and are empty. If the cluster exists already, {add}"
    ))
}
