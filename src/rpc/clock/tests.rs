//! Checks the clocks against the happened-before relation, in all small executions and in random
//! large ones.

mod executions;

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use aqueduct_testkit::{in_seed_set, tier};
use proptest::prelude::*;

use super::*;
use executions::{Execution, every_execution, random_execution};

/// An execution with each event's timestamps from both clocks and from a reference implementation.
struct Stamped {
    execution: Execution,
    lamport: Vec<u64>,
    vectors: Vec<VectorClock<usize>>,
    oracle: Vec<crdts::VClock<usize>>,
}

/// Replays an execution with one set of clocks per process, which share only the timestamps on
/// messages.
fn stamp(execution: Execution) -> Stamped {
    let processes = execution.processes;
    let clocks: Vec<Lamport> = (0..processes).map(|_| Lamport::new()).collect();
    let mut now = vec![VectorClock::new(); processes];
    let mut other: Vec<crdts::VClock<usize>> = vec![crdts::VClock::new(); processes];
    let (mut lamport, mut vectors, mut oracle) =
        (Vec::new(), Vec::<VectorClock<usize>>::new(), Vec::new());
    for event in &execution.events {
        let at = event.process;
        let time = match event.receives {
            Some(sent) => {
                now[at].merge(&vectors[sent]).expect("few processes");
                crdts::CmRDT::apply(&mut other[at], dot(&oracle, sent, &execution));
                merge_oracle(&mut other[at], &oracle[sent]);
                clocks[at].merge_recv(lamport[sent]).expect("small")
            }
            None if event.sends => clocks[at].stamp_send(),
            None => clocks[at].tick(),
        };
        now[at].tick(at).expect("few processes");
        let dot = other[at].inc(at);
        crdts::CmRDT::apply(&mut other[at], dot);
        lamport.push(time);
        vectors.push(now[at].clone());
        oracle.push(other[at].clone());
    }
    Stamped {
        execution,
        lamport,
        vectors,
        oracle,
    }
}

fn dot(oracle: &[crdts::VClock<usize>], sent: usize, execution: &Execution) -> crdts::Dot<usize> {
    oracle[sent].dot(execution.events[sent].process)
}

fn merge_oracle(into: &mut crdts::VClock<usize>, from: &crdts::VClock<usize>) {
    crdts::CvRDT::merge(into, from.clone());
}

impl Stamped {
    fn check_lamport(&self) {
        let mut total = BTreeSet::new();
        for (b, _) in self.execution.events.iter().enumerate() {
            for (a, is_before) in self.execution.causal_past(b).into_iter().enumerate() {
                if is_before {
                    assert!(self.lamport[a] < self.lamport[b], "{:?}", self.execution);
                }
            }
            let node = self.execution.events[b].process;
            assert!(
                total.insert(Stamp::new(self.lamport[b], node)),
                "stamps with names are unique"
            );
        }
    }

    fn check_vectors(&self) {
        let events = 0..self.vectors.len();
        let before = Vec::from_iter(events.clone().map(|it| self.execution.causal_past(it)));
        for a in events.clone() {
            for b in events.clone() {
                let truth = match (a == b, before[b][a], before[a][b]) {
                    (true, _, _) => Some(Ordering::Equal),
                    (_, true, _) => Some(Ordering::Less),
                    (_, _, true) => Some(Ordering::Greater),
                    _ => None,
                };
                let ours = self.vectors[a].partial_cmp(&self.vectors[b]);
                assert_eq!(ours, truth, "events {a} and {b} of {:?}", self.execution);
                assert_eq!(
                    self.oracle[a].partial_cmp(&self.oracle[b]),
                    truth,
                    "the reference implementation disagrees"
                );
                assert_eq!(
                    self.vectors[a].is_concurrent(&self.vectors[b]),
                    truth.is_none()
                );
            }
        }
    }
}

#[test]
fn earlier_events_have_smaller_lamport_timestamps() {
    let mut checked = 0;
    for (processes, events) in [(2, 6), (3, 5)] {
        every_execution(processes, events, &mut |execution| {
            stamp(execution.clone()).check_lamport();
            checked += 1;
        });
    }
    assert!(checked > 10_000, "{checked} executions");
    for seed in (0..tier(10, 200)).map(in_seed_set) {
        println!("seed {seed}");
        stamp(random_execution(seed, 5, 120)).check_lamport();
    }
}

#[test]
fn vector_order_matches_happened_before() {
    for (processes, events) in [(2, 6), (3, tier(4, 5))] {
        every_execution(processes, events, &mut |execution| {
            stamp(execution.clone()).check_vectors()
        });
    }
    for seed in (0..tier(3, 50)).map(in_seed_set) {
        println!("seed {seed}");
        stamp(random_execution(seed, 5, 80)).check_vectors();
    }
}

/// The executions deliver messages in any order. A timestamp must depend only on causally earlier
/// events, not on the order of delivery.
#[test]
fn timestamps_stay_causal_when_messages_are_reordered() {
    let mut overtaken = 0;
    for seed in (0..tier(5, 100)).map(in_seed_set) {
        println!("seed {seed}");
        let execution = random_execution(seed, 4, 100);
        overtaken += execution.overtaken();
        let stamped = stamp(execution);
        stamped.check_lamport();
        stamped.check_vectors();
    }
    assert!(
        overtaken > tier(5, 100) * 5,
        "{overtaken} messages overtook another"
    );
}

