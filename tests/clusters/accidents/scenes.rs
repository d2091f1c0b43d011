//! Rare troubles, written out so that every run has them.

use std::time::Duration;

use aqueduct_kv::KvNode;
use aqueduct_testkit::random::Random;
use tokio::time::sleep;

use super::chain::ChainOperator;
use super::clients::{Clients, MARK};
use super::divergence::Diverging;
use super::driver::{self, Operator, Plan, Round};
use super::faults::Fault;
use super::map::Query;
use super::process::{Journal, POLL};
use super::quorum::{Quorum, QuorumOperator};
use super::raft_node;
use super::site::Site;
use super::steps::{Founding, Layout};
use super::trouble::{Blow, Moment, Procedure, Role, Trouble};

/// At this sync, a replaced founder has copied only entries that name it as the only voter.
const COPYING_SYNC: usize = 16;

/// The node's link fails while it copies the log.
fn replaced_founder<Q: Quorum>() {
    let trouble = Trouble {
        procedure: Procedure::Replace,
        subject: Role::Founder,
        background: None,
        moment: Moment::Sync(Role::Founder, COPYING_SYNC),
        blows: vec![blow(Role::Founder, Fault::Isolated, 0, None)],
    };
    play::<Q>(3, Founding::Grown, trouble);
}

/// It alone has the entry that removes it, and the others need its vote.
fn removed_leader<Q: Quorum>() {
    let trouble = Trouble {
        procedure: Procedure::Leave,
        subject: Role::Leader,
        background: Some((Role::Follower(0), Fault::Down)),
        moment: Moment::Start,
        blows: vec![blow(Role::Leader, Fault::Down, 0, Some(100))],
    };
    play::<Q>(4, Founding::Together, trouble);
}

/// A follower restarts, and the leader needs its disk to admit it again.
fn hung_leader<Q: Quorum>(background: Option<(Role, Fault)>) {
    let trouble = Trouble {
        procedure: Procedure::None,
        subject: Role::Leader,
        background,
        moment: Moment::Start,
        blows: vec![
            blow(Role::Leader, Fault::HungDisk, 0, None),
            blow(Role::Follower(0), Fault::Down, 300, Some(100)),
        ],
    };
    play::<Q>(3, Founding::Together, trouble);
}

#[test]
#[ignore = "runs in the full tier"]
fn a_replaced_founder_of_a_store_does_not_elect_itself() {
    replaced_founder::<KvNode>();
}

#[test]
fn a_replaced_founder_of_a_raft_node_does_not_elect_itself() {
    replaced_founder::<raft_node::Node>();
}

#[test]
fn a_half_copied_founder_neither_serves_reads_nor_recovers_without_asking_the_others() {
    crate::block_on(async {
        let journal = Journal::new();
        let mut site = Site::<raft_node::Node>::new(layout(3, Founding::Grown), journal.clone());
        let mut operator = QuorumOperator::new(&mut site, Clients::new(journal), Random::quiet(0));
        operator.found(&mut site, Founding::Grown).await;
        while !operator.is_done() {
            site.ids().for_each(|id| site.start(id));
            sleep(POLL).await;
            operator.follow_advice(&mut site).await;
        }
        let machine = site.faults.machine(1);
        let published = site.published(1).clone();
        let is_alone = || {
            let status = published.borrow().as_ref().and_then(|it| it.status().ok());
            status.is_some_and(|it| it.voters == [1])
        };
        // How many entries one sync covers depends on the load, so look at each.
        let half_copied = async {
            while !is_alone() {
                machine.hold_sync(0).await;
            }
        };
        let replacing = async {
            loop {
                operator.replace(&mut site, 1).await;
            }
        };
        tokio::select! {
            biased;
            () = half_copied => {}
            () = replacing => {}
        }
        let node = site.published(1).borrow().clone().unwrap();
        assert_eq!(node.status().unwrap().voters, [1]);
        node.read_local(&Query::get(MARK)).await.unwrap_err();
        drop(node);
        site.isolate(1);
        machine.release_sync();
        site.stop(1, true).await;
        let refused = <raft_node::Node as Quorum>::recover(site.settings(1), &[2]).await;
        let why = refused.unwrap_err().message;
        assert!(
            why.contains("node 3") && why.contains("not finished copying"),
            "{why}"
        );
    });
}

#[test]
fn a_leader_that_crashes_while_it_removes_itself_campaigns_again() {
    removed_leader::<KvNode>();
}

#[test]
fn a_leader_whose_disk_hangs_gives_way() {
    hung_leader::<raft_node::Node>(None);
}

#[test]
fn a_leader_whose_disk_hangs_gives_way_to_a_voter_that_it_cannot_reach() {
    hung_leader::<KvNode>(Some((Role::Leader, Fault::OneLink)));
}

#[test]
fn a_wrong_leader_replaces_no_state() {
    diverge::<QuorumOperator<raft_node::Node>>(Diverging::Leader);
}

#[test]
fn a_wrong_head_replaces_no_state_and_removes_no_member() {
    diverge::<ChainOperator>(Diverging::Leader);
}

#[test]
#[ignore = "runs in the full tier"]
fn a_wrong_majority_replaces_no_state_and_removes_no_member() {
    diverge::<QuorumOperator<raft_node::Node>>(Diverging::Majority);
    diverge::<ChainOperator>(Diverging::Majority);
}

fn diverge<O: Operator>(diverging: Diverging) {
    let _shared = crate::solo::share_machine();
    let (layout, rounds) = (
        layout(3, Founding::Together),
        vec![Round::Divergence(diverging)],
    );
    assert!(driver::passes::<O>(0, &Plan { layout, rounds }));
}

fn blow(at: Role, fault: Fault, delay_ms: u64, duration_ms: Option<u64>) -> Blow {
    Blow {
        at,
        fault,
        delay: Duration::from_millis(delay_ms),
        duration: duration_ms.map(Duration::from_millis),
    }
}

fn layout(hosts: u64, founding: Founding) -> Layout {
    Layout {
        hosts,
        founding,
        snapshot_after: 5_000,
        // No replica loses its lease on a busy host.
        lease: Duration::from_secs(30),
    }
}

fn play<Q: Quorum>(hosts: u64, founding: Founding, trouble: Trouble) {
    let _shared = crate::solo::share_machine();
    let (layout, rounds) = (layout(hosts, founding), vec![Round::Trouble(trouble)]);
    assert!(driver::passes::<QuorumOperator<Q>>(
        0,
        &Plan { layout, rounds }
    ));
}
