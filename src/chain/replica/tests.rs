use bytes::Bytes;

use super::*;
use crate::membership::Member;
use crate::store::{Command, Store};
use aqueduct_rpc::msg::{Codec, Postcard};

const NOW: Time = Time::ZERO;

fn chain(members: &[u64], joiner: Option<u64>) -> Chain {
    let member = |id| Member {
        id,
        address: String::new(),
        lease: id,
        since: 1,
    };
    Chain {
        id: 1,
        machine: Store::NAME.into(),
        epoch: 1,
        members: members.iter().copied().map(member).collect(),
        joiner: joiner.map(member),
    }
}

fn replica(lease: u64, members: &[u64], joiner: Option<u64>) -> Replica<Store> {
    let mut replica = Replica::new(State::default(), Vec::new()).unwrap();
    replica.configure(&chain(members, joiner), lease);
    replica.extend_lease(Time::MAX);
    replica
}

fn put(key: &'static str, len: usize) -> Write {
    let (key, value) = (key.into(), Some(Bytes::from(vec![0; len])));
    let command = Postcard
        .encode(&Command {
            key,
            expect: None,
            value,
        })
        .unwrap();
    Write::Command {
        session: 1,
        seq: 1,
        ack_below: 1,
        command,
    }
}

fn persist(replica: &mut Replica<Store>) {
    while replica.poll_persist().is_some() {}
    replica.on_persisted();
}

/// Proposes until the head refuses, and returns the number of accepted writes.
fn fill(head: &mut Replica<Store>, write: &Write) -> usize {
    let accept = |_: &usize| {
        persist(head);
        head.propose(NOW, write.clone()).is_ok()
    };
    (0..10_000).take_while(accept).count()
}

#[test]
fn a_slow_successor_closes_the_window_and_an_ack_opens_it() {
    let mut head = replica(1, &[1, 2], None);
    assert_eq!(fill(&mut head, &put("k", 100_000)), 11);
    assert_eq!(head.propose(NOW, Write::Open(1)), Err(Rejection::Full));
    head.handle_ack(Ack {
        epoch: 1,
        committed: 4,
    })
    .unwrap();
    assert_eq!(fill(&mut head, &put("k", 100_000)), 4);
}

#[test]
fn a_slow_joiner_delays_writes_once_its_backlog_is_full() {
    let mut source = replica(1, &[1], Some(2));
    assert!(source.open_downstream().is_some());
    assert_eq!(fill(&mut source, &put("k", 1 << 20)), 65);
    assert!(!source.may_promote());
    source
        .handle_ack(Ack {
            epoch: 1,
            committed: 64,
        })
        .unwrap();
    assert!(source.may_promote());
    assert_eq!((source.committed(), source.log.base()), (64, 64));
    source
        .handle_ack(Ack {
            epoch: 1,
            committed: 65,
        })
        .unwrap();
    assert!(source.has_room());
}

#[test]
fn joiner_needs_snapshot_unless_missing_writes_are_retained() {
    let mut source = replica(1, &[1], Some(2));
    source.retain(350_000);
    for _ in 0..10 {
        source.propose(NOW, put("k", 100_000)).unwrap();
        persist(&mut source);
    }
    assert!(source.open_downstream_after(6).is_some());
    assert!(source.open_downstream_after(7).is_none());
    let append = source.poll_append().unwrap();
    assert_eq!((append.after, append.writes.len()), (7, 3));
}

#[test]
fn a_faulty_neighbor_can_neither_fill_memory_nor_corrupt_the_log() {
    let mut middle = replica(2, &[1, 2, 3], None);
    let append = |after, write| Append {
        epoch: 1,
        after,
        writes: vec![write],
        stable: 0,
    };
    let is_invalid = |result| matches!(result, Err(Rejection::Invalid(_)));
    assert!(is_invalid(middle.handle_append(append(1, Write::Open(1)))));
    let command = "not a command".into();
    let malformed = Write::Command {
        session: 1,
        seq: 1,
        ack_below: 1,
        command,
    };
    assert!(is_invalid(middle.handle_append(append(0, malformed))));
    assert!(is_invalid(middle.handle_ack(Ack {
        epoch: 1,
        committed: 1
    })));
    let accepted = (0..100).map(|after| middle.handle_append(append(after, put("k", 1 << 20))));
    assert_eq!(accepted.take_while(Result::is_ok).count(), 10);
}

#[test]
fn only_a_read_that_a_write_in_flight_affects_needs_the_tail() {
    let mut head = replica(1, &[1, 2], None);
    head.propose(NOW, put("dirty", 1)).unwrap();
    assert_eq!(head.read(NOW, &"clean".into()), Ok(Read::Now));
    assert_eq!(head.read(NOW, &"dirty".into()), Ok(Read::After(1)));
    assert_eq!(head.version(NOW), Err(Rejection::Role(Role::Head)));
}

#[test]
fn a_tail_marks_only_stable_writes_in_advance() {
    for (stable, marked) in [(0, 0), (1, 1), (3, 2)] {
        let mut tail = replica(2, &[1, 2], None);
        let append = Append {
            epoch: 1,
            after: 0,
            writes: vec![put("a", 1), put("b", 1)],
            stable,
        };
        tail.handle_append(append).unwrap();
        tail.poll_persist().unwrap();
        assert_eq!((tail.mark().committed, tail.committed()), (marked, 0));
    }
}

#[test]
fn joiner_is_promoted_only_with_every_write_stored_as_committed() {
    let mut sole = replica(1, &[1], Some(2));
    let ack = |committed| Ack {
        epoch: 1,
        committed,
    };
    sole.open_downstream();
    sole.propose(NOW, put("a", 1)).unwrap();
    sole.poll_persist().unwrap();
    assert_eq!(sole.mark().committed, 1);
    sole.handle_ack(ack(0)).unwrap();
    sole.on_persisted();
    assert!(!sole.may_promote());
    sole.handle_ack(ack(1)).unwrap();
    assert!(sole.may_promote());
}

/// A list whose commands are as deep as they are long.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct List(Option<Box<List>>);

impl StateMachine for List {
    const NAME: &str = "list";
    type Command = List;
    type Response = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: u64, list: List) {
        *self = list;
    }

    fn query(&self, (): &()) {}
}

#[test]
fn a_deep_command_is_refused_from_a_client_but_read_from_the_log() {
    let list = |len| Write::Command {
        session: 1,
        seq: 1,
        ack_below: 1,
        command: [vec![1; len], vec![0]].concat().into(),
    };
    let mut head = Replica::<List>::new(State::default(), vec![list(500)]).unwrap();
    head.configure(&chain(&[1, 2], None), 1);
    head.extend_lease(Time::MAX);
    let refused = head.propose(NOW, list(1_000_000)).unwrap_err();
    assert!(refused.to_string().contains("256 levels"), "{refused}");
    assert_eq!(head.propose(NOW, list(100)), Ok(2));
}
