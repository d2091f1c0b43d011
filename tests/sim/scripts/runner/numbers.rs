//! Maps the endpoint's packet numbers to the consecutive indexes that scripts use.
//!
//! An endpoint occasionally skips a packet number (docs/spec/WIRE.md section 2.3). Scripts count
//! only the packets actually sent, from 0, so a skipped number has no index and is not
//! acknowledged.

/// The sent packets in ascending order, each stored as its distance from the first packet number.
#[derive(Clone, Debug, Default)]
pub(super) struct Numbers {
    sent: Vec<u64>,
}

impl Numbers {
    /// Records a sent packet. `distance` is its packet number minus the endpoint's first one.
    pub(super) fn record(&mut self, distance: u64) {
        if let Err(index) = self.sent.binary_search(&distance) {
            self.sent.insert(index, distance);
        }
    }

    /// Returns the number of packets sent.
    pub(super) fn count(&self) -> i64 {
        i64::try_from(self.sent.len()).unwrap_or(i64::MAX)
    }

    /// Returns the index by which a script refers to a packet. `distance` is its packet number
    /// minus the endpoint's first one. Numbers beyond the newest packet are assumed to have no
    /// gaps.
    pub(super) fn index(&self, distance: u64) -> u64 {
        let below = self.sent.partition_point(|&sent| sent < distance);
        let index = u64::try_from(below).unwrap_or(u64::MAX);
        let newest = self.sent.last().map_or(0, |newest| newest + 1);
        index + distance.saturating_sub(newest)
    }

    /// Takes the index by which a script refers to a packet, and returns its packet number minus
    /// the endpoint's first one.
    pub(super) fn distance(&self, index: i64) -> i64 {
        let known = usize::try_from(index)
            .ok()
            .and_then(|index| self.sent.get(index));
        let newest = self.sent.last().map_or(0, |newest| newest + 1);
        let distance = match known {
            Some(&distance) => i64::try_from(distance),
            None if index < 0 => return index,
            None => i64::try_from(newest).map(|newest| newest.saturating_add(index - self.count())),
        };
        distance.unwrap_or(i64::MAX)
    }

    /// Converts an inclusive range of script indexes to ranges of packet numbers, relative to the
    /// first number. A skipped number splits the range.
    pub(super) fn ranges(&self, low: i64, high: i64) -> Vec<(i64, i64)> {
        if high >= self.count() + 1_000 || low < 0 {
            return vec![(self.distance(low), self.distance(high))];
        }
        let mut ranges: Vec<(i64, i64)> = Vec::new();
        for distance in (low..=high).map(|index| self.distance(index)) {
            match ranges.last_mut() {
                Some((_, end)) if distance == *end + 1 => *end = distance,
                _ => ranges.push((distance, distance)),
            }
        }
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(sent: &[u64]) -> Numbers {
        let mut numbers = Numbers::default();
        sent.iter().for_each(|&distance| numbers.record(distance));
        numbers
    }

    #[test]
    fn packet_indexes_stay_consecutive_across_packet_number_gaps() {
        let numbers = numbers(&[0, 1, 3, 4, 6]);
        let indexes: Vec<u64> = [0, 1, 3, 4, 6].map(|n| numbers.index(n)).to_vec();
        assert_eq!(indexes, [0, 1, 2, 3, 4]);
        let distances: Vec<i64> = (-1..7).map(|index| numbers.distance(index)).collect();
        assert_eq!(distances, [-1, 0, 1, 3, 4, 6, 7, 8]);
        assert_eq!(numbers.index(8), 6);
    }

    #[test]
    fn ack_ranges_are_split_at_packet_number_gaps() {
        let numbers = numbers(&[0, 1, 3, 4, 6]);
        assert_eq!(numbers.ranges(0, 4), [(0, 1), (3, 4), (6, 6)]);
        assert_eq!(numbers.ranges(2, 3), [(3, 4)]);
        assert_eq!(numbers.ranges(4, 6), [(6, 8)], "packets not sent yet");
        assert_eq!(numbers.ranges(-1, -1), [(-1, -1)]);
    }

    #[test]
    fn future_packet_numbers_are_assumed_consecutive() {
        let numbers = numbers(&[]);
        assert_eq!((numbers.index(3), numbers.distance(3)), (3, 3));
    }
}
