use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use super::*;

fn digest(state: &impl Serialize) -> Digest {
    Digest::within(
        state,
        0,
        std::any::type_name::<Result<u8, String>>(),
        1 << 10,
    )
    .unwrap()
}

#[derive(Serialize)]
struct Wrapped<T>(T);

#[derive(Serialize)]
enum Old {
    Empty,
    One(u32),
    Two(u32, i16),
}

#[derive(Serialize)]
enum New {
    Nothing(()),
    Single { value: Wrapped<u128> },
    Pair { first: u64, second: i128 },
}

#[test]
fn equal_values_of_compatible_types_have_one_digest() {
    let value = Wrapped(7);
    assert_eq!(
        digest(&[Old::Empty, Old::One(7), Old::Two(1, -2)]),
        digest(&(
            New::Nothing(()),
            New::Single { value },
            New::Pair {
                first: 1,
                second: -2
            }
        ))
    );
    let entries = (0..100_u32).map(|it| (it, it.to_string()));
    assert_eq!(
        digest(&BTreeMap::from_iter(entries.clone())),
        digest(&HashMap::<_, _>::from_iter(entries))
    );
    for len in [0, 3, 1 << 10, 2 << 10] {
        assert_eq!(
            digest(&(vec![9_u8; len], 1, Wrapped(2))),
            digest(&(Bytes::from(vec![9; len]), 1, 2)),
            "{len}"
        );
    }
    assert_eq!(digest(&r#"{"a":1,"b":2}"#), digest(&r#"{"b":2,"a":1}"#));
    assert_eq!(digest(&('x', f64::NAN)), digest(&("x", -f64::NAN)));
    let remembered = |text: &str| BTreeMap::from([(1, Err::<u8, _>(text.to_owned()))]);
    assert_eq!(
        digest(&remembered("no funds")),
        digest(&remembered("the balance is too low"))
    );
}

#[test]
fn different_values_have_different_digests() {
    let map = |key: &str, value: &str| digest(&BTreeMap::from([(key, value), ("z", "z")]));
    let digests = [
        digest(&(100, 0)),
        digest(&(0, 100)),
        digest(&(-30, 0)),
        digest(&vec![30, 30, 10]),
        digest(&vec![30, 10]),
        digest(&Old::One(0)),
        digest(&Old::Two(0, 0)),
        digest(&vec![Ok::<u8, String>(1)]),
        digest(&vec![Ok::<u8, String>(2)]),
        digest(&vec![Err::<u8, String>("no".into())]),
        map("a", "b"),
        map("b", "a"),
        map("a", "B"),
    ];
    for (at, one) in digests.iter().enumerate() {
        assert!(
            digests[..at].iter().all(|other| one.contradicts(*other)),
            "{at}"
        );
    }
}

#[test]
fn a_digest_visits_no_more_values_than_its_budget() {
    struct Counted<'a>(&'a Cell<usize>);
    impl Serialize for Counted<'_> {
        fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            self.0.set(self.0.get() + 1);
            to.serialize_unit()
        }
    }
    let visits = |outer: usize, inner: usize| {
        let count = Cell::new(0);
        let row = |_| Vec::from_iter((0..inner).map(|_| Counted(&count)));
        digest(&Vec::from_iter((0..outer).map(row)));
        count.get()
    };
    assert_eq!(
        [visits(32, 32), visits(32, 33), visits(1_025, 1)],
        [1_024, 0, 0]
    );
    assert!(digest(&vec![0; 2_000]).contradicts(digest(&vec![0; 2_001])));

    let count = Cell::new(0);
    let array = || [(); 32].map(|()| Counted(&count));
    let arrays = |len| Vec::from_iter((0..len).map(|_| array()));
    digest(&arrays(32));
    assert_eq!(count.take(), 1_024);
    digest(&arrays(256));
    assert_eq!(count.take(), 1_024);
    digest(&Vec::from_iter((0..16).map(|_| [(); 32].map(|()| array()))));
    assert_eq!(count.take(), 1_024);
    digest(&[(); 8].map(|()| arrays(32)));
    assert_eq!(count.take(), 1_024);
}

