use std::cell::Cell;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use serde::de::DeserializeOwned;

use super::*;
use crate::StateMachine;

thread_local! {
    static NOW: Cell<Time> = const { Cell::new(Time::ZERO) };
}

fn now() -> Time {
    NOW.get()
}

fn pass(time: Duration) {
    NOW.set(now() + time);
}

fn digest(state: &impl Serialize) -> Digest {
    Digest::of(state).unwrap()
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Wrapped<T>(T);

impl<T: Clone + Default + Serialize + DeserializeOwned + Send + 'static> StateMachine
    for Wrapped<T>
{
    const NAME: &str = "wrapped";
    type Command = ();
    type Response = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: u64, (): ()) {}

    fn query(&self, (): &()) {}
}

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

/// Writes what it points to, as `Arc` does with serde's feature `rc`.
struct Shared<T>(Arc<T>);

impl<T: Serialize> Serialize for Shared<T> {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(to)
    }
}

/// Writes its elements one by one, as the sets of some libraries do.
struct OtherSet([u32; 2]);

impl Serialize for OtherSet {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeSeq;
        let mut set = to.serialize_seq(Some(2))?;
        self.0.iter().try_for_each(|it| set.serialize_element(it))?;
        set.end()
    }
}

#[test]
fn equal_values_of_compatible_types_have_one_digest() {
    let (value, first, second) = (Wrapped(7), 1, -2);
    assert_eq!(
        digest(&[Old::Empty, Old::One(7), Old::Two(1, -2)]),
        digest(&(
            New::Nothing(()),
            New::Single { value },
            New::Pair { first, second }
        ))
    );
    let entries = (0..100_u32).map(|it| (it, it.to_string()));
    assert_eq!(
        digest(&BTreeMap::from_iter(entries.clone())),
        digest(&HashMap::<_, _>::from_iter(entries))
    );
    assert_eq!(
        digest(&BTreeSet::from_iter(0..100)),
        digest(&Shared(Arc::new(HashSet::<_>::from_iter(0..100))))
    );
    assert_eq!(digest(&OtherSet([2, 1])), digest(&BTreeSet::from([1, 2])));
    for len in [0, 3, 1_000] {
        let bytes = Vec::from_iter((0..=u8::MAX).cycle().take(len));
        assert_eq!(digest(&bytes), digest(&Bytes::from(bytes.clone())), "{len}");
    }
    assert_eq!(digest(&('x', f64::NAN)), digest(&("x", -f64::NAN)));
}

#[test]
fn different_values_have_different_digests() {
    let map = |key: &str, value: &str| digest(&BTreeMap::from([(key, value), ("z", "z")]));
    let blobs = |last: u8| {
        let blob = |key| Bytes::from(vec![if key == 9_999 { last } else { 0 }; 1_000]);
        digest(&BTreeMap::from_iter(
            (0..10_000).map(|key| (key, blob(key))),
        ))
    };
    let digests = [
        digest(&(100, 0)),
        digest(&(0, 100)),
        digest(&vec![100, 0]),
        digest(&vec![0, 100]),
        digest(&BTreeSet::from([vec![1, 2]])),
        digest(&BTreeSet::from([vec![2, 1]])),
        digest(&(vec![1], vec![2, 3])),
        digest(&(vec![1, 2], vec![3])),
        digest(&"12"),
        digest(&"21"),
        digest(&Old::One(0)),
        digest(&Old::Two(0, 0)),
        digest(&vec![Err::<u8, _>("paid")]),
        digest(&vec![Err::<u8, _>("lost")]),
        map("a", "b"),
        map("b", "a"),
        map("a", "B"),
        map("ab", ""),
        blobs(0),
        blobs(1),
    ];
    for (at, one) in digests.iter().enumerate() {
        assert!(!digests[..at].contains(one), "{at}");
    }
}

fn audit(checksums: &[(u64, u64)]) -> Audit {
    let mut audit = Audit::open(1, vec![7], None, now).unwrap();
    for (index, digest) in checksums {
        audit.record((*index, Digest(*digest)));
    }
    audit
}

fn reopen(audit: &mut Audit) -> Audit {
    Audit::open(1, vec![7], Some(&audit.unsaved(true).unwrap().encoded), now).unwrap()
}

