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
    let mut audit = Audit::open(1, None).unwrap();
    for (index, digest) in checksums {
        audit.record((*index, Digest(*digest)));
    }
    audit
}

fn reopen(audit: &mut Audit) -> Audit {
    Audit::open(1, Some(&audit.unsaved(true).unwrap().encoded)).unwrap()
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
    let stored = b"\x02\x01\x07\x01\x05\xf2\x90\xa1\xdc\x89\xda\x93\x9d.";
    let open = || Audit::open(1, Some(stored)).unwrap();
    assert_eq!(open().earlier_index(), Some(5));
    assert!(open().check_replay(&state(2.5)));

    let mut changed = open();
    assert!(!changed.check_replay(&state(2.0)));
    let mut accepted = reopen(&mut changed);
    assert!(!accepted.check_replay(&state(2.5)));
    assert_eq!(
        accepted.unsaved(true).unwrap().encoded,
        [b"\x02\x00", &stored[3..]].concat()
    );
    let differed = Audit::open(1, Some(b"\x02\x01\x07\x02\x05"));
    assert_eq!(differed.unwrap().earlier_index(), None);
    assert!(Audit::open(1, Some(&[3])).is_err());
}

#[test]
fn a_difference_is_remembered_until_the_state_is_replaced() {
    let open = |stored| Audit::open(1, Some(stored)).unwrap();
    assert!(!open(b"\x02\x01\x07\x00").has_differed());
    assert!(open(b"\x02\x01\x07\x02\x05").has_differed());
    let mut audit = open(b"\x02\x01\x00\x00");
    audit.follow(Split::default());
    assert!(audit.has_differed() && audit.unsaved(true).is_none());
    audit.on_replaced();
    let unsaved = audit.unsaved(false).unwrap();
    assert!(unsaved.needs_sync && unsaved.encoded == b"\x02\x00\x00"[..]);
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
fn a_state_that_has_varied_is_compared_again_once_it_does_not() {
    let mut sampler = Sampler::new(0, Duration::MAX, now);
    sampler.on_varied();
    for (index, text, has_checksum) in [(1, "abcdefgh", false), (2, "a", true)] {
        pass(AUDIT_TICK);
        let sample = sampler.poll(index, &Wrapped(Letters::from(text.to_owned())));
        let checksum = sampler.on_checked(sample.unwrap().check());
        assert_eq!(checksum.is_some(), has_checksum, "{text}");
    }
}

/// Lets member 1 compare the checksums of members 2 and up, and returns the start of its report.
fn compare(leader: &mut Audit, others: &[Option<&[(u64, u64)]>]) -> Option<String> {
    for (id, checksums) in (2..).zip(others) {
        if let Some(checksums) = checksums {
            leader.on_received(id, audit(checksums).own);
        }
    }
    let split = leader.compare(&(1..=others.len() as u64 + 1).collect());
    leader.adopt(split);
    let report = leader.difference()?.to_string();
    assert!(report.ends_with("`DateTime<Local>`"), "{report}");
    let (start, _) = report.split_once('.').unwrap();
    Some(start.replace("the states differ after entry ", ""))
}

#[test]
fn a_report_lists_only_members_that_were_compared_at_or_after_the_difference() {
    let mut leader = audit(&[(4, 1), (8, 2)]);
    assert_eq!(compare(&mut leader, &[Some(&[(4, 1), (6, 9)]), None]), None);
    let others = [Some(&[(4, 1), (8, 3)][..]), Some(&[(4, 1)])];
    assert_eq!(
        compare(&mut leader, &others).unwrap(),
        "8: member 1 agrees with no other; member 2 agrees with no other"
    );
    assert_eq!(
        compare(&mut leader, &[None, Some(&[(8, 3)])]).unwrap(),
        "8: member 1 agrees with no other; members 2 and 3 agree"
    );
    assert!(leader.differs_from(3) && !leader.differs_from(1) && !leader.differs_from(4));
}

#[test]
fn a_difference_outlasts_later_entries_an_outage_and_an_election_until_it_ends() {
    let mut leader = audit(&[(4, 1)]);
    let report = compare(&mut leader, &[Some(&[(4, 1)]), Some(&[(4, 2)])]).unwrap();
    assert_eq!(
        report,
        "4: members 1 and 2 agree; member 3 agrees with no other"
    );
    for entry in 5..100 {
        leader.record((entry, Digest(entry)));
        // Member 2 is one checksum behind, and member 3 goes down.
        let (second, third) = ([(entry - 1, entry - 1)], [(entry, 0)]);
        let others = [
            (entry > 5).then_some(&second[..]),
            (entry < 9).then_some(&third),
        ];
        assert_eq!(compare(&mut leader, &others).unwrap(), report, "{entry}");
    }
    let split = leader.split().unwrap().clone();
    let successor = || {
        let mut successor = audit(&[(100, 1)]);
        successor.follow(split.clone());
        successor
    };
    assert_eq!(
        compare(&mut successor(), &[None, Some(&[])]).unwrap(),
        report
    );
    // It ends when the member agrees again, or is removed.
    assert_eq!(compare(&mut successor(), &[None, Some(&[(100, 1)])]), None);
    assert_eq!(compare(&mut successor(), &[None]), None);
}

#[test]
fn a_lasting_difference_hides_no_later_one() {
    let mut leader = audit(&[(4, 1)]);
    let abroad = Some(&[(4, 2)][..]);
    assert_eq!(
        compare(&mut leader, &[abroad, abroad, abroad]).unwrap(),
        "4: member 1 agrees with no other; members 2, 3 and 4 agree"
    );
    leader.record((9, Digest(1)));
    let (abroad, wrong) = (Some(&[(9, 2)][..]), Some(&[(9, 3)][..]));
    assert_eq!(
        compare(&mut leader, &[abroad, wrong, abroad]).unwrap(),
        "9: member 1 agrees with no other; members 2 and 4 agree; member 3 agrees with no other"
    );
}

#[test]
fn a_node_keeps_and_compares_few_checksums() {
    let mut leader = audit(&Vec::from_iter((1..=1_000).map(|it| (it, 0))));
    assert_eq!(leader.own().0.len(), CHECKSUMS_MAX);
    for id in 2..100 {
        let flood = (1..=1_000).map(|it| (it, Digest(0)));
        leader.on_received(id, Checksums(flood.collect()));
    }
    assert!(!leader.compare(&[1, 2].into()).has_difference());
    let kept = leader.others.iter().map(|(id, it)| (*id, it.0.len()));
    assert_eq!(Vec::from_iter(kept), [(2, CHECKSUMS_MAX)]);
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
