//! A sorted set of disjoint `u64` ranges.
//!
//! Changes at the upper end take constant time. Other changes need a binary search and shift at
//! most half of the ranges. The set has no size limit, so check [`RangeSet::len`] and
//! [`RangeSet::touches`] before inserting a range that the peer chose.

use std::collections::VecDeque;
use std::iter::once;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// A sorted set of numbers held as disjoint ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RangeSet {
    ranges: VecDeque<Range<u64>>,
}

impl RangeSet {
    /// Creates an empty set without allocating.
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Adds a range. Returns true if any of its numbers was new.
    #[inline]
    pub(crate) fn insert(&mut self, range: Range<u64>) -> bool {
        if range.is_empty() {
            return false;
        }
        match self.ranges.back_mut() {
            Some(last) if range.start <= last.end => {
                if range.start < last.start {
                    return self.insert_below_last(range);
                }
                let grows = range.end > last.end;
                last.end = last.end.max(range.end);
                grows
            }
            _ => {
                if self.ranges.is_empty() {
                    // Most sets never hold a second range.
                    self.ranges.reserve_exact(1);
                }
                self.ranges.push_back(range);
                true
            }
        }
    }

    /// Adds a range that begins below the last one.
    #[inline(never)]
    fn insert_below_last(&mut self, range: Range<u64>) -> bool {
        let from = self.ranges.partition_point(|held| held.end < range.start);
        let to = self.ranges.partition_point(|held| held.start <= range.end);
        if from == to {
            self.ranges.insert(from, range);
            return true;
        }
        let joined =
            self.ranges[from].start.min(range.start)..self.ranges[to - 1].end.max(range.end);
        if self.ranges[from] == joined {
            return false;
        }
        self.ranges[from] = joined;
        self.ranges.drain(from + 1..to);
        true
    }

    /// Removes a range. Returns true if any of its numbers was in the set.
    pub(crate) fn remove(&mut self, range: Range<u64>) -> bool {
        if self.ranges.is_empty() {
            return false;
        }
        let from = self.ranges.partition_point(|held| held.end <= range.start);
        let to = self.ranges.partition_point(|held| held.start < range.end);
        if range.is_empty() || from >= to {
            return false;
        }
        let below = self.ranges[from].start..range.start;
        let above = range.end..self.ranges[to - 1].end;
        if to - from == 1 && !below.is_empty() && !above.is_empty() {
            self.ranges[from] = below;
            self.ranges.insert(to, above);
            return true;
        }
        let mut gone = from..to;
        if !below.is_empty() {
            self.ranges[from] = below;
            gone.start += 1;
        }
        if !above.is_empty() {
            self.ranges[to - 1] = above;
            gone.end -= 1;
        }
        self.ranges.drain(gone);
        true
    }

    /// Removes all numbers below `limit`.
    #[inline]
    pub(crate) fn remove_below(&mut self, limit: u64) {
        while let Some(first) = self.ranges.front_mut() {
            if first.end > limit {
                first.start = first.start.max(limit);
                return;
            }
            self.ranges.pop_front();
        }
    }

    /// Returns whether `number` is in the set.
    pub(crate) fn contains(&self, number: u64) -> bool {
        let at = self.ranges.partition_point(|held| held.end <= number);
        self.ranges.get(at).is_some_and(|held| held.start <= number)
    }

    /// Returns whether `range` overlaps or adjoins a range in the set, so that inserting it would
    /// not increase [`RangeSet::len`].
    pub(crate) fn touches(&self, range: &Range<u64>) -> bool {
        let at = self.ranges.partition_point(|held| held.end < range.start);
        self.ranges
            .get(at)
            .is_some_and(|held| held.start <= range.end)
    }

    /// Returns the parts of `range` that are not in the set, in ascending order.
    pub(crate) fn missing(&self, range: Range<u64>) -> impl Iterator<Item = Range<u64>> + '_ {
        let end = range.end;
        let from = self.ranges.partition_point(|held| held.end <= range.start);
        let mut at = range.start;
        self.ranges
            .range(from..)
            .cloned()
            .take_while(move |held| held.start < end)
            .chain(once(end..end))
            .filter_map(move |held| {
                let hole = at..held.start;
                at = held.end;
                (!hole.is_empty()).then_some(hole)
            })
    }

    /// Returns the lowest range.
    pub(crate) fn first(&self) -> Option<Range<u64>> {
        self.ranges.front().cloned()
    }

    /// Returns the highest range.
    pub(crate) fn last(&self) -> Option<Range<u64>> {
        self.ranges.back().cloned()
    }

    /// Removes and returns the lowest range.
    pub(crate) fn pop_first(&mut self) -> Option<Range<u64>> {
        self.ranges.pop_front()
    }

    /// Removes and returns up to `max` numbers from the start of the lowest range. Returns `None`
    /// if the set is empty or `max` is 0.
    pub(crate) fn take_first(&mut self, max: u64) -> Option<Range<u64>> {
        if max == 0 {
            return None;
        }
        let first = self.ranges.front_mut()?;
        let cut = first.start.saturating_add(max);
        if cut >= first.end {
            return self.ranges.pop_front();
        }
        let taken = first.start..cut;
        first.start = cut;
        Some(taken)
    }

    /// Returns the number of ranges.
    pub(crate) fn len(&self) -> usize {
        self.ranges.len()
    }

    /// Returns whether the set is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Iterates over the ranges in ascending order.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = Range<u64>> + Clone + '_ {
        self.ranges.iter().cloned()
    }

    /// Asserts that the ranges are nonempty, sorted and not adjacent.
    #[cfg(test)]
    pub(crate) fn invariants(&self) {
        assert!(
            self.iter().all(|held| held.start < held.end),
            "an empty range: {self:?}"
        );
        let mut pairs = self.iter().zip(self.iter().skip(1));
        assert!(
            pairs.all(|(low, high)| low.end < high.start),
            "not sorted, or touching: {self:?}"
        );
    }

    /// Returns the allocated memory in bytes.
    #[inline]
    pub(crate) fn memory(&self) -> usize {
        // The size of an allocation cannot overflow.
        self.ranges.capacity().wrapping_mul(size_of::<Range<u64>>())
    }

    /// Frees the allocation if the set is empty.
    #[inline]
    pub(crate) fn shrink(&mut self) {
        if self.ranges.capacity() > 0 && self.ranges.is_empty() {
            self.ranges = VecDeque::new();
        }
    }
}

#[cfg(test)]
mod tests;
