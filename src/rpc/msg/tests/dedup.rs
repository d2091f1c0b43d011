//! Tests that the deduplication table executes each retried call once.

use std::collections::BTreeMap;

use super::*;

fn key(client: u128, seq: u64, ack_below: u64) -> IdemKey {
    IdemKey {
        client,
        seq,
        ack_below,
    }
}

#[test]
fn responses_are_stored_until_acknowledged() {
    let mut table = DedupTable::default();
    table.open(1);
    for seq in 1..=5 {
        assert_eq!(table.begin(&key(1, seq, 1)), Seen::New);
        assert_eq!(table.begin(&key(1, seq, 1)), Seen::Running);
        table.finish(&key(1, seq, 1), vec![u8::try_from(seq).expect("small")]);
    }
    assert_eq!(table.begin(&key(1, 2, 1)), Seen::Done(vec![2].into()));
    assert_eq!(table.begin(&key(1, 6, 4)), Seen::New);
    assert_eq!(table.begin(&key(1, 3, 1)), Seen::Stale);
    assert_eq!(table.begin(&key(1, 4, 1)), Seen::Done(vec![4].into()));
    table.abort(&key(1, 6, 4));
    assert_eq!(table.begin(&key(1, 6, 4)), Seen::New);
}

#[test]
fn full_table_refuses_instead_of_evicting() {
    let mut table = DedupTable::new(DedupLimits {
        clients: 2,
        answers: 3,
        bytes: 100,
    });
    assert!(table.open(1) && table.open(2) && !table.open(3) && table.open(1));
    assert_eq!(table.begin(&key(3, 1, 1)), Seen::Expired);
    for seq in 1..=3 {
        assert_eq!(table.begin(&key(1, seq, 1)), Seen::New);
        table.finish(&key(1, seq, 1), vec![0; 10]);
    }
    assert_eq!(table.begin(&key(1, 4, 1)), Seen::Full);
    assert_eq!(table.begin(&key(1, 4, 2)), Seen::New);
    assert_eq!(table.begin(&key(2, 1, 1)), Seen::New);
    table.finish(&key(2, 1, 1), vec![0; 100]);
    assert_eq!(
        table.begin(&key(2, 2, 1)),
        Seen::Full,
        "the byte limit is reached"
    );
    table.expire(2);
    assert_eq!(table.begin(&key(2, 1, 1)), Seen::Expired);
    assert!(table.open(3));
}

/// A call is lost, and the responses of later calls fill the table. The client cannot acknowledge
/// them until the lost call completes.
#[test]
fn full_table_still_accepts_clients_oldest_unanswered_call() {
    let limits = DedupLimits {
        clients: 1,
        answers: 3,
        bytes: 100,
    };
    for (answers, len) in [(3, 1), (1, 100)] {
        let mut table = DedupTable::new(limits);
        assert!(table.open(1));
        let mut calls = Sequencer::new(1);
        let lost = calls.next_key();
        for _ in 0..answers {
            let key = calls.next_key();
            assert_eq!(table.begin(&key), Seen::New);
            table.finish(&key, vec![0; len]);
            calls.on_response(&key);
        }
        let next = calls.next_key();
        assert_eq!(table.begin(&next), Seen::Full);
        assert_eq!(table.begin(&lost), Seen::New, "{answers} answers");
        table.finish(&lost, vec![0; len]);
        calls.on_response(&lost);
        assert_eq!(
            table.begin(&next),
            Seen::Full,
            "the client has not acknowledged yet"
        );
        assert_eq!(table.begin(&calls.next_key()), Seen::New);
        assert_eq!(table.begin(&next), Seen::New);
    }
}

/// A key's `ack_below` is set when the key is created. A retry must update that field, or the
/// server does not recognize the call as the client's oldest unanswered one.
#[test]
fn retry_acknowledges_responses_received_since_first_attempt() {
    let mut table = DedupTable::new(DedupLimits {
        answers: 2,
        ..DedupLimits::default()
    });
    assert!(table.open(1));
    let mut calls = Sequencer::new(1);
    let keys = [calls.next_key(), calls.next_key(), calls.next_key()];
    for key in &keys[..2] {
        assert_eq!(table.begin(key), Seen::New);
        table.finish(key, vec![0]);
        assert_eq!(
            table.begin(&keys[2]),
            if key == &keys[0] {
                Seen::New
            } else {
                Seen::Full
            }
        );
        table.abort(&keys[2]);
        calls.on_response(key);
    }
    assert_eq!(table.begin(&calls.retry_key(&keys[2])), Seen::New);
}

/// A server that counts the executions of each call, and has a persistent deduplication table.
#[derive(Default)]
struct Store {
    table: DedupTable,
    effects: BTreeMap<(u128, u64), u32>,
}

impl Store {
    /// Executes a call unless it is a duplicate, and returns its response if there is one.
    fn call(&mut self, key: &IdemKey) -> Option<Bytes> {
        match self.table.begin(key) {
            Seen::New => {
                *self.effects.entry((key.client, key.seq)).or_insert(0) += 1;
                let response = key.seq.to_be_bytes().to_vec();
                self.table.finish(key, response.clone());
                Some(response.into())
            }
            Seen::Done(response) => Some(response),
            Seen::Running | Seen::Stale | Seen::Full => None,
            Seen::Expired => panic!("the client is registered"),
        }
    }

    /// Simulates a restart by serializing and restoring the table.
    fn restart(&mut self) {
        let bytes = Postcard.encode(&self.table).expect("serializable");
        self.table = Postcard.decode(&bytes).expect("deserializable");
    }
}

/// Calls are retried and reordered, responses are lost, and the server restarts.
#[test]
fn retried_calls_execute_once_across_restarts() {
    for seed in 0..20 {
        println!("seed {seed}");
        let mut rng = Random::new(seed);
        let mut store = Store::default();
        let clients = 5_u128;
        (0..clients).for_each(|client| assert!(store.table.open(client)));
        let mut next = [1_u64; 5];
        let mut open: Vec<BTreeMap<u64, bool>> = vec![BTreeMap::new(); 5];
        for _ in 0..5_000 {
            let client_index = rng.below(5);
            if open[client_index].len() < 20 && rng.below(2) == 0 {
                open[client_index].insert(next[client_index], false);
                next[client_index] += 1;
            }
            if open[client_index].is_empty() {
                continue;
            }
            let at = rng.below(open[client_index].len());
            let seq = *open[client_index].keys().nth(at).expect("it is there");
            let ack_below = *open[client_index].keys().next().expect("not empty");
            let key = key(u128::try_from(client_index).expect("small"), seq, ack_below);
            let response = store
                .call(&key)
                .expect("unacknowledged responses are stored");
            assert_eq!(&response[..], seq.to_be_bytes());
            // Half of the responses are lost.
            if rng.below(2) == 0 {
                open[client_index].remove(&seq);
            }
            if rng.below(100) == 0 {
                store.restart();
            }
        }
        assert!(store.effects.len() > 1_000);
        assert!(
            store.effects.values().all(|times| *times == 1),
            "a call was executed twice"
        );
    }
}
