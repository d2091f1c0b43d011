//! Paths that do not carry the base size of 1,200 bytes.
//!
//! Such a path is suspected when small packets arrive while larger ones keep getting lost. Data
//! then uses [`FLOOR`], and probes test the base size like any other size in doubt.

use super::{BASE, Doubt, FLOOR, Mtu};

/// The probe timeout from which the last probe of each timeout has the size [`FLOOR`].
const FLOOR_PROBES_FROM: u32 = 3;
/// Losses that suggest a narrow path if the acknowledgement ended that many probe timeouts.
const LOST_AFTER_TIMEOUTS: u8 = 3;
/// The same if small packets are acknowledged often enough to prevent timeouts.
const LOST_MAX: u8 = 16;

impl Mtu {
    /// Whether the last probe of the `timeouts`th consecutive probe timeout is small.
    pub(in crate::connection) fn floor_probe_size(&self, timeouts: u32) -> Option<u16> {
        (timeouts >= FLOOR_PROBES_FROM).then_some(FLOOR)
    }

    /// Returns the largest packet that an unreliable datagram may use.
    ///
    /// A mere suspicion does not lower it, so that loss never makes a valid length invalid.
    pub(in crate::connection) fn datagram_limit(&self) -> u16 {
        if self.is_testing_base() {
            BASE
        } else {
            self.size
        }
    }

    pub(super) fn is_testing_base(&self) -> bool {
        matches!(self.doubt, Doubt::Tested { size: BASE, .. })
    }

    /// Counts lost packets above [`FLOOR`] and up to [`BASE`].
    pub(in crate::connection) fn on_lost_above_floor(&mut self, packets: u8) {
        if self.base == FLOOR {
            self.on_lost(packets.into());
        } else {
            self.lost_above_floor = self.lost_above_floor.saturating_add(packets);
        }
    }

    /// Handles an acknowledgement that ended `timeouts` probe timeouts and whose largest packet had
    /// `largest` bytes. Returns true if the size in use changed.
    pub(in crate::connection) fn check_base(&mut self, largest: u16, timeouts: u32) -> bool {
        if largest > FLOOR {
            self.lost_above_floor = 0;
        }
        let enough = match timeouts {
            FLOOR_PROBES_FROM.. => LOST_AFTER_TIMEOUTS,
            _ => LOST_MAX,
        };
        if self.size != BASE || self.lost_above_floor < enough {
            return false;
        }
        self.lost_above_floor = 0;
        (self.base, self.size) = (FLOOR, FLOOR);
        self.doubt = Doubt::Tested {
            size: BASE,
            lost: 0,
        };
        true
    }
}
