//! The cubic function of time, W(t) = C (t - K)^3 + W_max, in integers (RFC 9438 s4.2).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::super::cube_root::cube_root;
use crate::congestion::SECOND;

/// The constant C is 0.4 datagrams per second cubed (RFC 9438 s5).
const C_NUMERATOR: u128 = 4;
/// The denominator of CUBIC's constant C, which is 0.4. See [`C_NUMERATOR`].
const C_DENOMINATOR: u128 = 10;
/// The cap on `|t - K|` in nanoseconds, so that its cube fits in 128 bits. The cap is more than an
/// hour, over which the curve rises by 40 TB.
const DISTANCE_MAX: u128 = 1 << 42;

/// The window that CUBIC aims at, as a function of the time since congestion avoidance began.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Curve {
    /// The window at the plateau, in bytes.
    w_max: u64,
    /// The time at which the plateau is reached, in nanoseconds.
    k: u128,
    mtu: u128,
}

impl Curve {
    /// Creates a curve that starts at `cwnd` bytes, with its plateau at the larger of `w_max` and
    /// `cwnd` (RFC 9438 s4.8, s4.10).
    pub(super) fn new(cwnd: u64, w_max: u64, mtu: u16) -> Self {
        let mtu = u128::from(mtu.max(1));
        let rise = u128::from(w_max.saturating_sub(cwnd));
        // K^3 = rise / C, in datagrams and cubic seconds.
        let cube = rise.saturating_mul(SECOND.pow(3) / C_NUMERATOR * C_DENOMINATOR) / mtu;
        Curve {
            w_max: w_max.max(cwnd),
            k: cube_root(cube),
            mtu,
        }
    }

    /// Returns the window in bytes at time `t` after the start.
    pub(super) fn at(&self, t: Duration) -> u64 {
        let t = t.as_nanos();
        let distance = t.abs_diff(self.k).min(DISTANCE_MAX);
        let cube = distance.pow(3) / SECOND;
        let change = cube * C_NUMERATOR * self.mtu / (C_DENOMINATOR * SECOND.pow(2));
        let change = u64::try_from(change).unwrap_or(u64::MAX);
        if t < self.k {
            self.w_max.saturating_sub(change)
        } else {
            self.w_max.saturating_add(change)
        }
    }
}
