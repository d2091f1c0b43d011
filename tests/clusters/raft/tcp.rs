//! A cluster whose nodes use only TCP.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_clusters::tcp_only;
use aqueduct_raft::{LogConfig, RaftNet, RedbLog, elections};
use openraft::{BasicNode, Raft};
use tokio::time::{sleep, timeout};

use crate::raft::faulty_disk::FaultyDisk;
use crate::raft::machine::Machine;
use crate::raft::node::{STEP_TIMEOUT, profile};
use crate::raft::{Types, block_on, identity};

async fn replicate_and_lose_the_leader() {
    let (mut nodes, mut members) = (BTreeMap::new(), BTreeMap::new());
    for id in 1..=3 {
        let (endpoint, address) = tcp_only::endpoint().await;
        let (listener, disk) = (endpoint.listen().unwrap(), FaultyDisk::default());
        let log = RedbLog::open_backend(disk, None, &identity(id), &LogConfig::default()).unwrap();
        let builder = RaftNet::<Types>::builder(endpoint, identity(id));
        let net = builder.profile(&profile()).log(&log).build().unwrap();
        let (config, machine) = (profile().config("test").unwrap(), Machine::default());
        let raft = Raft::new(id, Arc::new(config), net.clone(), log, machine.clone());
        let raft = raft.await.unwrap();
        let server = net.serve(listener, raft.clone());
        tokio::spawn(elections(raft.clone(), net, id));
        nodes.insert(id, (raft, machine, server));
        members.insert(id, BasicNode::new(address));
    }
    nodes[&1].0.initialize(members).await.unwrap();
    for text in ["with three nodes", "with two"] {
        let leader = 'write: loop {
            for (id, (raft, ..)) in &nodes {
                if raft.client_write(text.to_owned()).await.is_ok() {
                    break 'write *id;
                }
            }
            sleep(Duration::from_millis(10)).await;
        };
        for (_, machine, _) in nodes.values() {
            while machine.strings().last().is_none_or(|it| it != text) {
                sleep(Duration::from_millis(10)).await;
            }
        }
        nodes.remove(&leader).unwrap().0.shutdown().await.unwrap();
    }
}

#[test]
fn cluster_replicates_and_elects_over_tcp() {
    block_on(async { timeout(STEP_TIMEOUT, replicate_and_lose_the_leader()).await }).unwrap();
}
