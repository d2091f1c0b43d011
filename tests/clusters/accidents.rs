//! An operator's accidents, for the store, `RaftNode` and the chain.
//!
//! Three to five nodes run on loopback under a supervisor that restarts whatever exits, while long-lived
//! and new clients read and write. The cluster begins with all nodes, with one, or with a recovery. Each
//! round is drawn from the seed. It is an outage, in which [steps](steps::Step) stop nodes and mix up
//! their directories, or a [trouble](trouble::Trouble), in which disks, processes and links fail in the
//! middle of a procedure. Then an operator does what the messages and the manual say. The claims are:
//!
//! 1. No successful answer contradicts an acknowledged write, unless the operator has accepted its
//!    loss. A restore accepts the loss of the writes after the backup. A recovery accepts the loss of
//!    writes whose directories were all destroyed.
//! 2. The advice makes all nodes working members again, which have all other writes.
//! 3. In a trouble, a write succeeds [in time](interruption::WRITE_TIMEOUT) while a majority of the voters
//!    runs, is connected and has working disks. A chain needs its control plane, one such member, and
//!    no member with a slow disk.
//! 4. If the program [goes wrong](divergence::Diverging) at the leader, the head, a follower or a
//!    majority, every node reports that, keeps its own state and stays a member. All reads then give the
//!    leader's state, which in a Raft cluster is that of the majority. The other claims hold meanwhile.
//!
//! # Accidents that are left out
//!
//! In these cases, all that a node can reach looks as it would without the accident:
//!
//! * Every first member of a Raft cluster is empty, which looks like its first start. So does an empty
//!   replica with an empty control plane.
//! * A majority of a Raft cluster returns to one moment, and the others are unreachable. That looks as
//!   if it had been stopped since then. A node that has been down or cut off since that moment counts
//!   towards this majority.
//! * A chain's control plane returns to one moment along with the replicas that run.
//!
//! Nodes pass on their progress only once a second, so they may not notice a copy that is younger.
//! The test therefore lets each copy [age](driver::COPY_AGE) in a healthy cluster.
//!
//! The seed decides the steps, but not their timing, so a failure may need several runs to repeat.

mod chain;
mod clients;
mod divergence;
mod driver;
mod faults;
mod interruption;
mod machine;
mod map;
mod process;
mod quorum;
mod raft_node;
mod scenes;
mod site;
mod steps;
mod store;
mod trouble;

use std::sync::Mutex;
use std::thread;

use aqueduct_testkit::tier;

use self::driver::{Operator, Plan};
use self::quorum::QuorumOperator;
use crate::kv::sim::{from_environment, seeds};

#[test]
fn the_store_keeps_one_history() {
    search::<QuorumOperator<aqueduct_kv::KvNode>>();
}

#[test]
fn a_raft_node_keeps_one_history() {
    search::<QuorumOperator<raft_node::Node>>();
}

#[test]
fn the_chain_keeps_one_history() {
    search::<chain::ChainOperator>();
}

fn search<O: Operator>() {
    let _shared = crate::solo::share_machine();
    let (seeds, failed) = (Mutex::new(seeds(tier(1, 6))), Mutex::new(Vec::new()));
    let next = || seeds.lock().unwrap().next();
    // A seed mostly waits, and takes about a tenth of a core.
    let at_once = from_environment("CLUSTER_SEEDS_AT_ONCE").unwrap_or(2);
    thread::scope(|scope| {
        for _ in 0..at_once {
            scope.spawn(|| {
                while let Some(seed) = next() {
                    if !driver::passes::<O>(seed, &Plan::draw::<O>(seed, tier(2, 4))) {
                        failed.lock().unwrap().push(seed);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "set CLUSTER_SEED to one of {failed:?}");
}
