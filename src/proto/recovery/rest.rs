//! Recovery while nothing is sent: what it gives back, and what of it can be packed (`connection/packed.rs`).

use super::Recovery;
use crate::congestion::Congestion;

impl Recovery {
    /// Nothing was sent for a while: memory is given back.
    pub fn rest(&mut self) {
        self.tell_sent();
        self.untold = None;
        self.sent.shrink();
    }

    /// Whether all that it knows is numbers: a controller of the user's is not, nor a trace.
    pub(crate) fn may_pack(&self) -> bool {
        !matches!(self.choice, Congestion::Custom(_)) && !self.log.is_on()
    }

    /// It was unpacked, and is told again what it was made with.
    pub(crate) fn on_unpacked(&mut self, choice: Congestion) {
        self.choice = choice;
    }
}