#[test]
fn concurrent_threads_get_unique_timestamps() {
    let clock = Arc::new(Lamport::new());
    let threads: Vec<_> = (0..4)
        .map(|_| {
            let clock = clock.clone();
            std::thread::spawn(move || -> Vec<u64> {
                (0..1_000)
                    .map(|at| {
                        if at % 2 == 0 {
                            clock.tick()
                        } else {
                            clock.merge_recv(at).expect("small")
                        }
                    })
                    .collect()
            })
        })
        .collect();
    let mut all = BTreeSet::new();
    for thread in threads {
        let stamps = thread.join().expect("no panic");
        assert!(stamps.is_sorted());
        assert!(stamps.iter().all(|stamp| all.insert(*stamp)));
    }
    assert!(clock.now() >= 4_000);
}

#[test]
fn out_of_range_timestamp_leaves_clock_unchanged() {
    let clock = Lamport::resume(7).expect("small");
    assert_eq!(
        clock.merge_recv(STAMP_MAX + 1),
        Err(StampError(STAMP_MAX + 1))
    );
    assert_eq!(clock.now(), 7);
    assert_eq!(clock.merge_recv(1 << 62), Ok((1 << 62) + 1));
    assert!(Lamport::resume(u64::MAX).is_err());
}

#[test]
fn full_vector_clock_rejects_new_processes() {
    let mut clock = VectorClock::new();
    for node in 0..ENTRIES_MAX {
        clock.tick(node).expect("room");
    }
    let full = clock.clone();
    assert_eq!(clock.tick(ENTRIES_MAX), Err(ClockError::Full));
    assert_eq!(clock.tick(0), Ok(2));
    let mut unknown = VectorClock::new();
    unknown.tick(9_999).expect("room");
    assert_eq!(clock.merge(&unknown), Err(ClockError::Full));
    clock.merge(&full).expect("no new processes");
    assert_eq!(clock.get(&0), 2);
    clock.remove(&5);
    clock.merge(&unknown).expect("room again");
    assert_eq!(
        (clock.len(), clock.get(&9_999), clock.get(&5)),
        (ENTRIES_MAX, 1, 0)
    );
}

#[test]
fn non_canonical_clock_encodings_are_rejected() {
    let refused = |entries: &[(u8, u64)]| {
        let mut bytes = vec![u8::try_from(entries.len()).expect("few")];
        for entry in entries {
            bytes.extend(postcard::to_stdvec(entry).expect("fits"));
        }
        VectorClock::<u8>::from_bytes(&bytes)
            .expect_err("must be refused")
            .to_string()
    };
    assert_eq!(
        refused(&[(1, 0)]),
        "invalid vector clock: Serde Deserialization Error"
    );
    refused(&[(1, STAMP_MAX + 1)]);
    refused(&[(2, 1), (1, 1)]);
    refused(&[(1, 1), (1, 1)]);

    let mut clock = VectorClock::new();
    clock.tick(3_u8).expect("room");
    let mut bytes = clock.to_bytes().expect("fits");
    assert_eq!(bytes, [1, 3, 1]);
    for cut in 0..bytes.len() {
        assert!(VectorClock::<u8>::from_bytes(&bytes[..cut]).is_err());
    }
    bytes.push(0);
    assert_eq!(
        VectorClock::<u8>::from_bytes(&bytes),
        Err(ClockError::Malformed("trailing bytes".into()))
    );
}

#[test]
fn clock_with_huge_length_prefix_is_rejected() {
    let mut bytes = postcard::to_stdvec(&u64::MAX).expect("fits");
    for node in 0..1_000_u16 {
        bytes.extend(postcard::to_stdvec(&(node, 1_u64)).expect("fits"));
    }
    assert!(VectorClock::<u16>::from_bytes(&bytes).is_err());
}

proptest! {
    #[test]
    fn vector_clock_encoding_round_trips(counts in proptest::collection::btree_map("[a-z]{0,8}", 1..=STAMP_MAX, 0..40)) {
        let clock = VectorClock { counts };
        let bytes = clock.to_bytes().expect("fits");
        prop_assert_eq!(VectorClock::from_bytes(&bytes), Ok(clock));
    }

    #[test]
    fn arbitrary_bytes_never_decode_to_invalid_clock(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(clock) = VectorClock::<u16>::from_bytes(&bytes) {
            prop_assert!(clock.len() <= ENTRIES_MAX);
            prop_assert!(clock.iter().all(|(_, count)| (1..=STAMP_MAX).contains(&count)));
        }
    }
}

/// After a process receives extreme timestamps from a faulty peer, other processes must still
/// accept its timestamps, and its own events must stay ordered.
#[test]
fn faulty_peer_cannot_push_clock_out_of_range() {
    let extremes = [STAMP_MAX - 1, STAMP_MAX, STAMP_MAX + 1, 1 << 62, 1 << 63];
    for extreme in extremes.into_iter().chain([u64::MAX - 1, u64::MAX]) {
        let (receiver, third) = (Lamport::new(), Lamport::new());
        for _ in 0..1_000 {
            let _ = receiver.merge_recv(extreme);
        }
        let (sent, later) = (receiver.stamp_send(), receiver.stamp_send());
        assert!(sent < later, "{extreme}: local events must stay ordered");
        third.merge_recv(sent).expect("in range");

        let mut faulty = VectorClock::new();
        faulty.counts.insert("a".to_owned(), extreme);
        let Ok(faulty) = VectorClock::from_bytes(&faulty.to_bytes().expect("short names")) else {
            continue;
        };
        let mut receiver = VectorClock::new();
        receiver.merge(&faulty).expect("one process");
        let before = receiver.clone();
        receiver.tick("a".to_owned()).expect("one process");
        assert!(
            before < receiver,
            "{extreme}: local events must stay ordered"
        );
        let bytes = receiver.to_bytes().expect("short names");
        assert_eq!(VectorClock::from_bytes(&bytes), Ok(receiver), "{extreme}");
    }
}
