//! [`Summary`]: when keys last changed, for events that are no longer kept.
//!
//! The summary lets a node prove that a watcher of an unchanged prefix has missed nothing, however
//! old the watcher's revision is. When the summary is full, similar keys are replaced by their
//! common prefix. The summary may then report a change that did not happen, but it never hides a
//! real change.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

const ENTRIES_MAX: usize = 2_048;
/// A longer key is recorded as a prefix of this length.
const KEY_BYTES_MAX: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Touch {
    rev: u64,
    /// Whether this entry's key is a prefix, which stands for all keys that start with it.
    is_prefix: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// Nothing is known about changes up to this revision.
    horizon: u64,
    touches: BTreeMap<Bytes, Touch>,
}

impl Summary {
    pub(crate) fn since(horizon: u64) -> Self {
        let touches = BTreeMap::new();
        Summary { horizon, touches }
    }

    pub(super) fn add(&mut self, mut key: Bytes, rev: u64) {
        let is_prefix = key.len() > KEY_BYTES_MAX;
        if is_prefix {
            key = Bytes::copy_from_slice(&key[..KEY_BYTES_MAX]);
        }
        self.insert(key, Touch { rev, is_prefix });
        if self.touches.len() > ENTRIES_MAX {
            self.coarsen();
        }
    }

    /// Returns true only if no key with this prefix changed at a revision later than the argument
    /// `after`.
    pub(super) fn is_unchanged(&self, prefix: &[u8], after: u64) -> bool {
        let may_match = |(key, touch): (&Bytes, &Touch)| {
            touch.rev > after
                && (key.starts_with(prefix) || touch.is_prefix && prefix.starts_with(key))
        };
        after >= self.horizon && !self.touches.iter().any(may_match)
    }

    fn insert(&mut self, key: Bytes, touch: Touch) {
        let known = self.touches.entry(key).or_default();
        known.rev = known.rev.max(touch.rev);
        known.is_prefix |= touch.is_prefix;
    }

    /// Shrinks the summary by merging the most similar adjacent keys. Two keys are merged if their
    /// common prefix is at least as long as the median for all adjacent pairs.
    fn coarsen(&mut self) {
        let touches: Vec<_> = std::mem::take(&mut self.touches).into_iter().collect();
        let mut lengths: Vec<_> = touches
            .windows(2)
            .map(|it| common_prefix_len(&it[0].0, &it[1].0))
            .collect();
        lengths.sort_unstable();
        let median = lengths[lengths.len() / 2];
        for group in touches.chunk_by(|a, b| common_prefix_len(&a.0, &b.0) >= median) {
            let (first, last) = (&group[0].0, &group[group.len() - 1].0);
            for (_, touch) in group {
                let is_prefix = touch.is_prefix || group.len() > 1;
                self.insert(
                    first.slice(..common_prefix_len(first, last)),
                    Touch {
                        is_prefix,
                        ..*touch
                    },
                );
            }
        }
    }
}

fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use aqueduct_testkit::random::Random;

    use super::*;

    #[test]
    fn bounded_summary_distinguishes_changed_and_unchanged_prefixes() {
        let mut random = Random::new(1);
        let mut summary = Summary::since(5);
        summary.add("app/config/color".into(), 6);
        let mut written = Vec::new();
        for rev in 10..30_000 {
            let padding = "x".repeat(random.below(2) * KEY_BYTES_MAX);
            let key = format!("app/data/{:x}{padding}.", random.next());
            summary.add(key.clone().into(), rev);
            assert!(summary.touches.len() <= ENTRIES_MAX);
            written.push((key, rev));
        }
        for (key, rev) in written.iter().step_by(97) {
            for len in [0, 5, 11, key.len()] {
                assert!(
                    !summary.is_unchanged(&key.as_bytes()[..len], rev - 1),
                    "{key}"
                );
            }
        }
        for (prefix, after, is_unchanged) in [
            ("app/config/", 6, true),
            ("app/config/", 5, false),
            ("app/config/colors", 5, true),
            ("app/locks/", 5, true),
            ("app/locks/", 4, false),
        ] {
            assert_eq!(
                summary.is_unchanged(prefix.as_bytes(), after),
                is_unchanged,
                "{prefix} {after}"
            );
        }
    }
}
