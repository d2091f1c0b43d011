mod capacity;
mod draft;
mod limits;
mod regressions;
mod simulator;

use std::time::Duration;

use super::arithmetic::UNBOUNDED;
use super::*;
use crate::wire::PacketNumber;
use simulator::{App, Flow, Path};

const MTU: u64 = 1_200;
const MBIT: u64 = 125_000;
const MS: Duration = Duration::from_millis(1);

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Returns a path of 100 Mbit/s and 40 ms. Its buffer of five BDPs causes no loss.
fn default_path() -> Path {
    Path::new(100 * MBIT, 40 * MS, 2_500_000)
}

/// Returns a flow that has run until Cruise, and then on until `state`.
fn flow_in(state: State, path: Path) -> Flow {
    let mut flow = Flow::new(path);
    flow.run_until(State::ProbeBwCruise, secs(60));
    flow.run_until(state, secs(60));
    flow
}

/// Returns the rate of `bytes` over `time` as a percentage of the path's bandwidth.
fn share(flow: &Flow, bytes: u64, time: Duration) -> u64 {
    bytes * 100 / arithmetic::bytes_in(flow.path.rate, time)
}

/// Returns the loss event for packet `number`. It was sent with `tx_in_flight` bytes in flight, and
/// the argument `lost` says how many of those bytes have been lost.
fn lost_packet(flow: &Flow, number: u64, tx_in_flight: u64, lost: u64) -> LostPacket {
    LostPacket {
        now: flow.now,
        number: PacketNumber::new(number),
        size: MTU,
        sent_at: flow.now,
        prior_delivered: flow.delivered,
        tx_in_flight,
        lost,
        app_limited: false,
    }
}

/// Returns a congestion event at the flow's current time.
fn congested(flow: &Flow, cause: Cause) -> Congested {
    Congested {
        now: flow.now,
        cause,
        inflight: flow.inflight,
    }
}

/// Returns an ACK of one packet that was sent 40 ms earlier, when `prior` bytes had been delivered.
fn ack(at: Time, prior: u64, total: u64, rate: u64) -> AckSample {
    AckSample {
        now: at,
        newly_acked: MTU,
        inflight: 100 * MTU,
        delivered: total,
        rtt: Some(40 * MS),
        srtt: 40 * MS,
        min_rtt: 40 * MS,
        rate: Some(RateSample {
            prior_delivered: prior,
            delivered: total - prior,
            interval: 40 * MS,
            rate: Some(rate),
            tx_in_flight: 100 * MTU,
            ..RateSample::default()
        }),
        ..AckSample::default()
    }
}
