//! Paths that do not carry the base size of 1,200 bytes.
//!
//! Such a path is suspected when small packets arrive while larger ones keep getting lost. Data
//! then uses [`FLOOR`], and probes test the base size as they would any suspected black hole.
//! Small probes start only at the third probe timeout, so ordinary paths never pay for them.
//!
//! A policer that several flows share can pass for such a path, and so shrink the packets of one.

use super::{BASE, FLOOR, LOST_LARGE_MAX, Mtu, Suspicion};

/// After this many probe timeouts in a row, the last probe of each timeout has only [`FLOOR`]
/// bytes.
const FLOOR_PROBES_FROM: u32 = 3;
/// The number of lost packets that suggests that the path does not carry the base size of 1,200
/// bytes. This threshold applies to an ACK that arrives after [`FLOOR_PROBES_FROM`] or more probe
/// timeouts.
const LOST_AFTER_TIMEOUTS: u8 = 3;

impl Mtu {
    /// Returns the reduced size, [`FLOOR`], for the last probe after `timeouts` probe timeouts in a
    /// row. Returns `None` if there have been too few timeouts to reduce the size.
    pub(in crate::connection) fn floor_probe_size(&self, timeouts: u32) -> Option<u16> {
        (timeouts >= FLOOR_PROBES_FROM).then_some(FLOOR)
    }

    /// Returns the largest packet that an unreliable datagram may use.
    ///
    /// The limit does not fall while a black hole at the base size is only suspected. Otherwise
    /// random loss could make a valid datagram length invalid.
    pub(in crate::connection) fn datagram_limit(&self) -> u16 {
        if self.is_testing_base() {
            BASE
        } else {
            self.size
        }
    }

    pub(super) fn is_testing_base(&self) -> bool {
        matches!(self.suspicion, Suspicion::Testing { size: BASE, .. })
    }

    /// Counts lost packets whose size is above [`FLOOR`] and at most [`BASE`].
    pub(in crate::connection) fn on_lost_above_floor(&mut self, packets: u8) {
        if self.base == FLOOR {
            self.on_lost(packets.into());
        } else {
            self.lost_above_floor = self.lost_above_floor.saturating_add(packets);
        }
    }

    /// Checks, on an ACK, whether to lower the MTU to [`FLOOR`]. `largest` is the size of the
    /// largest packet acknowledged, and `timeouts` is the number of probe timeouts before this ACK.
    /// Returns true if the MTU changed.
    pub(in crate::connection) fn check_base(&mut self, largest: u16, timeouts: u32) -> bool {
        if largest > FLOOR {
            self.lost_above_floor = 0;
        }
        let enough = match timeouts {
            // A policer keeps causing such timeouts, so a second suspicion needs more evidence.
            FLOOR_PROBES_FROM.. if !self.was_base_suspected => LOST_AFTER_TIMEOUTS,
            // ACKs of small packets can keep the probe timeout from expiring.
            _ => LOST_LARGE_MAX,
        };
        if self.size != BASE || self.lost_above_floor < enough {
            return false;
        }
        (self.lost_above_floor, self.was_base_suspected) = (0, true);
        (self.base, self.size) = (FLOOR, FLOOR);
        self.suspicion = Suspicion::Testing {
            size: BASE,
            lost: 0,
        };
        true
    }
}
