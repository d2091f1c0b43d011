//! A deterministic random number generator: SipHash-2-4-128 in counter mode.
//!
//! The first half of the seed is the key, and the second half is part of every input, so all 256
//! bits affect the output. Without the seed, the output cannot be predicted or distinguished from
//! random data.

use std::fmt;

use siphasher::sip128::SipHasher24;

use crate::wire::{ConnectionId, PacketNumber};

/// A secret key for a keyed hash.
pub(super) type Key = [u8; 16];

/// Returns the SipHash-2-4-128 of `bytes` under `key`, as two words.
pub(super) fn keyed_hash(key: &Key, bytes: &[u8]) -> (u64, u64) {
    SipHasher24::new_with_key(key).hash(bytes).as_u64()
}

/// Converts a 128-bit hash to a key.
pub(super) fn key((high, low): (u64, u64)) -> Key {
    ((u128::from(high) << 64) | u128::from(low)).to_be_bytes()
}

/// Converts random bits to a connection ID. The invalid ID 0 becomes 1.
pub(super) fn connection_id(bits: u64) -> ConnectionId {
    const ONE: ConnectionId = match ConnectionId::new(1) {
        Some(one) => one,
        None => unreachable!(),
    };
    ConnectionId::new(bits).unwrap_or(ONE)
}

/// Converts random bits to an initial packet number in `1..2^30`.
pub(super) fn first_number(bits: u64) -> PacketNumber {
    const BELOW: u64 = (1 << 30) - 1;
    PacketNumber::new((bits & BELOW).max(1))
}

/// The source of an endpoint's random numbers.
pub(super) struct Random {
    key: Key,
    input: [u8; 24],
    counter: u64,
}

impl Random {
    pub(super) fn new(seed: &[u8; 32]) -> Self {
        let (mut key, mut input) = ([0; 16], [0; 24]);
        key.copy_from_slice(&seed[..16]);
        input[..16].copy_from_slice(&seed[16..]);
        Random {
            key,
            input,
            counter: 0,
        }
    }

    /// Returns the next 128 bits.
    fn block(&mut self) -> (u64, u64) {
        self.input[16..].copy_from_slice(&self.counter.to_be_bytes());
        self.counter = self.counter.wrapping_add(1);
        keyed_hash(&self.key, &self.input)
    }

    /// Returns 64 random bits.
    pub(super) fn bits(&mut self) -> u64 {
        self.block().0
    }

    /// Returns a new random key.
    pub(super) fn key(&mut self) -> Key {
        key(self.block())
    }

    /// Returns a seed for another generator.
    pub(super) fn seed(&mut self) -> [u8; 32] {
        let mut seed = [0; 32];
        let (one, other) = seed.split_at_mut(16);
        one.copy_from_slice(&self.key());
        other.copy_from_slice(&self.key());
        seed
    }
}

impl fmt::Debug for Random {
    /// Omits the seed, from which every key can be derived.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Random")
            .field("counter", &self.counter)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_seed_byte_affects_the_output() {
        let first = |seed: &[u8; 32]| Random::new(seed).bits();
        let zero = first(&[0; 32]);
        for at in 0..32 {
            let mut seed = [0; 32];
            seed[at] = 1;
            assert_ne!(first(&seed), zero, "byte {at}");
        }
    }

    #[test]
    fn the_same_seed_gives_the_same_numbers() {
        let (mut one, mut two) = (Random::new(&[7; 32]), Random::new(&[7; 32]));
        let draw = |random: &mut Random| (random.bits(), random.key());
        assert!((0..1_000).all(|_| draw(&mut one) == draw(&mut two)));
    }

    #[test]
    fn random_ids_are_unique_and_unbiased() {
        let count: usize = aqueduct_testkit::tier(160_000, 1_000_000);
        let mut random = Random::new(&[3; 32]);
        let mut ids: Vec<u64> = (0..count)
            .map(|_| connection_id(random.bits()).get())
            .collect();
        for bit in 0..64 {
            let ones = ids.iter().filter(|id| **id >> bit & 1 == 1).count();
            // The tolerance is five standard deviations.
            assert!(
                ones.abs_diff(count / 2) < count.isqrt() * 5 / 2,
                "bit {bit}: {ones}"
            );
        }
        // Chi-square test of the low bytes. With 255 degrees of freedom, the 99.99% point is 347.
        let mut counts = [0_f64; 256];
        for id in &ids {
            counts[usize::try_from(id & 0xff).unwrap()] += 1.0;
        }
        let expected = count as f64 / 256.0;
        let chi: f64 = counts
            .iter()
            .map(|n| (n - expected).powi(2) / expected)
            .sum();
        assert!(chi < 360.0, "chi-square {chi}");
        // Consecutive IDs are uncorrelated, so on average they differ in half of their bits.
        let shared: u64 = ids
            .windows(2)
            .map(|w| u64::from((w[0] ^ w[1]).count_ones()))
            .sum();
        let mean = shared as f64 / (count - 1) as f64;
        assert!((mean - 32.0).abs() < 0.05, "mean distance {mean}");
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len(), count);
    }

    #[test]
    fn ids_and_initial_numbers_stay_in_range() {
        assert_eq!(connection_id(0).get(), 1);
        assert_eq!(connection_id(u64::MAX).get(), u64::MAX);
        assert_eq!(first_number(0).get(), 1);
        assert_eq!(first_number(1 << 30).get(), 1);
        assert_eq!(first_number(u64::MAX).get(), (1 << 30) - 1);
    }
}
