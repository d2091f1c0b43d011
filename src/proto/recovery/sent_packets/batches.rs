//! Stores the delivery state once per batch of sent packets.
//!
//! The packets of a burst have the same send time and delivered count (draft-ietf-ccwg-bbr,
//! "Offload Mechanisms"), so they share one snapshot. Each packet stores only a four-byte index,
//! and 100,000 packets in flight need only a few thousand snapshots.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::limits::BATCH_BYTES_MAX;
use crate::time::Time;

/// The number of snapshots that an empty ring keeps allocated until the connection is idle. It
/// covers a 1 MiB loopback window sent in batches of 16 KiB.
pub(super) const BATCHES_KEPT: usize = 64;

/// The delivery state when a batch was sent (draft-ietf-ccwg-bbr, "Per-packet (P) state").
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    /// When the batch was sent.
    pub sent_at: Time,
    /// Total bytes delivered by then.
    pub delivered: u64,
    /// When `delivered` was last updated.
    pub delivered_at: Time,
    /// When the newest acknowledged packet was sent.
    pub first_sent_at: Time,
    /// Total bytes declared lost by then.
    pub lost: u64,
    /// Bytes in flight just after the batch was sent, including the batch.
    pub tx_in_flight: u64,
    /// Whether the sender was application-limited.
    pub app_limited: bool,
}

impl Snapshot {
    /// Returns whether this snapshot equals `newest` except for the bytes in flight, so that both
    /// can share a batch.
    fn joins(&self, newest: &Snapshot) -> bool {
        let Snapshot { tx_in_flight, .. } = *newest;
        Snapshot {
            tx_in_flight,
            ..*self
        } == *newest
    }
}

/// A checkpoint of [`Batches`], for rolling back packets that were not sent.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::recovery) struct Mark {
    end: u32,
    /// The only field of the newest snapshot that later packets can change.
    tx_in_flight: u64,
    bytes: usize,
}

/// The snapshots of all tracked packets, oldest first.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Batches {
    ring: VecDeque<Snapshot>,
    /// The wrapping batch index of `ring[0]`.
    first: u32,
    /// The size of the newest batch in bytes.
    bytes: usize,
}

impl Batches {
    /// Records a sent packet of `size` bytes and returns the index of its snapshot.
    #[inline(always)]
    pub(super) fn push(&mut self, snapshot: &Snapshot, size: u16) -> u32 {
        let size = usize::from(size);
        match self.ring.back_mut() {
            Some(newest) if snapshot.joins(newest) && self.bytes + size <= BATCH_BYTES_MAX => {
                newest.tx_in_flight = snapshot.tx_in_flight;
                self.bytes += size;
            }
            _ => {
                self.ring.push_back(*snapshot);
                self.bytes = size;
            }
        }
        self.end().wrapping_sub(1)
    }

    /// Returns the snapshot of a tracked packet's batch.
    #[inline]
    pub(super) fn get(&self, batch: u32) -> &Snapshot {
        let index = usize::try_from(batch.wrapping_sub(self.first)).unwrap_or(usize::MAX);
        &self.ring[index]
    }

    pub(super) fn oldest(&self) -> Option<&Snapshot> {
        self.ring.front()
    }

    /// Returns a checkpoint of the current state.
    pub(super) fn mark(&self) -> Mark {
        Mark {
            end: self.end(),
            tx_in_flight: self.ring.back().map_or(0, |it| it.tx_in_flight),
            bytes: self.bytes,
        }
    }

    /// Removes the batches added since `mark`, and restores the newest remaining batch to its state
    /// at `mark`.
    pub(super) fn restore(&mut self, mark: Mark) {
        while self.end() != mark.end && self.ring.pop_back().is_some() {}
        if let Some(newest) = self.ring.back_mut() {
            newest.tx_in_flight = mark.tx_in_flight;
        }
        self.bytes = mark.bytes;
    }

    /// Returns one past the index of the newest batch.
    fn end(&self) -> u32 {
        let len =
            u32::try_from(self.ring.len()).expect("fewer batches are in flight than a u32 counts");
        self.first.wrapping_add(len)
    }

    /// Drops the snapshots older than `batch`.
    pub(super) fn forget_before(&mut self, batch: u32) {
        while self.first != batch {
            let forgotten = self.ring.pop_front();
            debug_assert!(forgotten.is_some(), "a tracked packet has its snapshot");
            self.first = self.first.wrapping_add(1);
        }
    }

    /// Drops all snapshots, keeping capacity for at most [`BATCHES_KEPT`].
    #[inline]
    pub(super) fn clear(&mut self) {
        self.ring.clear();
        if self.ring.capacity() > BATCHES_KEPT {
            self.ring.shrink_to(BATCHES_KEPT);
        }
    }

    /// Returns the bytes of heap memory held.
    #[cfg(test)]
    pub(super) fn memory(&self) -> usize {
        self.ring.capacity() * size_of::<Snapshot>()
    }

    /// Frees all memory.
    pub(super) fn release(&mut self) {
        self.ring = VecDeque::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(sent_ms: u64, tx_in_flight: u64) -> Snapshot {
        Snapshot {
            sent_at: Time::from_millis(sent_ms),
            tx_in_flight,
            ..Snapshot::default()
        }
    }

    #[test]
    fn delivery_rate_snapshot_takes_56_bytes() {
        assert_eq!(size_of::<Snapshot>(), 56);
    }

    #[test]
    fn packets_sent_together_share_a_snapshot() {
        let mut batches = Batches::default();
        let together: Vec<_> = (1..=3)
            .map(|n| batches.push(&snapshot(5, n * 1_000), 1_000))
            .collect();
        assert_eq!(together, [0, 0, 0]);
        assert_eq!(batches.get(0).tx_in_flight, 3_000);
        let acked_between = Snapshot {
            delivered: 1_000,
            ..snapshot(5, 4_000)
        };
        assert_eq!(batches.push(&acked_between, 1_000), 1);
        assert_eq!(batches.push(&snapshot(6, 5_000), 1_000), 2);
        assert_eq!(batches.get(0).tx_in_flight, 3_000);
    }

    #[test]
    fn batch_is_limited_to_socket_batch_size() {
        let mut batches = Batches::default();
        let indices: Vec<_> = (1..=100)
            .map(|n| batches.push(&snapshot(0, n * 1_472), 1_472))
            .collect();
        assert_eq!((indices[43], indices[44], indices[99]), (0, 1, 2));
        assert_eq!(batches.get(0).tx_in_flight, 44 * 1_472);
    }

    #[test]
    fn batch_index_wraps_around() {
        let mut batches = Batches {
            first: u32::MAX - 1,
            ..Batches::default()
        };
        let indices: Vec<_> = (0..4)
            .map(|ms| batches.push(&snapshot(ms, 0), 100))
            .collect();
        assert_eq!(indices, [u32::MAX - 1, u32::MAX, 0, 1]);
        batches.forget_before(0);
        assert_eq!(batches.get(0).sent_at, Time::from_millis(2));
        assert_eq!(batches.get(1).sent_at, Time::from_millis(3));
        assert_eq!(batches.push(&snapshot(9, 0), 100), 2);
    }
}
