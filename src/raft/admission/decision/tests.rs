use super::*;
use crate::admission::history::{History, LogPosition, RECORDS_MAX, Record};
use crate::admission::ledger::{Founding, Predecessor};

use RefusalCause::*;

fn empty(id: u8, directory: u128) -> IdentityRecord {
    IdentityRecord {
        name: vec![id],
        ledger: Ledger::new(History::new(directory, 1)),
        has_data: false,
        activity: Activity::Leaderless,
        started_at: 0,
    }
}

/// Exchanges identity records, and returns the decisions of `a` and `b`.
fn exchange(a: &mut IdentityRecord, b: &mut IdentityRecord) -> [Decision; 2] {
    let decisions = [decide(a, b), decide(b, a)];
    let [a_admits, b_admits] = decisions.map(|it| it == Decision::Admit);
    assert_eq!(a_admits, b_admits, "{decisions:?}");
    if a_admits {
        merge_peer_ledger(b, a);
        assert_eq!(decide(a, b), Decision::Admit, "the response");
        merge_peer_ledger(a, b);
    }
    decisions
}

const ADMITTED: [Decision; 2] = [Decision::Admit; 2];

fn first_stops(cause: RefusalCause) -> [Decision; 2] {
    [Decision::Stop(cause), Decision::Reject(cause)]
}

fn create_cluster(leader: &mut IdentityRecord, at: u64, absent: &[u8]) {
    leader.ledger.founding = Some(Founding {
        at,
        id: at.into(),
        absent: absent.iter().map(|id| vec![*id]).collect(),
    });
    (leader.has_data, leader.activity) = (true, Activity::Leading);
}

/// Returns nodes 1 to `N` of a cluster that node 1 created at time `at`.
fn cluster<const N: usize>(at: u64, absent: &[u8]) -> [IdentityRecord; N] {
    let mut ids = 1..;
    let mut nodes: [IdentityRecord; N] = std::array::from_fn(|_| {
        let id = ids.next().unwrap();
        empty(id, u128::from(at) * 100 + u128::from(id))
    });
    let (leader, followers) = nodes.split_first_mut().unwrap();
    create_cluster(leader, at, absent);
    for _ in 0..2 {
        for follower in &mut *followers {
            assert_eq!(exchange(leader, follower), ADMITTED);
            (follower.has_data, follower.activity) = (true, Activity::Following);
        }
    }
    nodes
}

fn restarted(identity: &IdentityRecord, nonce: u64) -> IdentityRecord {
    let mut identity = identity.clone();
    identity
        .ledger
        .history
        .restart(nonce, LogPosition::default());
    identity.activity = Activity::Leaderless;
    identity
}

fn restored(id: u8, from: &IdentityRecord, at: u64) -> IdentityRecord {
    let mut identity = empty(id, at.into());
    let id = from.ledger.founding_id();
    identity.ledger.predecessor = Some(Predecessor { id, at });
    identity
}

#[test]
fn follower_refuses_member_whose_disk_was_wiped() {
    let [_, mut two, three] = cluster(1, &[]);
    assert_eq!(exchange(&mut empty(3, 9), &mut two), first_stops(Replaced));
    assert_eq!(
        exchange(&mut restarted(&three, 2), &mut two),
        ADMITTED,
        "the original disk is admitted"
    );
}

#[test]
fn node_with_outdated_data_directory_is_refused_until_readmitted() {
    let [mut one, mut two, three] = cluster(1, &[]);
    let mut original = restarted(&three, 2);
    assert_eq!(exchange(&mut original, &mut one), ADMITTED);
    let mut copy = restarted(&three, 3);
    assert_eq!(exchange(&mut copy, &mut one), first_stops(Stale));
    copy.ledger.is_stale = true;
    assert_eq!(
        exchange(&mut copy, &mut two),
        first_stops(Stale),
        "the copy remembers that it is stale"
    );

    let (readmitted_at, owner) = (40, Owner::Vacant);
    one.ledger.merge(
        &copy.name,
        &Record {
            readmitted_at,
            owner,
        },
    );
    assert!(
        one.withholds_readmitted_id(&copy),
        "until the leader connects to it"
    );
    assert_eq!(exchange(&mut copy, &mut one), ADMITTED);
    assert_eq!(
        (copy.ledger.readmitted_at, copy.ledger.is_stale),
        (40, false)
    );
    assert_eq!(exchange(&mut copy, &mut two), ADMITTED);
    assert_eq!(exchange(&mut original, &mut two), first_stops(Stale));
}

#[test]
fn outdated_data_directory_is_refused_once_peers_compare_records() {
    let [mut one, mut two, three] = cluster(1, &[]);
    assert_eq!(exchange(&mut restarted(&three, 2), &mut one), ADMITTED);
    let mut copy = restarted(&three, 3);
    assert_eq!(exchange(&mut copy, &mut two), ADMITTED);
    assert_eq!(exchange(&mut one, &mut two), ADMITTED);
    assert_eq!(exchange(&mut copy, &mut two), first_stops(Stale));
}

