//! [`Budget`]: limits the size of an `AppendEntries`, so that it arrives before its deadline.

/// The lowest byte limit for one `AppendEntries`. Any path is assumed to carry this much in one
/// round trip.
pub(super) const BUDGET_MIN: usize = 64 << 10;

/// The byte limit for the entries of one `AppendEntries` call. It halves after a call misses its
/// deadline, and grows after successful calls.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Budget {
    now: usize,
    max: usize,
}

impl Budget {
    pub(super) fn new(max: usize) -> Self {
        let max = max.max(BUDGET_MIN);
        Budget { now: max, max }
    }

    pub(super) fn bytes(self) -> usize {
        self.now
    }

    /// Returns how many of `entries`, which total `bytes`, fit the budget, or `None` if all do. A
    /// single entry always fits.
    pub(super) fn hint(self, entries: usize, bytes: usize) -> Option<u64> {
        if entries <= 1 || bytes <= self.now {
            return None;
        }
        let fit = entries.saturating_mul(self.now) / bytes;
        u64::try_from(fit.clamp(1, entries - 1)).ok()
    }

    /// Shrinks the budget after a call of this size missed its deadline.
    pub(super) fn on_late(&mut self, bytes: usize) {
        if bytes > BUDGET_MIN {
            self.now = (bytes / 2).clamp(BUDGET_MIN, self.now);
        }
    }

    /// Grows the budget after a call of this size got a response.
    pub(super) fn on_response(&mut self, bytes: usize) {
        // A small call does not show that a large one would succeed.
        if bytes > self.now / 2 {
            self.now = (self.now + self.now / 4).min(self.max);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BUDGET_MIN, Budget};

    #[test]
    fn r2_append_is_capped_by_bytes_but_keeps_one_entry() {
        let budget = Budget::new(1 << 20);
        assert_eq!(budget.hint(100, 1 << 20), None);
        assert_eq!(budget.hint(100, 2 << 20), Some(50));
        assert_eq!(budget.hint(2, 100 << 20), Some(1));
        assert_eq!(budget.hint(1, 100 << 20), None);
        assert_eq!(budget.hint(0, 0), None, "a heartbeat");
        for entries in 2..200 {
            for bytes in (1..40_usize).map(|n| n << 18) {
                let hint = budget.hint(entries, bytes);
                let is_less = hint.is_none_or(|hint| hint >= 1 && hint < entries as u64);
                assert!(is_less, "{entries} entries of {bytes} bytes: {hint:?}");
            }
        }
    }

    #[test]
    fn append_size_limit_shrinks_on_timeout_and_regrows_on_success() {
        let mut budget = Budget::new(1 << 20);
        budget.on_late(1 << 20);
        assert_eq!(budget.hint(10, 1 << 20), Some(5));
        for _ in 0..20 {
            budget.on_late(1 << 20);
            budget.on_late(BUDGET_MIN);
        }
        assert!(
            budget.hint(10, BUDGET_MIN).is_none(),
            "the budget has a minimum"
        );
        let mut budget = Budget::new(1 << 20);
        budget.on_late(BUDGET_MIN + 2);
        assert_eq!(budget.hint(2, BUDGET_MIN + 1), Some(1));
        budget.on_response(10);
        assert_eq!(budget.hint(2, BUDGET_MIN + 1), Some(1));
        for _ in 0..20 {
            budget.on_response(1 << 20);
        }
        assert_eq!(budget, Budget::new(1 << 20));
    }
}