/// These are the bytes of format 2. They also pin the hash.
#[test]
fn a_stored_checksum_keeps_its_meaning() {
    let state = |last| {
        Wrapped((
            7_u8,
            -2_i32,
            BTreeMap::from([("key".to_owned(), vec![1.5, last])]),
            Some(true),
        ))
    };
    let mut audit = audit(&[]);
    audit.record((5, digest(&state(2.5))));
    let stored = b"\x02\x01\x07\x01\x05\xf2\x90\xa1\xdc\x89\xda\x93\x9d.";
    assert_eq!(audit.unsaved(true).unwrap().encoded, stored[..]);
    let open = || Audit::open(1, vec![7], Some(stored), now).unwrap();
    assert_eq!(open().earlier_index(), Some(5));
    assert!(open().check_replay(&state(2.5)));

    let mut changed = open();
    assert!(!changed.check_replay(&state(2.0)));
    assert_eq!(
        changed.unsaved(false).unwrap().encoded,
        b"\x02\x01\x07\x02\x05"[..]
    );
    assert_eq!(
        Audit::open(1, vec![7], Some(b"\x02\x01\x07\x02\x05"), now)
            .unwrap()
            .doubt(),
        Some(5)
    );
    assert!(Audit::open(1, vec![7], Some(&[3]), now).is_err());
}

/// Is written as a text that lists a `HashSet`, as JSON would.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
struct Letters(HashSet<char>);

impl From<String> for Letters {
    fn from(text: String) -> Self {
        Letters(text.chars().collect())
    }
}

impl From<Letters> for String {
    fn from(letters: Letters) -> Self {
        letters.0.into_iter().collect()
    }
}

#[test]
fn a_replay_is_accepted_if_its_checksum_varies_by_itself() {
    for text in ["ab", "abcdefgh"].repeat(10) {
        let (state, mut audit) = (Wrapped(Letters::from(text.to_owned())), audit(&[]));
        audit.record((5, state.duplicate().digest().unwrap()));
        assert!(reopen(&mut audit).check_replay(&state), "{text}");
    }
}

#[test]
fn a_doubt_lasts_until_a_copy_and_is_reported_for_longer() {
    let (mut leader, mut follower) = (audit(&[(4, 1), (8, 2)]), audit(&[(4, 1), (6, 9)]));
    follower.compare(2, &leader.report(true));
    assert_eq!(follower.problem(), None);
    follower.record((8, Digest(3)));
    assert_eq!(follower.report(false).checksums, [(4, Digest(1))]);
    follower.compare(2, &leader.report(true));
    assert!(follower.report(true).is_in_doubt && follower.report(true).checksums.is_empty());

    let mut follower = reopen(&mut follower);
    assert_eq!(follower.doubt(), Some(8));
    leader.on_sent((9, Digest(4)));
    follower.on_copied(9);
    follower.record((9, Digest(4)));
    follower.compare(2, &leader.report(true));
    assert_eq!((follower.doubt(), follower.problem()), (None, Some(8)));
    assert!(follower.unsaved(false).unwrap().needs_sync);
    pass(REPORTED_FOR);
    assert_eq!(follower.problem(), None);
}

#[test]
fn hosts_that_write_a_copy_differently_stop_comparing_until_one_restarts() {
    let mut follower = audit(&[]);
    for index in 1..2 * INCOMPARABLE_MAX as u64 {
        let mut leader = audit(&[(index, 1)]);
        follower.record((index, Digest(2)));
        follower.compare(2, &leader.report(true));
        assert_eq!(follower.doubt(), Some(index));
        leader.on_sent((index, Digest(1)));
        follower.on_copied(index);
        follower.record((index, Digest(2)));
        for _ in 0..2 {
            follower.compare(2, &leader.report(true));
            assert_eq!(follower.problem(), None);
        }
        assert_eq!(follower.report(false).checksums, [(index, Digest(2))]);
    }
    assert_eq!(follower.incomparable.len(), INCOMPARABLE_MAX);
}

#[test]
fn a_state_with_a_new_structure_takes_a_copy_but_is_not_refused_or_compared() {
    let mut old = audit(&[(5, 1)]);
    let stored = old.unsaved(true).unwrap().encoded;
    let open = |layouts| Audit::open(1, layouts, Some(&stored), now).unwrap();
    assert!(!open(vec![7, 8]).check_replay(&Wrapped(2_u8)));
    let mut new = open(vec![8]);
    assert!(new.check_replay(&Wrapped(2_u8)));
    assert_eq!(new.doubt(), Some(5));
    new.on_copied(5);
    new.record((5, Digest(2)));
    old.compare(2, &new.report(true));
    assert_eq!(old.doubt(), None);
}

#[test]
fn a_node_keeps_and_compares_few_checksums() {
    let mut follower = audit(&Vec::from_iter((1..=1_000).map(|it| (it, 0))));
    assert_eq!(follower.report(true).checksums.len(), CHECKSUMS_MAX);
    let mut flood = audit(&[]).report(true);
    flood.checksums = Vec::from_iter((1..=1_000).map(|it| (it, Digest(1))));
    follower.compare(2, &flood);
    assert_eq!(follower.doubt(), None);
}

