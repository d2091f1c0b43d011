//! Measures the timer queue's cost per packet and per timeout, with 100 and 100,000 connections.

use std::hint::black_box;
use std::time::Duration;

use aqueduct::{endpoint, time};
use criterion::Criterion;

use deadlines::Deadlines;
use endpoint::Handle;
use time::Time;

#[allow(dead_code, unused_imports, reason = "its tests are not run here")]
#[path = "../src/net/runtime/timers/deadlines.rs"]
mod deadlines;

const STEP: Duration = Duration::from_micros(1);

/// Returns a queue of `count` connections with consecutive deadlines, and the last deadline.
fn queue(count: u32) -> (Deadlines, Time) {
    let (mut deadlines, mut at) = (Deadlines::default(), Time::ZERO);
    for index in 0..count {
        at += STEP;
        deadlines.set(handle(index), Some(at));
    }
    (deadlines, at)
}

fn handle(index: u32) -> Handle {
    Handle {
        index,
        generation: 0,
    }
}

fn main() {
    let mut criterion = Criterion::default().configure_from_args();
    for count in [100, 100_000] {
        criterion.bench_function(
            &format!("a packet moves a deadline back/{count}"),
            |bench| {
                let ((mut deadlines, mut at), mut index) = (queue(count), 0);
                bench.iter(|| {
                    // A prime stride visits every connection, in an order that defeats the cache.
                    (at, index) = (at + STEP, (index + 7_919) % count);
                    deadlines.set(black_box(handle(index)), Some(at));
                });
            },
        );
        criterion.bench_function(
            &format!("a deadline comes and is set again/{count}"),
            |bench| {
                let (mut deadlines, mut at) = queue(count);
                bench.iter(|| {
                    at += STEP;
                    let due = deadlines.pop_due(at).expect("all are due");
                    deadlines.set(due, Some(at));
                });
            },
        );
    }
    criterion.final_summary();
}
