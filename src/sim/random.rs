//! Seeded randomness. Each component has its own generator, so adding a component does not change
//! the random sequence of any other.

use std::time::Duration;

/// A portable pseudo-random generator (xoshiro256**). It is not cryptographically secure.
///
/// ```
/// # mod aqueduct { pub use aqueduct_sim as sim; }
/// use aqueduct::sim::Rng;
///
/// let mut loss = Rng::new(7, "loss of link a-b");
/// let mut same = Rng::new(7, "loss of link a-b");
/// assert_eq!(loss.next_u64(), same.next_u64());
/// assert_ne!(Rng::new(7, "another name").next_u64(), Rng::new(8, "another name").next_u64());
/// ```
#[derive(Clone, Debug)]
pub struct Rng {
    state: [u64; 4],
}

impl Rng {
    /// Creates the generator for one component of a simulation, from the simulation's seed and the
    /// component's name.
    pub fn new(seed: u64, name: &str) -> Self {
        let mut mixed = mix(seed ^ fnv1a(name.as_bytes()));
        let state = [(); 4].map(|()| {
            mixed = mixed.wrapping_add(GOLDEN);
            mix(mixed)
        });
        Rng { state }
    }

    /// Returns 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        let [a, b, c, d] = self.state;
        let result = b.wrapping_mul(5).rotate_left(7).wrapping_mul(9);
        let (c, d) = (c ^ a, d ^ b);
        self.state = [a ^ d, b ^ c, c ^ (b << 17), d.rotate_left(45)];
        result
    }

    /// Returns 32 random bits.
    pub fn next_u32(&mut self) -> u32 {
        let [a, b, c, d, ..] = self.next_u64().to_be_bytes();
        u32::from_be_bytes([a, b, c, d])
    }

    /// Returns a random number below `bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        let product = u128::from(self.next_u64()) * u128::from(bound);
        u64::try_from(product >> 64).expect("64 bits remain")
    }

    /// Returns a random index below `len`, or 0 if `len` is 0.
    pub fn index(&mut self, len: usize) -> usize {
        let bound = u64::try_from(len).unwrap_or(u64::MAX);
        usize::try_from(self.below(bound)).expect("below a length")
    }

    /// Returns a random number in `low..=high`, or `low` if the range is empty.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low).saturating_add(1))
    }

    /// Returns a uniformly random number in `0.0..1.0`.
    pub fn unit(&mut self) -> f64 {
        f64::from(self.next_u32()) / 4_294_967_296.0
    }

    /// Returns `true` with this probability: never for 0, and always for 1.
    pub fn chance(&mut self, probability: f64) -> bool {
        probability > 0.0 && self.unit() < probability
    }

    /// Returns a random duration of at most `max`.
    pub fn duration(&mut self, max: Duration) -> Duration {
        let nanos = u64::try_from(max.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(self.below(nanos.saturating_add(1)))
    }

    /// Returns an exponentially distributed duration with the given mean.
    pub fn exponential(&mut self, mean: Duration) -> Duration {
        mean.mul_f64(-(1.0 - self.unit()).ln())
    }

    /// Returns a random element.
    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.index(choices.len())].clone()
    }

    /// Returns 32 random bytes, for seeding an endpoint.
    pub fn seed(&mut self) -> [u8; 32] {
        let mut seed = [0; 32];
        for chunk in seed.chunks_mut(8) {
            chunk.copy_from_slice(&self.next_u64().to_le_bytes());
        }
        seed
    }
}

/// The increment of SplitMix64: 2^64 divided by the golden ratio.
const GOLDEN: u64 = 0x9E37_79B9_7F4A_7C15;

/// Applies the SplitMix64 finalizer, in which each input bit flips about half of the output bits.
pub(super) fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    value ^ (value >> 31)
}

/// Returns the 64-bit FNV-1a hash of `bytes`.
pub(super) fn fnv1a(bytes: &[u8]) -> u64 {
    fnv1a_extend(FNV_OFFSET_BASIS, bytes)
}

/// The FNV-1a offset basis.
pub(super) const FNV_OFFSET_BASIS: u64 = 0xCBF2_9CE4_8422_2325;

/// Extends an FNV-1a hash with more bytes.
pub(super) fn fnv1a_extend(hash: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(hash, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01B3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fnv1a_matches_published_test_vectors() {
        assert_eq!(fnv1a(b""), 0xCBF2_9CE4_8422_2325);
        assert_eq!(fnv1a(b"foobar"), 0x8594_4171_F739_67E8);
    }

    #[test]
    fn bounded_random_numbers_are_uniform() {
        let mut rng = Rng::new(1, "even");
        let mut counts = [0_u32; 10];
        for _ in 0..100_000 {
            counts[rng.index(10)] += 1;
        }
        assert!(
            counts.iter().all(|count| (9_600..10_400).contains(count)),
            "{counts:?}"
        );
    }

    #[test]
    fn probabilities_zero_and_one_are_exact() {
        let mut rng = Rng::new(1, "ends");
        assert!((0..1_000).all(|_| rng.chance(1.0) && !rng.chance(0.0)));
    }

    #[test]
    fn exponential_durations_have_requested_mean() {
        let mut rng = Rng::new(1, "mean");
        let mean = Duration::from_millis(10);
        let sum: Duration = (0..100_000).map(|_| rng.exponential(mean)).sum();
        assert!((sum / 100_000).abs_diff(mean) < Duration::from_micros(150));
    }
}
