//! Lists of many pages, under writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aqueduct_kv::{Consistency, Found, KvClient, Op, Txn};
use aqueduct_testkit::random::Random;
use aqueduct_testkit::{in_seed_set, tier};
use bytes::Bytes;

use crate::kv::cluster::{Cluster, run};

/// Two of these values fill a page.
const FILLER_BYTES: usize = 600_000;
const FILLERS: usize = 8;

/// The writes of one revision. `None` is a deletion.
type Changes = Vec<(Bytes, Option<Bytes>)>;

/// Moves a key between random pages until it is stopped, and returns the changes of each revision.
async fn write(client: KvClient, stops: Arc<AtomicBool>) -> BTreeMap<u64, Changes> {
    let seed = in_seed_set(1);
    println!("seed {seed}");
    let (mut random, mut log) = (Random::new(seed), BTreeMap::new());
    while !stops.load(Ordering::Relaxed) {
        let mut key = || Bytes::from(format!("k/{}/job", random.below(FILLERS)));
        let changes = vec![
            (key(), None),
            (key(), Some(Bytes::from(log.len().to_string()))),
        ];
        let op = |(key, value): (Bytes, Option<Bytes>)| match value {
            Some(value) => Op::Put {
                key,
                value,
                lease: None,
            },
            None => Op::Delete { key },
        };
        let txn = Txn {
            cmp: Vec::new(),
            then: changes.iter().cloned().map(op).collect(),
            els: Vec::new(),
        };
        let Ok(aqueduct_kv::Answer::Txn { rev, .. }) = client.txn(txn).await else {
            panic!("a write has failed")
        };
        log.insert(rev, changes);
    }
    log
}

fn check(found: Found, log: &BTreeMap<u64, Changes>) {
    let mut expected = BTreeMap::new();
    for (key, value) in log.range(..=found.applied_index).flat_map(|it| it.1) {
        match value {
            Some(value) => expected.insert(key.clone(), value.clone()),
            None => expected.remove(key),
        };
    }
    let records = found.records.into_iter().map(|(key, it)| (key, it.value));
    let (jobs, fillers): (Vec<_>, Vec<_>) = records.partition(|it| it.0.ends_with(b"job"));
    assert_eq!((fillers.len(), found.has_more), (FILLERS, false));
    assert_eq!(jobs, Vec::from_iter(expected), "at {}", found.applied_index);
}

#[test]
fn list_shows_one_revision_under_constant_writes() {
    run(async {
        let cluster = Cluster::start().await;
        let client = cluster.client().await;
        for number in 0..FILLERS {
            let filler = vec![7; FILLER_BYTES];
            client.put(format!("k/{number}"), filler).await.unwrap();
        }
        client.put("other", "").await.unwrap();
        let stops = Arc::new(AtomicBool::new(false));
        let writer = tokio::spawn(write(client, stops.clone()));
        let mut lists = Vec::new();
        for near in (1..=3).cycle().take(tier(6, 60)) {
            let reader = cluster.client_near(Some(near)).await;
            lists.push(reader.list("k/", Consistency::Linearizable).await.unwrap());
        }
        stops.store(true, Ordering::Relaxed);
        let log = writer.await.unwrap();
        lists.into_iter().for_each(|found| check(found, &log));
    });
}
