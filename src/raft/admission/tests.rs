use super::*;
use crate::ledger::{Founding, Predecessor};
use crate::roster::{History, Mark, RECORDS_MAX, Record};

use RefusalCause::*;

fn empty(id: u8, directory: u128) -> Card {
    Card {
        name: vec![id],
        ledger: Ledger::new(History::new(directory, 1)),
        has_data: false,
        activity: Activity::Leaderless,
        started_at: 0,
    }
}

/// Exchanges identity records, and returns the decisions of `a` and `b`.
fn meet(a: &mut Card, b: &mut Card) -> [Decision; 2] {
    let decisions = [decide(a, b), decide(b, a)];
    let [a_admits, b_admits] = decisions.map(|it| it == Decision::Admit);
    assert_eq!(a_admits, b_admits, "{decisions:?}");
    if a_admits {
        learn(b, a);
        assert_eq!(decide(a, b), Decision::Admit, "the response");
        learn(a, b);
    }
    decisions
}

const ADMITTED: [Decision; 2] = [Decision::Admit; 2];

fn first_stops(cause: RefusalCause) -> [Decision; 2] {
    [Decision::Stop(cause), Decision::Reject(cause)]
}

fn found(leader: &mut Card, at: u64, absent: &[u8]) {
    leader.ledger.founding = Some(Founding {
        at,
        id: at.into(),
        absent: absent.iter().map(|id| vec![*id]).collect(),
    });
    (leader.has_data, leader.activity) = (true, Activity::Leading);
}

/// Returns nodes 1 to `N` of a cluster that node 1 created at time `at`.
fn cluster<const N: usize>(at: u64, absent: &[u8]) -> [Card; N] {
    let mut ids = 1..;
    let mut nodes: [Card; N] = std::array::from_fn(|_| {
        let id = ids.next().unwrap();
        empty(id, u128::from(at) * 100 + u128::from(id))
    });
    let (leader, followers) = nodes.split_first_mut().unwrap();
    found(leader, at, absent);
    for _ in 0..2 {
        for follower in &mut *followers {
            assert_eq!(meet(leader, follower), ADMITTED);
            (follower.has_data, follower.activity) = (true, Activity::Following);
        }
    }
    nodes
}

fn restarted(card: &Card, nonce: u64) -> Card {
    let mut card = card.clone();
    card.ledger.history.restart(nonce, Mark::default());
    card.activity = Activity::Leaderless;
    card
}

fn restored(id: u8, from: &Card, at: u64) -> Card {
    let mut card = empty(id, at.into());
    let id = from.ledger.founding_id();
    card.ledger.predecessor = Some(Predecessor { id, at });
    card
}

#[test]
fn follower_refuses_wiped_node_known_through_leader() {
    let [_, mut two, three] = cluster(1, &[]);
    assert_eq!(meet(&mut empty(3, 9), &mut two), first_stops(Replaced));
    assert_eq!(
        meet(&mut restarted(&three, 2), &mut two),
        ADMITTED,
        "the disk is back"
    );
}

#[test]
fn older_copy_is_refused_until_readmitted() {
    let [mut one, mut two, three] = cluster(1, &[]);
    let mut original = restarted(&three, 2);
    assert_eq!(meet(&mut original, &mut one), ADMITTED);
    let mut copy = restarted(&three, 3);
    assert_eq!(meet(&mut copy, &mut one), first_stops(Stale));
    copy.ledger.is_stale = true;
    assert_eq!(
        meet(&mut copy, &mut two),
        first_stops(Stale),
        "it has admitted so itself"
    );

    let (since, holder) = (40, Holder::Anyone);
    one.ledger.merge(&copy.name, &Record { since, holder });
    assert!(one.withholds_id_of(&copy), "until the leader calls it");
    assert_eq!(meet(&mut copy, &mut one), ADMITTED);
    assert_eq!((copy.ledger.since, copy.ledger.is_stale), (40, false));
    assert_eq!(meet(&mut copy, &mut two), ADMITTED);
    assert_eq!(meet(&mut original, &mut two), first_stops(Stale));
}

#[test]
fn older_copy_is_refused_after_peers_merge_records() {
    let [mut one, mut two, three] = cluster(1, &[]);
    assert_eq!(meet(&mut restarted(&three, 2), &mut one), ADMITTED);
    let mut copy = restarted(&three, 3);
    assert_eq!(meet(&mut copy, &mut two), ADMITTED);
    assert_eq!(meet(&mut one, &mut two), ADMITTED);
    assert_eq!(meet(&mut copy, &mut two), first_stops(Stale));
}