#[test]
fn copies_that_keep_happening_take_less_than_half_of_the_time() {
    let (second, mut follower, mut copying) = (Duration::from_secs(1), audit(&[]), 0);
    for _ in 0..1_000 {
        if follower.may_copy() {
            follower.on_copy_begun();
            pass(7 * second);
            follower.on_copy_ended(5);
            copying += 7;
        }
        pass(second);
    }
    let share = 4.0 * f64::from(copying) / (now() - Time::ZERO).as_secs_f64();
    assert!((0.3..0.5).contains(&share), "four followers take {share}");
}

/// Takes this many milliseconds to clone, and four times as long to decode.
#[derive(Default, Serialize, Deserialize)]
#[serde(from = "u64")]
struct Costly(u64);

impl Clone for Costly {
    fn clone(&self) -> Self {
        pass(Duration::from_millis(self.0));
        Costly(self.0)
    }
}

impl From<u64> for Costly {
    fn from(millis: u64) -> Self {
        pass(4 * Duration::from_millis(millis));
        Costly(millis)
    }
}

/// Returns the entries at which a node takes a checksum, and the share of its time that they take.
fn checked(entries: u64, each: Duration, cloning_millis: u64) -> (BTreeSet<u64>, f64) {
    const FIRST: u64 = 1_800_000_000_000_123;
    let (begun, state) = (now(), Wrapped(Costly(cloning_millis)));
    let mut sampler = Sampler::new(FIRST, Duration::from_secs(1), now);
    let (mut taken, mut next_tick) = (BTreeSet::new(), begun);
    for index in FIRST + 1..FIRST + entries {
        sampler.on_applied(index, &state);
        let next_entry = now() + each;
        while next_tick <= next_entry {
            NOW.set(next_tick.max(now()));
            if let Some(sample) = sampler.poll(index, &state) {
                taken.insert(sampler.on_checked(sample.check()).unwrap().0);
            }
            next_tick = now() + AUDIT_TICK;
        }
        NOW.set(next_entry.max(now()));
    }
    let cost = Duration::from_millis(5 * cloning_millis * taken.len() as u64);
    (taken, cost.div_duration_f64(now() - begun))
}

#[test]
fn nodes_of_different_speeds_share_entries_at_a_small_cost() {
    let ms = Duration::from_millis;
    for each in [1, 7, 90, 700, 1_900, 3_000, 20_000].map(ms) {
        let entries = (ms(200_000).div_duration_f64(each) as u64).max(100);
        let [fast, slow, slower] = [1, 30, 40].map(|cost| checked(entries, each, cost));
        // Only some nodes may count a pause between two entries as idle.
        let tenths_min = if (ms(500)..ms(4_000)).contains(&each) {
            5
        } else {
            8
        };
        for other in [&fast, &slow] {
            let shared = other.0.intersection(&slower.0).count();
            let all = slower.0.len();
            assert!(
                all >= 10 && shared * 10 >= all * tenths_min,
                "{each:?}: {shared} of {all}"
            );
        }
        // A node that is idle between its entries may take two per interval.
        let share_max = if each < ms(1_000) { 0.04 } else { 0.08 };
        assert!(
            fast.1.max(slow.1).max(slower.1) <= share_max,
            "{each:?}: {} and {}",
            slow.1,
            slower.1
        );
    }
}

#[test]
fn a_state_that_is_slow_to_clone_is_checked_once_and_at_the_shutdown() {
    assert_eq!(checked(10_000, Duration::from_secs(1), 1_001).0.len(), 1);
    let (state, mut sampler) = (Wrapped(Costly(2)), Sampler::new(0, Duration::ZERO, now));
    sampler.keep(1, &state);
    let sample = sampler.poll(1, &state).unwrap();
    sampler.on_checked(sample.check());
    let last = sampler.finish(2, &state).unwrap();
    assert_eq!(sampler.on_checked(last.check()), Some((2, digest(&state))));
}

#[test]
fn the_sample_of_a_replaced_state_does_not_count() {
    let (old, new, mut sampler) = (
        Wrapped(1_u8),
        Wrapped(2_u8),
        Sampler::new(0, Duration::MAX, now),
    );
    pass(AUDIT_TICK);
    let late = sampler.poll(5, &old).unwrap();
    sampler.on_replaced(5);
    assert_eq!(sampler.on_checked(late.check()), None);
    pass(AUDIT_TICK);
    let sample = sampler.poll(5, &new).unwrap();
    assert_eq!(sampler.on_checked(sample.check()), Some((5, digest(&new))));
}
