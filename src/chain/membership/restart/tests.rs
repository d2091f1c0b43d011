use super::*;
use crate::value::{decode, encode};

const STAMP: Stamp = Stamp { chain: 7, epoch: 5 };

/// Replicas 1 to `count` have been members since epoch 4, under the leases from 11.
fn chain(count: u64) -> Chain {
    let member = |id| Member {
        id,
        address: String::new(),
        lease: 10 + id,
        since: 4,
    };
    Chain {
        id: STAMP.chain,
        machine: String::new(),
        epoch: STAMP.epoch,
        members: (1..=count).map(member).collect(),
        joiner: None,
    }
}

fn second(last: u64) -> Candidate {
    Candidate {
        id: 2,
        stamp: STAMP,
        last,
        ..Candidate::default()
    }
}

fn watermark(committed: u64, is_final: bool) -> Watermark {
    Watermark {
        stamp: STAMP,
        head: 11,
        committed,
        is_final,
    }
}

fn evidence(watermark: Option<Watermark>, inventories: &[(u64, u64)]) -> Evidence {
    let inventory = |&(id, last): &(u64, u64)| Inventory {
        id,
        stamp: STAMP,
        committed: last.saturating_sub(1),
        last,
    };
    let inventories = inventories.iter().map(inventory).collect();
    Evidence {
        watermark,
        inventories,
    }
}

#[test]
fn a_restart_needs_a_final_watermark_or_all_members() {
    let (open, sealed) = (Some(watermark(20, false)), Some(watermark(20, true)));
    let of_earlier_head = sealed.map(|it| Watermark { head: 9, ..it });
    let old = Some(Wait::NoSource(vec![1, 3]));
    let missing = |ids: &[u64]| Some(Wait::Unconfirmed(ids.to_vec()));
    for (evidence, last, expected) in [
        (evidence(sealed, &[]), 20, None),
        (evidence(sealed, &[]), 19, old.clone()),
        (evidence(open, &[(1, 0), (3, 0)]), 19, old.clone()),
        (evidence(open, &[]), 25, missing(&[1, 3])),
        (evidence(None, &[(3, 25)]), 25, missing(&[1])),
        (evidence(of_earlier_head, &[]), 25, missing(&[1, 3])),
        (evidence(open, &[(1, 25), (3, 24)]), 25, None),
        (evidence(open, &[(1, 26), (3, 24)]), 25, old.clone()),
        (evidence(sealed, &[(1, 21)]), 20, None),
        (evidence(sealed, &[(1, 22)]), 20, old.clone()),
        // Replica 4 is no member, so its writes may belong to a history that was given up.
        (evidence(sealed, &[(4, 99)]), 20, None),
    ] {
        let found = evidence.obstacle(&chain(3), &second(last));
        assert_eq!(found, expected, "write {last}, {evidence:?}");
    }
}

#[test]
fn a_process_that_was_the_member_needs_no_other() {
    let obstacle = |lease, last| {
        let mut me = second(last);
        me.former_lease = Some(lease);
        evidence(Some(watermark(20, false)), &[]).obstacle(&chain(2), &me)
    };
    assert_eq!(obstacle(12, 20), None);
    assert_eq!(obstacle(8, 20), Some(Wait::Unconfirmed(vec![1])));
    // A virtual machine can return to an earlier state of its memory too.
    assert_eq!(obstacle(12, 19), Some(Wait::NoSource(vec![1])));
}

#[test]
fn a_watermark_from_before_a_recovery_or_of_another_chain_is_ignored() {
    for stamp in [Stamp { epoch: 3, ..STAMP }, Stamp { chain: 8, ..STAMP }] {
        let mut earlier = watermark(99, true);
        (earlier.stamp, earlier.head) = (stamp, 9);
        let found = evidence(Some(earlier), &[(1, 5)]).obstacle(&chain(2), &second(5));
        assert_eq!(found, None);
    }
}

#[test]
fn later_epochs_than_the_record_outrank_writes_or_need_an_operator() {
    let obstacle = |epoch| {
        let mut evidence = evidence(None, &[(1, 20)]);
        evidence.inventories[0].stamp.epoch = epoch;
        evidence.obstacle(&chain(2), &second(25))
    };
    assert_eq!(obstacle(5), None);
    assert_eq!(obstacle(6), Some(Wait::NoSource(vec![1])));
    assert_eq!(obstacle(7), Some(Wait::OldRecord));
}

#[test]
fn stored_values_keep_their_format() {
    let stored = b"\x01\x07\x05\x0b\x14\x01\x01\x09";
    let value = (watermark(20, true), Some(9_u128));
    assert_eq!(encode(&value), &stored[..]);
    assert_eq!(decode(stored), Ok(value));
    let inventory = evidence(None, &[(2, 20)]).inventories[0];
    assert_eq!(decode(b"\x01\x02\x07\x05\x13\x14"), Ok(inventory));
    assert!(decode::<Inventory>(b"\x02\x02\x07\x05\x13\x14").is_err());
}