#[test]
fn node_with_another_clusters_data_stops() {
    for (ours, theirs) in [(1, 2), (2, 1)] {
        let [mut one, mut two, _] = cluster(ours, &[]);
        let mut wrong = restarted(&cluster::<3>(theirs, &[])[2], 2);
        assert_eq!(
            exchange(&mut wrong, &mut two),
            [Decision::Reject(Foreign); 2]
        );
        assert_eq!(exchange(&mut wrong, &mut one), first_stops(Foreign));
    }
}

#[test]
fn node_of_another_cluster_is_rejected_without_stopping_either() {
    for (ours, theirs) in [(1, 2), (2, 1)] {
        let ([mut one], [.., mut four]) = (cluster(ours, &[]), cluster::<4>(theirs, &[]));
        assert_eq!(
            exchange(&mut four, &mut one),
            [Decision::Reject(Foreign); 2]
        );
    }
}

#[test]
fn recreated_cluster_stops_when_original_member_returns() {
    let mut survivor = restarted(&cluster::<3>(1, &[])[2], 2);
    for mut node in cluster::<2>(2, &[3]) {
        assert_eq!(exchange(&mut node, &mut survivor), first_stops(Refounded));
    }
    let [_, mut two, _] = cluster(1, &[]);
    two.activity = Activity::Leading;
    let [mut alone] = cluster(2, &[]);
    assert_eq!(exchange(&mut alone, &mut two), first_stops(Foreign));
}

#[test]
fn cluster_initialized_by_two_nodes_agrees_on_one_id() {
    let [mut one, mut two, mut three] = [1, 2, 3].map(|id| empty(id, id.into()));
    assert_eq!(exchange(&mut one, &mut two), ADMITTED);
    create_cluster(&mut one, 5, &[3]);
    assert_eq!(exchange(&mut three, &mut two), ADMITTED);
    create_cluster(&mut three, 6, &[1]);
    assert_eq!(exchange(&mut three, &mut one), ADMITTED);
    assert_eq!([one, three].map(|it| it.ledger.founding_id()), [Some(6); 2]);
}

#[test]
fn cluster_restored_from_backup_replaces_original_unless_it_kept_running() {
    let [one, mut two, _] = cluster(1, &[]);
    let mut recovered = restored(1, &one, 50);
    assert_eq!(
        exchange(&mut restarted(&two, 2), &mut recovered),
        first_stops(Superseded)
    );
    two.activity = Activity::Leading;
    assert_eq!(
        exchange(&mut recovered, &mut two),
        first_stops(OriginalIsRunning)
    );
    two.started_at = 60;
    assert_eq!(
        exchange(&mut recovered, &mut two),
        first_stops(OriginalIsRunning)
    );
    create_cluster(&mut recovered, 55, &[]);
    assert_eq!(exchange(&mut two, &mut recovered), first_stops(Superseded));
}

#[test]
fn restored_node_marked_stale_cannot_replace_original_cluster() {
    let [one, two, _] = cluster(1, &[]);
    let mut refused = restored(1, &one, 50);
    refused.ledger.is_stale = true;
    assert_eq!(
        exchange(&mut refused, &mut restarted(&two, 2)),
        first_stops(OriginalIsRunning)
    );
}

#[test]
fn new_empty_cluster_stops_on_meeting_member_restored_from_backup() {
    let [source] = cluster(1, &[]);
    let mut late = restored(3, &source, 50);
    for mut node in cluster::<2>(60, &[3]) {
        assert_eq!(exchange(&mut node, &mut late), first_stops(Refounded));
    }
}

#[test]
fn only_first_of_several_restored_nodes_survives() {
    let [source] = cluster(1, &[]);
    let [mut first, mut second] = [(1, 50), (2, 51)].map(|(id, at)| restored(id, &source, at));
    assert_eq!(
        exchange(&mut second, &mut first),
        first_stops(RestoredTwice)
    );
    let mut leftover = restored(3, &source, 20);
    create_cluster(&mut leftover, 21, &[]);
    assert_eq!(
        exchange(&mut restarted(&leftover, 2), &mut first),
        [Decision::Reject(Foreign); 2]
    );
    let mut joined = empty(2, 9);
    assert_eq!(exchange(&mut joined, &mut first), ADMITTED);
    assert_eq!(
        exchange(&mut restarted(&source, 2), &mut joined),
        first_stops(Superseded)
    );
}

#[test]
fn nodes_with_data_but_no_identity_records_admit_each_other() {
    let [mut one, mut two] = [1, 2].map(|id| empty(id, id.into()));
    (one.has_data, two.has_data) = (true, true);
    assert_eq!(exchange(&mut one, &mut two), ADMITTED);
    assert_eq!(exchange(&mut empty(2, 9), &mut one), first_stops(Replaced));
}

#[test]
fn peer_table_size_is_bounded() {
    let [mut one, mut two] = cluster(1, &[]);
    for number in 0..2 * RECORDS_MAX {
        let name = number.to_be_bytes().to_vec();
        two.ledger.peers.insert(name, two.ledger.own_record());
    }
    assert!(!two.ledger.is_bounded());
    merge_peer_ledger(&mut one, &two);
    assert_eq!(one.ledger.peers.len(), RECORDS_MAX);
}
