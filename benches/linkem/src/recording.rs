//! Recordings of a link's capacity and delay, which repeat without end. All times are in
//! nanoseconds since the start of the recording.

use std::collections::VecDeque;
use std::str::FromStr;

/// The bytes that may leave the queue at each time that a capacity file lists.
const OPPORTUNITY_BYTES: u64 = 1_500;
/// The time that each line of a delay file covers.
const DELAY_STEP_NS: u64 = 10_000_000;
/// The largest value in a file, one day, which keeps sums of times from overflowing.
pub const MAX_MS: f64 = 86_400_000.0;

/// The delivery opportunities of a link, in ascending order. The last is the period, and not zero.
#[derive(Clone, Debug, PartialEq)]
pub struct Capacity(Vec<u64>);

impl FromStr for Capacity {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let times = parse_times(text)?;
        if let Some(at) = times.windows(2).position(|pair| pair[1] < pair[0]) {
            return Err(format!("line {}: the times must not decrease", at + 2));
        }
        if times.last() == Some(&0) {
            return Err("the last time must be above zero".into());
        }
        Ok(Capacity(times))
    }
}

impl Capacity {
    fn period(&self) -> u64 {
        self.0[self.0.len() - 1]
    }

    /// Returns how many bytes the link can carry before `time`.
    fn bytes_before(&self, time: u64) -> u64 {
        let Some(last) = time.checked_sub(1) else {
            return 0;
        };
        let (rounds, rest) = (last / self.period(), last % self.period());
        let in_round = self.0.partition_point(|&at| at <= rest);
        (rounds * self.0.len() as u64 + in_round as u64) * OPPORTUNITY_BYTES
    }

    /// Returns the earliest time by which the link can have carried `bytes`.
    fn time_of(&self, bytes: u64) -> u64 {
        let (index, len) = (
            bytes.saturating_sub(1) / OPPORTUNITY_BYTES,
            self.0.len() as u64,
        );
        index / len * self.period() + self.0[(index % len) as usize]
    }
}

/// A drop-tail queue that a [`Capacity`] drains. Packets may share an opportunity or span several,
/// and an opportunity that finds the queue empty is lost.
#[derive(Default)]
pub struct Queue {
    /// The departure time and length of each waiting packet.
    packets: VecDeque<(u64, u64)>,
    /// The sum of their lengths.
    bytes: u64,
    /// Where the newest packet ends, in bytes of capacity since the start of the recording.
    end: u64,
}

impl Queue {
    /// Adds a packet and returns when it leaves, unless the queue would exceed `limit` bytes.
    pub fn admit(&mut self, capacity: &Capacity, now: u64, len: u64, limit: u64) -> Option<u64> {
        let gone = self.packets.partition_point(|&(at, _)| at <= now);
        self.bytes -= self.packets.drain(..gone).map(|(_, len)| len).sum::<u64>();
        if self.bytes + len > limit {
            return None;
        }
        self.end = self.end.max(capacity.bytes_before(now)) + len;
        let departure = capacity.time_of(self.end);
        self.packets.push_back((departure, len));
        self.bytes += len;
        Some(departure)
    }
}

/// The one-way delay of a link for each 10 ms. It is never empty.
#[derive(Clone, Debug, PartialEq)]
pub struct Delays(Vec<u64>);

impl FromStr for Delays {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_times(text).map(Delays)
    }
}

impl Delays {
    /// Returns the delay of a packet that leaves the bottleneck at `time`.
    pub fn at(&self, time: u64) -> u64 {
        self.0[(time / DELAY_STEP_NS % self.0.len() as u64) as usize]
    }
}

/// Parses one or more lines of milliseconds.
fn parse_times(text: &str) -> Result<Vec<u64>, String> {
    if text.trim().is_empty() {
        return Err("the recording is empty".into());
    }
    let parse = |(line, number): (&str, usize)| match line.trim().parse::<f64>() {
        Ok(ms) if (0.0..=MAX_MS).contains(&ms) => Ok((ms * 1e6).round() as u64),
        _ => Err(format!(
            "line {number}: expected 0 to {MAX_MS} milliseconds"
        )),
    };
    text.trim_end().lines().zip(1..).map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::Rng;

    const MS: u64 = 1_000_000;

    #[test]
    fn queue_agrees_with_a_model_that_visits_every_opportunity() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let mut times: Vec<_> = (0..rng.next_u64() % 8)
                .map(|_| rng.next_u64() % 21 * MS)
                .collect();
            times.push(20 * MS);
            times.sort_unstable();
            let mut opportunities =
                (0..).flat_map(|n| times.iter().map(move |at| n * 20 * MS + at));
            let (capacity, mut queue) = (Capacity(times.clone()), Queue::default());
            let (mut now, mut at, mut left, mut sent) = (0, 0, 0, Vec::<(u64, u64)>::new());
            for _ in 0..200 {
                now += rng.next_u64() % 10 * MS;
                let len = 1 + rng.next_u64() % 3_000;
                let queued: u64 = sent.iter().filter(|it| it.0 > now).map(|it| it.1).sum();
                let expected = (queued + len <= 6_000).then(|| {
                    while at < now || left < len {
                        left = if at < now { 1_500 } else { left + 1_500 };
                        at = opportunities.next().unwrap();
                    }
                    left -= len;
                    sent.push((at, len));
                    at
                });
                assert_eq!(
                    queue.admit(&capacity, now, len, 6_000),
                    expected,
                    "seed {seed}"
                );
            }
        }
    }

    #[test]
    fn invalid_recordings_are_rejected_with_the_reason() {
        for (text, reason) in [
            ("\n", "empty"),
            ("0\n0\n", "above zero"),
            ("1\n5\n4\n", "line 3: the times must not decrease"),
            ("1\nfast\n", "line 2: expected"),
            ("-1", "line 1: expected"),
            ("NaN", "line 1: expected"),
            ("1e30", "line 1: expected"),
        ] {
            let error = text.parse::<Capacity>().unwrap_err();
            assert!(error.contains(reason), "{text:?}: {error}");
        }
    }
}
