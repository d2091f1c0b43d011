//! Fixed-point byte counts. An ACK often grows the window by less than a byte, which must not be
//! rounded away.

use serde::{Deserialize, Serialize};

/// The number of fractional bits.
const FRACTION_BITS: u32 = 32;

/// A count of bytes in steps of 2^-32.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct FixedBytes(u128);

impl FixedBytes {
    /// Converts a whole number of bytes.
    pub(super) fn new(bytes: u64) -> Self {
        FixedBytes(u128::from(bytes) << FRACTION_BITS)
    }

    /// Returns the bytes, rounded down.
    #[expect(
        clippy::as_conversions,
        reason = "every operation saturates at `u64::MAX` bytes"
    )]
    pub(super) fn bytes(self) -> u64 {
        (self.0 >> FRACTION_BITS) as u64
    }

    /// Returns `numerator / denominator`, saturating at `u64::MAX` bytes.
    pub(super) fn quotient(numerator: u128, denominator: u64) -> Self {
        let denominator = u128::from(denominator.max(1));
        let whole = (numerator / denominator).min(u128::from(u64::MAX));
        let fraction = ((numerator % denominator) << FRACTION_BITS) / denominator;
        FixedBytes((whole << FRACTION_BITS) + fraction)
    }

    /// Returns the sum, saturating at `u64::MAX` bytes.
    pub(super) fn plus(self, other: FixedBytes) -> Self {
        FixedBytes(
            self.0
                .saturating_add(other.0)
                .min(FixedBytes::new(u64::MAX).0),
        )
    }
}
