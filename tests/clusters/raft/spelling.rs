//! Correct programs that write equal values differently.

use std::collections::HashMap;
use std::time::Duration;

use aqueduct_raft::{RaftNode, StateMachine};
use chrono::{DateTime, FixedOffset, Utc};
use rust_decimal::Decimal;
use serde::{Deserialize, Deserializer, Serialize};

use super::audit::{FIRST_DIFFERS, Three, differences, until_reported};
use crate::kv::cluster::{run, until};

/// An idle node with a small state compares it within this time, unless the host is very busy.
pub(crate) const COMPARED_WITHIN: Duration = Duration::from_secs(2);

/// Is read into the host's zone, as chrono's `Local` is. A process has only one of those.
#[derive(Clone, Serialize)]
struct Local<const HOURS: i32>(DateTime<FixedOffset>);

impl<const HOURS: i32> Local<HOURS> {
    fn of(time: DateTime<Utc>) -> Self {
        Local(time.with_timezone(&FixedOffset::east_opt(HOURS * 3_600).unwrap()))
    }
}

impl<'de, const HOURS: i32> Deserialize<'de> for Local<HOURS> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        DateTime::deserialize(input).map(Local::of)
    }
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Refund<Time = DateTime<Utc>> {
    at: Time,
    amount: Decimal,
}

/// Returns a refund of "-0.00", which rust_decimal reads as "0.00".
pub(crate) fn refund(day: i64) -> Refund {
    let (at, amount) = (
        DateTime::from_timestamp(86_400 * day, 0),
        -Decimal::new(0, 2),
    );
    assert_eq!(amount.to_string(), "-0.00");
    Refund {
        at: at.unwrap(),
        amount,
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Refunds<const HOURS: i32>(Vec<Refund<Local<HOURS>>>);

impl<const HOURS: i32> StateMachine for Refunds<HOURS> {
    const NAME: &str = "refunds";
    type Command = Refund;
    type Response = ();
    type Query = ();
    type Answer = Vec<Refund>;

    fn apply(&mut self, _: u64, Refund { at, amount }: Refund) {
        let (at, amount) = (Local::of(at), -amount);
        self.0.push(Refund { at, amount });
    }

    fn query(&self, (): &()) -> Vec<Refund> {
        let refund = |it: &Refund<Local<HOURS>>| Refund {
            at: it.at.0.to_utc(),
            amount: it.amount,
        };
        self.0.iter().map(refund).collect()
    }
}

/// Is written as a list of pairs, in the order of its `HashMap`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(from = "Vec<(u32, f64)>", into = "Vec<(u32, f64)>")]
pub(crate) struct Roots(HashMap<u32, f64>);

impl From<Vec<(u32, f64)>> for Roots {
    fn from(pairs: Vec<(u32, f64)>) -> Self {
        Roots(HashMap::from_iter(pairs))
    }
}

impl From<Roots> for Vec<(u32, f64)> {
    fn from(roots: Roots) -> Self {
        Vec::from_iter(roots.0)
    }
}

impl StateMachine for Roots {
    const NAME: &str = "roots";
    type Command = u32;
    type Response = ();
    type Query = ();
    type Answer = usize;

    fn apply(&mut self, _: u64, count: u32) {
        let root = |it| (it, (f64::from(it) - 1.0).sqrt());
        self.0.extend((0..count).map(root));
    }

    fn query(&self, (): &()) -> usize {
        self.0.len()
    }
}

#[test]
fn a_map_that_is_written_as_a_sequence_is_no_difference() {
    run(async {
        let three = Three::new();
        let leader = three.start::<Roots>(1).await;
        let others = [three.start::<Roots>(2).await, three.start(3).await];
        three.join(&leader).await;
        leader.submit(&100).await.unwrap();
        tokio::time::sleep(COMPARED_WITHIN * 2).await;
        for (id, node) in (2..).zip(others) {
            assert_eq!(differences(&node), []);
            node.shutdown().await.unwrap();
            assert_eq!(three.start::<Roots>(id).await.read(&()).await, Ok(100));
        }
    });
}

#[test]
fn members_in_two_time_zones_keep_serving_and_survive_the_loss_of_their_leader() {
    run(async {
        let three = Three::new();
        let leader = three.start::<Refunds<0>>(1).await;
        let abroad = [three.start::<Refunds<9>>(2).await, three.start(3).await];
        three.join(&leader).await;
        leader.submit(&refund(1)).await.unwrap();
        until_reported(&leader, &[1], FIRST_DIFFERS).await;
        leader.submit(&refund(2)).await.unwrap();
        assert_eq!(leader.read(&()).await, Ok(vec![refund(1), refund(2)]));
        drop(leader);
        for node in &abroad {
            assert_eq!(node.read(&()).await, Ok(vec![refund(1), refund(2)]));
        }
        let leader = three.start::<Refunds<0>>(1).await;
        assert_eq!(leader.read(&()).await, Ok(vec![refund(1), refund(2)]));
    });
}

#[test]
fn a_negated_decimal_zero_passes_calls_snapshots_and_restarts() {
    run(async {
        let (three, mut all) = (Three::new(), Vec::new());
        let mut config = three.config(1);
        config.snapshot_after = 4;
        for round in 0..3 {
            let node = RaftNode::<Refunds<0>>::start(config.clone()).await.unwrap();
            assert_eq!(node.read(&()).await.unwrap(), all);
            for day in 0..10 {
                all.push(refund(10 * round + day));
                node.submit(&refund(10 * round + day)).await.unwrap();
            }
            until(|| node.status().unwrap().purged_index > 0).await;
            node.shutdown().await.unwrap();
        }
    });
}
