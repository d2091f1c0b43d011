//! The capacity of a link over time.

use std::time::Duration;

use aqueduct_sim::Rng;

/// The bits that may leave the queue in one slot.
pub(crate) const SLOT_BITS: f64 = 12_000.0;
/// Generated capacities repeat after this many milliseconds.
const PERIOD_MS: u64 = 60_000;

/// What a link can carry.
#[derive(Clone, Debug)]
pub enum Capacity {
    /// A constant rate in bit/s.
    Rate(f64),
    /// The times at which 1,500 bytes may leave the queue. They repeat after the last.
    Slots(Vec<Duration>),
}

impl Capacity {
    /// Returns the bits that the link can carry from the start of the simulation until `end`.
    pub(crate) fn bits_until(&self, end: Duration) -> f64 {
        match self {
            Capacity::Rate(rate) => rate * end.as_secs_f64(),
            Capacity::Slots(slots) => {
                let (end, period) = (end.as_nanos(), slots[slots.len() - 1].as_nanos());
                let rest = slots.partition_point(|it| it.as_nanos() <= end % period);
                ((end / period) as usize * slots.len() + rest) as f64 * SLOT_BITS
            }
        }
    }
}

/// Returns the slots of a radio link. The logarithm of its rate wanders around that of `rate`. It
/// serves its queue at random intervals, and sometimes pauses.
pub(crate) fn radio(rng: &mut Rng, rate: f64) -> Vec<Duration> {
    let (swing, memory_ms) = (0.3 + 0.7 * rng.unit(), rng.between(300, 4_000) as f64);
    let service_ms = rng.between(1, 12) as f64;
    let pauses_per_ms = rng.pick(&[0.0, 1e-4, 3e-4]);
    let (mut level, mut paused_until) = (0.0, 0);
    slots(|ms| {
        level += (rng.unit() - 0.5) * swing * (24.0 / memory_ms).sqrt() - level / memory_ms;
        if rng.chance(pauses_per_ms) {
            paused_until = ms + rng.exponential(Duration::from_millis(400)).as_millis() as u64;
        }
        let is_served = ms >= paused_until && rng.chance(1.0 / service_ms);
        rate * level.exp() * service_ms * f64::from(is_served)
    })
}

/// Returns the slots of a link whose rate jumps every few seconds, within a factor of 12.
pub(crate) fn steps(rng: &mut Rng, highest: f64) -> Vec<Duration> {
    let (mut rate, mut until) = (highest, 0);
    slots(|ms| {
        if ms >= until {
            rate = highest / rng.pick(&[1.0, 1.0, 2.0, 4.0, 12.0]);
            until = ms + rng.between(3_000, 10_000);
        }
        rate
    })
}

/// Converts the rate in each millisecond to slots.
fn slots(mut rate_at: impl FnMut(u64) -> f64) -> Vec<Duration> {
    let (mut slots, mut bits) = (Vec::new(), 0.0);
    for ms in 1..=PERIOD_MS {
        bits += rate_at(ms) / 1e3;
        while bits >= SLOT_BITS {
            bits -= SLOT_BITS;
            slots.push(Duration::from_millis(ms));
        }
    }
    slots
}
