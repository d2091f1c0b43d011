//! The drop schedule of CoDel (RFC 8289).

use std::time::Duration;

use aqueduct_proto::time::Time;

const TARGET: Duration = Duration::from_millis(5);
const INTERVAL: Duration = Duration::from_millis(100);
/// Dropping resumes at its earlier rate if it ended less than this many intervals ago.
const MEMORY_INTERVALS: u32 = 16;

#[derive(Debug, Default)]
pub(super) struct Codel {
    /// Since when the delay has been above the target.
    above_since: Option<Time>,
    is_dropping: bool,
    next_drop: Time,
    count: u32,
    first_count: u32,
}

impl Codel {
    /// Returns whether to drop a datagram that reaches the head of the queue `at`, after `delay`.
    pub(super) fn drops(&mut self, at: Time, delay: Duration) -> bool {
        if delay < TARGET {
            (self.above_since, self.is_dropping) = (None, false);
            return false;
        }
        if at < *self.above_since.get_or_insert(at) + INTERVAL {
            return false;
        }
        if !self.is_dropping {
            let is_recent = at < self.next_drop + INTERVAL * MEMORY_INTERVALS;
            self.count = if is_recent {
                (self.count - self.first_count).max(1)
            } else {
                1
            };
            (self.is_dropping, self.first_count, self.next_drop) = (true, self.count, at);
        } else if at >= self.next_drop {
            self.count += 1;
        } else {
            return false;
        }
        self.next_drop += INTERVAL.div_f64(f64::from(self.count).sqrt());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_come_faster_until_the_queue_is_short() {
        let mut codel = Codel::default();
        let delay = |millis| if millis < 300 { TARGET } else { TARGET / 2 };
        let drops = (0..1_000).filter(|it| codel.drops(Time::from_millis(*it), delay(*it)));
        assert_eq!(drops.collect::<Vec<_>>(), [100, 200, 271]);
    }
}