/// These are the bytes of format 1. They also pin the hash.
#[test]
fn stored_checksums_keep_their_meaning() {
    let state = (
        Old::Two(1, -2),
        BTreeMap::from([("key", vec![1.5, 2.5])]),
        Some(true),
    );
    let mut audit = Audit::default();
    audit
        .take_once(5, || Time::ZERO, || Some(digest(&state)))
        .unwrap();
    let stored = b"\x01\x01\x05\0\x81\xc2\xd4\xed\xf5\xfd\xdc\xe1\xc2\x01\xd6\xaf\xa0\xb3\x92\x85\xb2\x88Y\0\0";
    assert_eq!(audit.unsaved(true).unwrap().encoded, stored[..]);
    let replay = |digest| {
        Audit::open(Some(stored))
            .unwrap()
            .on_applied(5, || Time::ZERO, || Some(digest))
    };
    assert_eq!(replay(digest(&state)), Ok(()));
    assert_eq!(replay(digest(&0)), Err(Witness::ThisNode.mismatch(5)));
    assert!(Audit::open(Some(&[2])).is_err());
}

#[test]
fn a_mismatch_with_the_leader_lasts_until_a_replay_agrees() {
    let (ours, theirs, clock) = (digest(&1), digest(&2), || Time::ZERO);
    let mismatch = Err(Witness::Leader.mismatch(5));
    let mut audit = Audit::default();
    audit.take_once(5, clock, || Some(ours)).unwrap();
    assert!(audit.wants_comparison());
    assert_eq!(audit.compare(&[(5, theirs)], 5), mismatch);
    let stored = audit.unsaved(true).unwrap().encoded;
    let open = || Audit::open(Some(&stored)).unwrap();
    assert_eq!(open().on_applied(5, clock, || Some(ours)), mismatch);
    assert_eq!(open().on_loaded(5, || Some(ours)), mismatch);
    assert_eq!(open().on_loaded(6, || Some(ours)), mismatch);

    let mut audit = open();
    assert_eq!(audit.on_applied(5, clock, || Some(theirs)), Ok(()));
    assert_eq!(audit.compare(&[(5, theirs), (7, theirs)], 5), Ok(()));
    assert!(!audit.wants_comparison());
    assert_eq!(
        audit.on_applied(7, clock, || Some(ours)),
        Err(Witness::Leader.mismatch(7))
    );
}

#[test]
fn a_leader_cannot_make_a_node_keep_many_checksums() {
    let mut audit = Audit::default();
    for round in 0..10 {
        let flood = Vec::from_iter((1..1_000).map(|it| (round * 1_000 + it, digest(&0))));
        audit.compare(&flood, 0).unwrap();
        assert_eq!(audit.known.len(), CHECKSUMS_MAX);
    }
}

/// Returns the entries at which a node takes a checksum, and the share of its time that they take.
fn checked(entries: u64, each: Duration, cost: Duration) -> (BTreeSet<u64>, f64) {
    const FIRST: u64 = 1_800_000_000_000_123;
    let (mut audit, now, mut taken) = (Audit::default(), Cell::new(Time::ZERO), BTreeSet::new());
    audit.on_loaded(FIRST, || None).unwrap();
    for index in FIRST + 1..FIRST + entries {
        now.set(now.get() + each);
        let take = || {
            now.set(now.get() + cost);
            taken.insert(index);
            Some(digest(&0))
        };
        audit.on_applied(index, || now.get(), take).unwrap();
    }
    let share = (cost * taken.len() as u32).div_duration_f64(now.get() - Time::ZERO);
    (taken, share)
}

#[test]
fn nodes_of_different_speeds_share_entries_at_a_small_cost() {
    let ms = Duration::from_millis;
    for each in [ms(1), ms(7), ms(90), ms(3_000)] {
        let entries = (ms(200_000).div_duration_f64(each) as u64).max(100);
        let [fast, slow] = [ms(1), ms(30)].map(|cost| checked(entries, each, cost));
        let shared = fast.0.intersection(&slow.0).count();
        assert!(
            shared >= 10 && shared * 10 >= slow.0.len() * 8,
            "{each:?}: {shared} of {}",
            slow.0.len()
        );
        assert!(
            fast.1 <= 0.01 && slow.1 <= 0.01,
            "{each:?}: {} and {}",
            fast.1,
            slow.1
        );
    }
}
