//! Test data that is a function of a connection number and an offset.
//!
//! Every stream repeats the same random block of prime length, from a different starting point. The
//! sender therefore generates nothing, and the receiver needs only one comparison. Bytes that are
//! lost, duplicated or moved by less than the block length cause a mismatch.

use aqueduct_testkit::random::Random;
use bytes::Bytes;

/// The block length. It is prime so that no packet or buffer size divides it, and small enough to
/// stay in the cache.
const PERIOD: usize = 262_139;
/// The maximum length of one contiguous slice.
pub const SLICE_MAX: usize = 1 << 20;
/// The distance in the block between the starting points of consecutive connections.
const STEP: u64 = 104_729;

/// The random block, extended so that slices need not wrap around.
pub struct Pattern(Bytes);

impl Pattern {
    /// Generates the block, which is the same in every process.
    #[expect(clippy::new_without_default, reason = "it generates a megabyte")]
    pub fn new() -> Pattern {
        let mut block = Random::quiet(1).bytes(PERIOD);
        for index in 0..SLICE_MAX {
            block.push(block[index]);
        }
        Pattern(block.into())
    }

    /// Returns `length` bytes, at most [`SLICE_MAX`], of the stream of `connection` at `offset`.
    pub fn slice(&self, connection: u64, offset: u64, length: usize) -> &[u8] {
        let begin = begin(connection, offset);
        &self.0[begin..begin + length]
    }

    /// Like [`Pattern::slice`], but returns shared bytes.
    pub fn bytes(&self, connection: u64, offset: u64, length: usize) -> Bytes {
        let begin = begin(connection, offset);
        self.0.slice(begin..begin + length)
    }

    /// Returns whether `bytes` equals the stream of `connection` at `offset`.
    pub fn matches(&self, connection: u64, offset: u64, bytes: &[u8]) -> bool {
        self.slice(connection, offset, bytes.len()) == bytes
    }
}

fn begin(connection: u64, offset: u64) -> usize {
    let position = offset.wrapping_add(connection.wrapping_mul(STEP));
    let period = u64::try_from(PERIOD).expect("the period is small");
    usize::try_from(position % period).expect("the period is small")
}
