//! Frees memory on an idle connection, and supports compacting it (`connection/packed.rs`).

use super::Recovery;
use crate::congestion::Congestion;

impl Recovery {
    /// Releases unused buffers. Call it when nothing has been sent for a while.
    pub(crate) fn rest(&mut self) {
        self.commit_batch();
        (self.pending, self.spare_outcome) = (None, None);
        self.in_flight.shrink();
    }

    /// Returns whether the state can be serialized, which a custom controller or a trace prevents.
    pub(crate) fn may_pack(&self) -> bool {
        !matches!(self.control.choice(), Congestion::Custom(_)) && !self.log.is_on()
    }

    /// Restores the configured congestion control algorithm after deserialization, because it is
    /// not serialized.
    pub(crate) fn on_unpacked(&mut self, choice: Congestion) {
        self.control.set_choice(choice);
    }
}
