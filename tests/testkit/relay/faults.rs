//! The faults that a relay injects.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::random::Random;

/// The maximum extra delay of a reordered datagram.
const REORDER_MAX: Duration = Duration::from_millis(5);

/// What the relay does to each datagram, in both directions. Probabilities are from 0 to 1.
#[derive(Clone, Copy, Debug, Default)]
pub struct Impairments {
    /// Probability that a datagram is dropped.
    pub loss: f64,
    /// The delay added in each direction. The RTT grows by twice this.
    pub delay: Duration,
    /// Probability that a datagram is held back while later ones pass.
    pub reorder: f64,
    /// Probability that a datagram arrives twice.
    pub duplicate: f64,
    /// Probability that one bit of a datagram flips.
    pub corrupt: f64,
    /// The rate limit per direction in payload bytes per second, or 0 for none. The excess is
    /// queued.
    pub rate: u32,
    /// The seed of the random faults.
    pub seed: u64,
}

/// The faults drawn for one datagram.
#[derive(Debug, PartialEq)]
pub(super) struct Faults {
    pub(super) lost: bool,
    pub(super) twice: bool,
    pub(super) flipped_bit: Option<u64>,
    pub(super) extra: Duration,
}

impl Faults {
    /// Picks the random faults for one datagram. Always consumes the same amount of randomness, so
    /// changing one probability does not affect the other faults.
    pub(super) fn draw(random: &mut Random, impairments: &Impairments) -> Faults {
        let lost = random.fraction() < impairments.loss;
        let twice = random.fraction() < impairments.duplicate;
        let corrupt = random.fraction() < impairments.corrupt;
        let late = random.fraction() < impairments.reorder;
        let position = random.next();
        let extra = REORDER_MAX.mul_f64(1.0 - random.fraction());
        Faults {
            lost,
            twice,
            flipped_bit: corrupt.then_some(position),
            extra: if late { extra } else { Duration::ZERO },
        }
    }
}

/// Flips one bit of `datagram`, unless it is empty.
pub(super) fn flip(datagram: &mut [u8], position: u64) {
    let bits = u64::try_from(datagram.len()).map_or(0, |length| length * 8);
    if bits == 0 {
        return;
    }
    let bit = position % bits;
    let byte = usize::try_from(bit / 8).expect("the byte is inside the datagram");
    datagram[byte] ^= 1 << (bit % 8);
}

/// The simulated partitions: relays drop all datagrams for these (source, destination) pairs.
#[derive(Clone, Debug, Default)]
pub struct Cuts(Arc<Mutex<BTreeSet<(SocketAddr, SocketAddr)>>>);

impl Cuts {
    /// Partitions two groups of addresses in both directions.
    pub fn between(&self, side: &[SocketAddr], other: &[SocketAddr]) {
        self.one_way(side, other);
        self.one_way(other, side);
    }

    /// Drops the traffic of one direction.
    pub fn one_way(&self, from: &[SocketAddr], to: &[SocketAddr]) {
        let mut cuts = self.0.lock().expect("the lock is not poisoned");
        for a in from {
            cuts.extend(to.iter().map(|b| (*a, *b)));
        }
    }

    /// Removes all partitions.
    pub fn heal(&self) {
        self.0.lock().expect("the lock is not poisoned").clear();
    }

    pub(super) fn is_cut(&self, a: SocketAddr, b: SocketAddr) -> bool {
        self.0
            .lock()
            .expect("the lock is not poisoned")
            .contains(&(a, b))
    }
}
