//! Finds the reasons why a flow's goodput may not be what its path carries.

use super::protocol::{Sent, WARM_UP_INTERVALS};
use super::report::{Test, bit_rate};

/// The shortest pause that counts as an outage, in seconds and in loaded round trips.
const OUTAGE_S: f64 = 0.75;
const OUTAGE_RTTS: f64 = 4.0;
/// A pause is no outage unless the flow's mean rate would have carried this many packets in it.
const OUTAGE_PACKETS: f64 = 4.0;
/// Fewer packets than this give no reliable rate.
const PACKETS_MIN: u64 = 100;
/// The rate is unsteady if one third of the measurement has less than this share of another.
const STEADY: f64 = 0.7;
/// It is unsteady too if the first third exceeds each other by this factor. A loss has then probably
/// held back data of the warm-up, which overstates the rate.
const CATCH_UP: f64 = 1.2;
/// Slow start can take this many round trips on a fast path.
const RAMP_RTTS: f64 = 20.0;

/// Returns the seconds of the longest time in which neither data nor a ping arrived, if that is far
/// longer than a retransmission takes.
pub(super) fn outage(test: &Test) -> Option<f64> {
    let pauses = test.interval_mbps.split(|rate| *rate > 0.0);
    let pause = pauses.map(<[f64]>::len).max()? as f64 * test.interval_s;
    let slowest = test.pings.iter().map(|it| it.rtt_ms).fold(0.0, f64::max) / 1e3;
    let rtt = test
        .loaded_rtt_ms?
        .median
        .min(test.idle_rtt_ms?.median * 4.0)
        / 1e3;
    let pause = pause.min(test.silence_s?);
    let mbps = test.interval_mbps.iter().sum::<f64>() / test.interval_mbps.len() as f64;
    let is_missed = pause * mbps * 1e6 / 8.0 >= OUTAGE_PACKETS * f64::from(test.sender?.path_mtu);
    (is_missed && pause.min(slowest) >= OUTAGE_S.max(rtt * OUTAGE_RTTS)).then_some(pause)
}

/// Returns why the measurement is too short for this path, if it is.
pub(super) fn doubt(test: &Test) -> Option<String> {
    let counted = &test.interval_mbps[WARM_UP_INTERVALS as usize..];
    let mean = |rates: &[f64]| rates.iter().sum::<f64>() / rates.len() as f64;
    let thirds = Vec::from_iter(counted.chunks(counted.len() / 3).map(mean));
    let low = thirds.iter().copied().fold(f64::INFINITY, f64::min);
    let high = thirds.iter().copied().fold(0.0, f64::max);
    let (sent, time) = (test.sender?, test.interval_s * counted.len() as f64);
    if sent.packets_sent < PACKETS_MIN {
        Some(format!("only {} packets were counted", sent.packets_sent))
    } else if low < high * STEADY || thirds[1..].iter().all(|it| it * CATCH_UP < thirds[0]) {
        let (low, high) = (bit_rate(low), bit_rate(high));
        Some(format!("the rate varied between {low} and {high}"))
    } else {
        let rtts = time / sent.min_rtt_s;
        (rtts < RAMP_RTTS).then(|| format!("only {rtts:.0} round trips were counted"))
    }
}

/// Returns whether the count of lost packets is two standard deviations above what `rate` explains.
pub(super) fn loss_exceeds(sent: &Sent, rate: f64) -> bool {
    let expected = rate * sent.packets_sent as f64;
    sent.packets_lost as f64 >= expected + 2.0 * expected.sqrt()
}
