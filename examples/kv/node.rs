//! A node, until it is interrupted.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::PathBuf;

use aqueduct::tokio::Endpoint;
use aqueduct_kv::{KvNode, NodeConfig};
use aqueduct_raft::RaftProfile;

use crate::CLUSTER;

pub(crate) async fn run(
    id: u64,
    listen: &str,
    data: PathBuf,
    join: &[String],
    fast: bool,
) -> Result<(), Box<dyn Error>> {
    let members = members(join)?;
    std::fs::create_dir_all(&data)
        .map_err(|error| format!("cannot create {}: {error}", data.display()))?;
    let endpoint = Endpoint::bind(listen)
        .await
        .map_err(|error| format!("cannot listen on {listen}: {error}"))?;
    let mut config = NodeConfig::new(CLUSTER, id, data);
    if fast {
        config.profile = RaftProfile::fast();
    }
    let node = KvNode::start(endpoint, config).await?;
    // One node makes the cluster; where there is one, it does nothing.
    if members.keys().next() == Some(&id) {
        node.initialize(members).await?;
    }
    println!("node {id} listens at {listen}");
    tokio::select! {
        () = interrupted() => {}
        () = report(&node) => return Err("the node stopped because its disk failed or its log is corrupt".into()),
    }
    node.shutdown().await?;
    Ok(())
}

/// Says what the node is, each time that this changes, until it is nothing any more.
async fn report(node: &KvNode) {
    let mut changes = node.raft().server_metrics();
    let mut said = String::new();
    loop {
        changes.mark_unchanged();
        let status = node.status();
        let leader = match status.leader {
            Some(leader) if leader != status.id => format!(" of node {leader}"),
            _ => String::new(),
        };
        let now = format!("{}{leader}, term {}", status.state, status.term);
        if now != said {
            println!("node {}: {now}", status.id);
            said = now;
        }
        if status.state == "Shutdown" || changes.changed().await.is_err() {
            return;
        }
    }
}

/// `1=127.0.0.1:7001` and so on.
fn members(join: &[String]) -> Result<BTreeMap<u64, String>, Box<dyn Error>> {
    let mut members = BTreeMap::new();
    for member in join {
        let (id, address) = member
            .split_once('=')
            .ok_or_else(|| format!("`{member}` is not ID=ADDRESS"))?;
        let id = id
            .parse()
            .map_err(|error| format!("invalid node ID in `{member}`: {error}"))?;
        members.insert(id, address.to_owned());
    }
    Ok(members)
}

/// Waits for SIGINT or SIGTERM.
pub(crate) async fn interrupted() {
    let (tell, told) = tokio::sync::oneshot::channel();
    let mut tell = Some(tell);
    let set = ctrlc::set_handler(move || {
        if let Some(tell) = tell.take() {
            let _ = tell.send(());
        }
    });
    // Without a handler the signal ends the process as it is.
    if set.is_ok() {
        let _ = told.await;
    } else {
        std::future::pending::<()>().await;
    }
}