#[test]
fn node_with_another_clusters_data_stops() {
    for (ours, theirs) in [(1, 2), (2, 1)] {
        let [mut one, mut two, _] = cluster(ours, &[]);
        let mut wrong = restarted(&cluster::<3>(theirs, &[])[2], 2);
        assert_eq!(meet(&mut wrong, &mut two), [Decision::Reject(Foreign); 2]);
        assert_eq!(meet(&mut wrong, &mut one), first_stops(Foreign));
    }
}

#[test]
fn adding_foreign_node_stops_neither_cluster() {
    for (ours, theirs) in [(1, 2), (2, 1)] {
        let ([mut one], [.., mut four]) = (cluster(ours, &[]), cluster::<4>(theirs, &[]));
        assert_eq!(meet(&mut four, &mut one), [Decision::Reject(Foreign); 2]);
    }
}

#[test]
fn recreated_cluster_stops_when_original_member_returns() {
    let mut survivor = restarted(&cluster::<3>(1, &[])[2], 2);
    for mut node in cluster::<2>(2, &[3]) {
        assert_eq!(meet(&mut node, &mut survivor), first_stops(Refounded));
    }
    let [_, mut two, _] = cluster(1, &[]);
    two.activity = Activity::Leading;
    let [mut alone] = cluster(2, &[]);
    assert_eq!(meet(&mut alone, &mut two), first_stops(Foreign));
}

#[test]
fn two_founding_ids_of_one_cluster_converge() {
    let [mut one, mut two, mut three] = [1, 2, 3].map(|id| empty(id, id.into()));
    assert_eq!(meet(&mut one, &mut two), ADMITTED);
    found(&mut one, 5, &[3]);
    assert_eq!(meet(&mut three, &mut two), ADMITTED);
    found(&mut three, 6, &[1]);
    assert_eq!(meet(&mut three, &mut one), ADMITTED);
    assert_eq!([one, three].map(|it| it.ledger.founding_id()), [Some(5); 2]);
}

#[test]
fn restore_supersedes_cluster_unless_it_kept_running() {
    let [one, mut two, _] = cluster(1, &[]);
    let mut recovered = restored(1, &one, 50);
    assert_eq!(
        meet(&mut restarted(&two, 2), &mut recovered),
        first_stops(Superseded)
    );
    two.activity = Activity::Leading;
    assert_eq!(
        meet(&mut recovered, &mut two),
        first_stops(OriginalIsRunning)
    );
    two.started_at = 60;
    assert_eq!(
        meet(&mut recovered, &mut two),
        first_stops(OriginalIsRunning)
    );
    found(&mut recovered, 55, &[]);
    assert_eq!(meet(&mut two, &mut recovered), first_stops(Superseded));
}

#[test]
fn refused_restore_does_not_supersede_original_cluster() {
    let [one, two, _] = cluster(1, &[]);
    let mut refused = restored(1, &one, 50);
    refused.ledger.is_stale = true;
    assert_eq!(
        meet(&mut refused, &mut restarted(&two, 2)),
        first_stops(OriginalIsRunning)
    );
}

#[test]
fn cluster_created_without_restored_node_stops() {
    let [source] = cluster(1, &[]);
    let mut late = restored(3, &source, 50);
    for mut node in cluster::<2>(60, &[3]) {
        assert_eq!(meet(&mut node, &mut late), first_stops(Refounded));
    }
}

#[test]
fn only_first_of_several_restored_nodes_survives() {
    let [source] = cluster(1, &[]);
    let [mut first, mut second] = [(1, 50), (2, 51)].map(|(id, at)| restored(id, &source, at));
    assert_eq!(meet(&mut second, &mut first), first_stops(RestoredTwice));
    let mut leftover = restored(3, &source, 20);
    found(&mut leftover, 21, &[]);
    assert_eq!(
        meet(&mut restarted(&leftover, 2), &mut first),
        [Decision::Reject(Foreign); 2]
    );
    let mut joined = empty(2, 9);
    assert_eq!(meet(&mut joined, &mut first), ADMITTED);
    assert_eq!(
        meet(&mut restarted(&source, 2), &mut joined),
        first_stops(Superseded)
    );
}

#[test]
fn upgraded_nodes_admit_each_other() {
    let [mut one, mut two] = [1, 2].map(|id| empty(id, id.into()));
    (one.has_data, two.has_data) = (true, true);
    assert_eq!(meet(&mut one, &mut two), ADMITTED);
    assert_eq!(meet(&mut empty(2, 9), &mut one), first_stops(Replaced));
}

#[test]
fn peer_table_size_is_bounded() {
    let [mut one, mut two] = cluster(1, &[]);
    for number in 0..2 * RECORDS_MAX {
        let name = number.to_be_bytes().to_vec();
        two.ledger.peers.insert(name, two.ledger.own_record());
    }
    assert!(!two.ledger.is_bounded());
    learn(&mut one, &two);
    assert_eq!(one.ledger.peers.len(), RECORDS_MAX);
}
