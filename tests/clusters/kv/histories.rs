//! Tests the linearizability checkers on handwritten and random histories.

use aqueduct_testkit::random::Random;
use aqueduct_testkit::tier;

use crate::kv::history::{History, Recorder, Timed};
use crate::kv::linearizability::is_linearizable;
use crate::kv::register::{Call, Operation, Register, Reply};

/// Builds a history from tuples of call time, response time, call and reply. A response time of 0
/// means that no response arrived.
fn history(operations: &[(u64, u64, Call, Option<Reply>)]) -> History {
    let timed = operations
        .iter()
        .map(|(called, returned, call, reply)| Timed {
            operation: Operation {
                call: call.clone(),
                reply: reply.clone(),
            },
            called: *called,
            returned: (*returned > 0).then_some(*returned),
        });
    timed.collect()
}

fn put(value: u64) -> (Call, Option<Reply>) {
    (Call::Put(value), Some(Reply::Done))
}

fn got(value: Option<u64>) -> (Call, Option<Reply>) {
    (Call::Get, Some(Reply::Value(value)))
}

fn swap(expect: Option<u64>, value: Option<u64>, reply: Reply) -> (Call, Option<Reply>) {
    (Call::Swap { expect, value }, Some(reply))
}

fn at(
    called: u64,
    returned: u64,
    (call, reply): (Call, Option<Reply>),
) -> (u64, u64, Call, Option<Reply>) {
    (called, returned, call, reply)
}

#[test]
fn checkers_accept_linearizable_histories() {
    let open_put = (Call::Put(7), None);
    let good = [
        ("nothing", vec![]),
        (
            "one after the other",
            vec![
                at(1, 2, put(1)),
                at(3, 4, got(Some(1))),
                at(5, 6, put(2)),
                at(7, 8, got(Some(2))),
            ],
        ),
        (
            "a read beside a write sees the old value",
            vec![at(1, 2, put(1)), at(3, 6, put(2)), at(4, 5, got(Some(1)))],
        ),
        (
            "or the new one",
            vec![at(1, 2, put(1)), at(3, 6, put(2)), at(4, 5, got(Some(2)))],
        ),
        (
            "three writes in the reverse order of their calls",
            vec![
                at(1, 10, put(1)),
                at(2, 11, put(2)),
                at(3, 12, put(3)),
                at(4, 5, got(Some(3))),
                at(6, 7, got(Some(2))),
                at(8, 9, got(Some(1))),
            ],
        ),
        (
            "an unanswered write takes effect late",
            vec![
                at(1, 0, open_put.clone()),
                at(2, 3, got(None)),
                at(4, 5, got(Some(7))),
            ],
        ),
        (
            "or never",
            vec![at(1, 0, open_put), at(2, 3, got(None)), at(4, 5, got(None))],
        ),
        (
            "one of two swaps",
            vec![
                at(1, 4, swap(None, Some(1), Reply::Done)),
                at(2, 5, swap(None, Some(2), Reply::Not(Some(1)))),
            ],
        ),
        (
            "written once",
            vec![
                at(1, 4, (Call::WriteOnce(1), Some(Reply::Not(Some(2))))),
                at(2, 5, (Call::WriteOnce(2), Some(Reply::Done))),
                at(6, 7, (Call::Put(9), Some(Reply::Not(Some(2))))),
            ],
        ),
    ];
    for (what, operations) in good {
        assert!(is_linearizable(&history(&operations)), "{what}");
    }
}

#[test]
fn checkers_allow_unanswered_write_to_take_effect() {
    let open_swap = Call::Swap {
        expect: Some(1),
        value: None,
    };
    let operations = [
        at(1, 2, put(1)),
        at(3, 0, (open_swap, None)),
        at(4, 5, got(None)),
    ];
    assert!(is_linearizable(&history(&operations)));
}

#[test]
fn many_unanswered_reads_and_stale_swaps_are_checked_at_once() {
    let mut operations = Vec::new();
    for value in 1..=100 {
        let (time, expect) = (value * 10, Some(value - 1));
        let stale = Call::Swap {
            expect,
            value: None,
        };
        operations.extend([
            at(time, time + 1, put(value)),
            at(time + 2, 0, (Call::Get, None)),
            at(time + 3, 0, (stale, None)),
            at(time + 4, time + 5, got(Some(value))),
        ]);
    }
    assert!(is_linearizable(&history(&operations)));
}

