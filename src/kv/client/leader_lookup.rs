//! Finds an address at which the client reaches the leader.
//!
//! The leader's stored address may be useless to a client, as behind a published port. Only a node's
//! own word therefore counts. What the others say of the leader only adds an address to ask.
//! If the leader does not answer soon, a follower that forwards will do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::time::Time;
use aqueduct_rpc::msg::Postcard;
use tokio::task::JoinSet;

use super::addresses::LEARNED_MAX;
use super::connections::Connections;
use crate::protocol::{LEADER, NodeStatus, Outcome};

/// The addresses that have failed during one call, each with a message that names it.
pub(super) type Failures = BTreeMap<String, String>;

/// How long the leader has to answer after a follower has named it, at least.
const GRACE_MIN: Duration = Duration::from_millis(100);
/// The same in round trips to the follower, because the leader needs a new connection.
const GRACE_ROUND_TRIPS: u32 = 8;

/// Where to send a request that only the leader serves.
pub(super) struct Route {
    pub(super) address: String,
    /// Whether the node there is a follower, which must forward the request.
    pub(super) forwards: bool,
}

impl Route {
    pub(super) fn direct(address: String) -> Self {
        let forwards = false;
        Route { address, forwards }
    }
}

/// A node's status, and the stored address of its leader, which may be empty.
type View = (NodeStatus, String);

/// Waits until a node says that it leads, and returns the address at which it did. It ignores the
/// node at `except`, which may be empty. Returns `None` if no node can be asked.
///
/// With `grace_multiple`, it settles for a follower after that multiple of the usual grace period.
pub(super) async fn find_leader(
    nodes: &Arc<Connections>,
    addresses: Vec<String>,
    except: &str,
    failures: &mut Failures,
    grace_multiple: Option<u32>,
) -> Option<Route> {
    let ask = |address: String, known: Option<String>| {
        let nodes = Arc::clone(nodes);
        async move { (view(&nodes, &address, known).await, address) }
    };
    let (mut pending, mut asked) = (JoinSet::new(), BTreeSet::new());
    let failures_max = addresses.len() + LEARNED_MAX;
    let (mut unasked, mut follower) = (addresses, None::<(String, Time)>);
    loop {
        for address in unasked.drain(..) {
            if asked.insert(address.clone()) {
                let silent = format!("{address} does not answer");
                failures.entry(address.clone()).or_insert(silent);
                pending.spawn(ask(address, None));
            }
        }
        let wait = follower
            .as_ref()
            .map_or(Duration::MAX, |(_, due)| *due - nodes.clock.now());
        let Ok(viewed) = tokio::time::timeout(wait, pending.join_next()).await else {
            let forwards = true;
            return follower.map(|(address, _)| Route { address, forwards });
        };
        let (view, address) = viewed?.ok()?;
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
                return Some(Route::direct(address));
            }
            let follows = status.leader != Some(status.id) && address != except;
            if let Some(grace_multiple) = grace_multiple.filter(|_| follows) {
                let round_trip = nodes.round_trip(&address);
                let grace = GRACE_MIN.max(round_trip * GRACE_ROUND_TRIPS) * grace_multiple;
                follower.get_or_insert((address.clone(), nodes.clock.now() + grace));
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
        let request = Postcard
            .encode_unchecked(&known)
            .map_err(|it| it.to_string())?;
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
