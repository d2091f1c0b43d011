//! Paths that do not carry the base size of 1,200 bytes.
//!
//! Such a path is suspected when small packets arrive while larger ones keep getting lost. Data
//! then uses [`FLOOR`], and probes test the base size as they would any suspected black hole.

use super::{BASE, FLOOR, Mtu, Suspicion};

/// From this many consecutive probe timeouts on, the last probe of each has [`FLOOR`] bytes.
const FLOOR_PROBES_FROM: u32 = 3;
/// The losses that make the base size suspect, if the ACK ended [`FLOOR_PROBES_FROM`] or more probe
/// timeouts.
const LOST_AFTER_TIMEOUTS: u8 = 3;
/// The losses that make the base size suspect, if ACKs of small packets prevent such timeouts.
const LOST_MAX: u8 = 16;

impl Mtu {
    /// Returns [`FLOOR`] if the last probe of the `timeouts`th consecutive probe timeout must be
    /// that small.
    pub(in crate::connection) fn floor_probe_size(&self, timeouts: u32) -> Option<u16> {
        (timeouts >= FLOOR_PROBES_FROM).then_some(FLOOR)
    }

    /// Returns the largest packet that an unreliable datagram may use.
    ///
    /// An unconfirmed black hole at the base size does not lower it, so that random loss never
    /// makes a valid length invalid.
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
        self.suspicion = Suspicion::Testing {
            size: BASE,
            lost: 0,
        };
        true
    }
}