#[test]
fn checkers_reject_non_linearizable_histories() {
    for (what, operations) in [
        (
            "a value that nobody wrote",
            vec![at(1, 2, put(1)), at(3, 4, got(Some(2)))],
        ),
        (
            "a stale read",
            vec![at(1, 2, put(1)), at(3, 4, put(2)), at(5, 6, got(Some(1)))],
        ),
        ("a lost write", vec![at(1, 2, put(1)), at(3, 4, got(None))]),
        (
            "the new value, then the old one, beside one write",
            vec![
                at(1, 2, put(1)),
                at(3, 8, put(2)),
                at(4, 5, got(Some(2))),
                at(6, 7, got(Some(1))),
            ],
        ),
        (
            "two swaps of the same",
            vec![
                at(1, 4, swap(None, Some(1), Reply::Done)),
                at(2, 5, swap(None, Some(2), Reply::Done)),
            ],
        ),
        (
            "a swap that failed for no reason",
            vec![
                at(1, 2, put(1)),
                at(3, 4, swap(Some(1), None, Reply::Not(Some(1)))),
            ],
        ),
        (
            "a write before its call",
            vec![at(1, 2, got(Some(1))), at(3, 0, (Call::Put(1), None))],
        ),
        (
            "an open write twice",
            vec![
                at(1, 0, (Call::Put(1), None)),
                at(2, 3, got(Some(1))),
                at(4, 5, put(2)),
                at(6, 7, got(Some(2))),
                at(8, 9, got(Some(1))),
            ],
        ),
        (
            "written once, changed",
            vec![
                at(1, 2, (Call::WriteOnce(1), Some(Reply::Done))),
                at(3, 4, put(2)),
            ],
        ),
    ] {
        assert!(!is_linearizable(&history(&operations)), "{what}");
    }
}

/// Returns a random call. It uses few values, so that calls often conflict.
fn random_call(random: &mut Random) -> Call {
    let value = |random: &mut Random| u64::try_from(random.below(3)).unwrap();
    let maybe = |random: &mut Random| random.happens(0.7).then(|| value(random));
    match random.below(9) {
        0..=3 => Call::Get,
        4 | 5 => Call::Put(value(random)),
        6 => Call::Delete,
        7 => Call::Swap {
            expect: maybe(random),
            value: maybe(random),
        },
        _ if random.happens(0.2) => Call::WriteOnce(value(random)),
        _ => Call::Get,
    }
}

/// Generates a history that is linearizable by construction: each call takes effect at one instant
/// between its invocation and its response. Some responses are lost.
fn random_history(random: &mut Random, clients: usize, operations: usize) -> History {
    let recorder = Recorder::default();
    let mut register = Register::default();
    let mut in_flight = Vec::new();
    let mut begun = 0;
    while begun < operations || !in_flight.is_empty() {
        if begun < operations && in_flight.len() < clients && random.happens(0.5) {
            let call = random_call(random);
            in_flight.push((recorder.call("key", call.clone()), call, None));
            begun += 1;
            continue;
        }
        if in_flight.is_empty() {
            continue;
        }
        let at = random.below(in_flight.len());
        if in_flight[at].2.is_none() && random.happens(0.9) {
            let (after, reply) = register.execute(&in_flight[at].1);
            register = after;
            in_flight[at].2 = Some(reply);
            continue;
        }
        let (open, _, reply) = in_flight.swap_remove(at);
        match reply {
            Some(reply) if !random.happens(0.05) => open.reply(reply),
            _ => drop(open),
        }
    }
    recorder.histories().remove("key").unwrap()
}

#[test]
fn atomic_register_histories_are_linearizable() {
    let _shared = crate::solo::share_machine();
    for seed in 0..tier(10, 300) {
        let mut random = Random::new(seed);
        let clients = 2 + random.below(4);
        let history = random_history(&mut random, clients, 30);
        assert!(is_linearizable(&history), "seed {seed}: {history:#?}");
    }
}

/// Alters one response in each of many linearizable histories. A good share of those must be
/// rejected. With the feature `porcupine`, both checkers must agree on each.
#[test]
fn many_mutated_histories_are_not_linearizable() {
    let _shared = crate::solo::share_machine();
    let (mut wrong, count) = (0, tier(150, 500));
    for seed in 0..count {
        let mut random = Random::new(seed);
        let mut history = random_history(&mut random, 4, 16);
        let at = random.below(history.len());
        if let Some(reply) = &mut history[at].operation.reply {
            let value = random
                .happens(0.8)
                .then(|| u64::try_from(random.below(4)).unwrap());
            *reply = match reply {
                Reply::Value(_) => Reply::Value(value),
                Reply::Done => Reply::Not(value),
                Reply::Not(_) => Reply::Done,
            };
        }
        println!("seed {seed}");
        wrong += u64::from(!is_linearizable(&history));
    }
    assert!(
        (count / 5..count * 9 / 10).contains(&wrong),
        "{wrong} of {count} are not linearizable"
    );
}
