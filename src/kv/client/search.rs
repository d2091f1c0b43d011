//! Finds an address at which the client reaches the leader.
//!
//! The leader's stored address may be useless to a client, as behind a published port. Only a node's
//! own word therefore counts. What the others say of the leader only adds an address to ask.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aqueduct_rpc::msg::{Codec, Postcard};
use tokio::task::JoinSet;

use super::addresses::LEARNED_MAX;
use super::connections::Connections;
use crate::protocol::{LEADER, NodeStatus, Outcome};

/// The addresses that have failed during one call, each with a message that names it.
pub(super) type Failures = BTreeMap<String, String>;

/// A node's status, and the stored address of its leader, which may be empty.
type View = (NodeStatus, String);

/// Waits until a node says that it leads, and returns the address at which it did. It ignores the
/// node at `except`, which may be empty. Returns `None` if no node can be asked.
pub(super) async fn find_leader(
    nodes: &Arc<Connections>,
    addresses: Vec<String>,
    except: &str,
    failures: &mut Failures,
) -> Option<String> {
    let ask = |address: String, known: Option<String>| {
        let nodes = Arc::clone(nodes);
        async move { (view(&nodes, &address, known).await, address) }
    };
    let (mut pending, mut asked) = (JoinSet::new(), BTreeSet::new());
    let failures_max = addresses.len() + LEARNED_MAX;
    let mut unasked = addresses;
    loop {
        for address in unasked.drain(..) {
            if asked.insert(address.clone()) {
                let silent = format!("{address} does not answer");
                failures.entry(address.clone()).or_insert(silent);
                pending.spawn(ask(address, None));
            }
        }
        let (view, address) = pending.join_next().await?.ok()?;
        let (status, leader) = match view {
            Ok(view) => view,
            Err(why) => {
                asked.remove(&address);
                failures.insert(address.clone(), format!("{address}: {why}"));
                continue;
            }
        };
        failures.remove(&address);
        // One node can have a listed address and a different stored one.
        if status.leader.is_some() && status.leader != nodes.node_at(except) {
            if status.leader == Some(status.id) && status.has_quorum && address != except {
                return Some(address);
            }
            let has_room = failures.len().max(asked.len()) < failures_max;
            if has_room && !leader.is_empty() && leader != except {
                unasked.push(leader.clone());
            }
        }
        pending.spawn(ask(address, Some(leader)));
    }
}

/// Asks a node for its view. With `known`, first waits until it has a leader at another address.
async fn view(nodes: &Connections, address: &str, known: Option<String>) -> Result<View, String> {
    let (wait, mut leader) = (nodes.wait(nodes.config.timeout), None);
    if known.is_some() {
        let request = Postcard.encode(&known).map_err(|it| it.to_string())?;
        leader = match nodes.call(address, LEADER, request, wait).await {
            Ok(Outcome::Done(leader)) => Some(leader),
            Ok(_) => return Err("the node has stopped".into()),
            Err(error) => return Err(error.to_string()),
        };
    }
    let status = nodes.status(address, wait).await;
    let status = status.map_err(|it| it.to_string())?;
    let mut others = status.nodes.iter().filter(|(id, _)| *id != status.id);
    let followed = others.find(|(id, _)| Some(*id) == status.leader);
    let leader = leader.or(followed.map(|(_, address)| address.clone()));
    Ok((status, leader.unwrap_or_default()))
}
