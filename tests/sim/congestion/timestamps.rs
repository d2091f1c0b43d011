//! A receiver whose timestamps drift or stand still does not make the sender fill a queue.

use std::time::Duration;

use aqueduct::protocol::congestion::Congestion;
use aqueduct::protocol::wire::{self, Kind, integrity};
use aqueduct::sim::{Bottleneck, Fate, seeds};
use aqueduct_testkit::{cases, tier};

use crate::sim::congestion::harness::{FlowPlan, Testbed, mbit, ms, secs};

/// The position of an ACK block's flags, and the flag for the `arrival` that ends the block.
const FLAGS_AT: usize = 39;
const ARRIVAL: u8 = 0x04;
const MILLION: u64 = 1_000_000;

/// Lets the clock of a flow's receiver count this many microseconds in each second.
pub(super) fn set_clock_rate(testbed: &mut Testbed, index: usize, millionths: u64) {
    let flow = testbed.flows[index];
    testbed
        .sim
        .filter(flow.receiver, flow.sender, move |passing| {
            let mut ack = passing.bytes.to_vec();
            if wire::peek(&ack).expect("valid").kind != Kind::Ack || ack[FLAGS_AT] & ARRIVAL == 0 {
                return Fate::Pass;
            }
            let arrival = ack.last_chunk_mut().expect("it has a header");
            let clock = u64::from(u32::from_be_bytes(*arrival)) * millionths / MILLION;
            *arrival = (clock as u32).to_be_bytes();
            let sum = integrity::checksum(&ack);
            ack[4..8].copy_from_slice(&sum.to_be_bytes());
            Fate::Replace(ack)
        });
}

/// Returns the mean delay in a queue that holds two seconds, and four once the rate has fallen.
fn queuing_delay(seed: u64, flows: usize, ppm: u64) -> Duration {
    let mut testbed = Testbed::new(
        seed,
        Bottleneck::new().rate_bits(mbit(4)).queue_bytes(1_000_000),
    );
    for _ in 0..flows {
        let flow = testbed.start(FlowPlan::new(Congestion::Auto, ms(40)));
        set_clock_rate(&mut testbed, flow, MILLION - ppm);
    }
    testbed.run_for(secs(10));
    testbed.mark();
    testbed.run_for(secs(20));
    testbed
        .sim
        .change_bottleneck(testbed.queue, |it| it.rate_bits(mbit(2)));
    testbed.run_for(secs(40));
    testbed.meter().mean_delay()
}

/// Single runs of several flows vary widely even with exact clocks, so this compares medians.
#[test]
fn slow_or_stopped_clock_leaves_the_queue_bounded() {
    for flows in cases([1, 4]) {
        let medians = [0, 100, 900, 3_000, 20_000, 200_000, MILLION].map(|ppm| {
            let mut delays =
                Vec::from_iter(seeds(600, tier(2, 12)).map(|it| queuing_delay(it, flows, ppm)));
            println!("{flows} flows, {ppm} ppm, from seed 600: {delays:.0?}");
            delays.sort();
            delays[delays.len() / 2]
        });
        assert!(medians.iter().all(|it| *it < medians[0] * 2), "{medians:?}");
    }
}
