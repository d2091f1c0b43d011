//! The ECN bits that a socket puts on what it sends. They follow the traffic, but not a bare ACK now and then.
//!
//! A datagram with other bits must bring them along in a note, which takes a dearer system call and, on a connected
//! socket, another look at the routes.
//!
//! Invariant: the bits do not change while any thread sends.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

/// Messages in a row with other bits than the socket's, after which it takes theirs.
const STRAYS_MAX: u8 = 3;

/// What is known of one socket; a new one marks nothing.
#[derive(Debug, Default)]
pub(super) struct Marking {
    bits: RwLock<u8>,
    /// Messages in a row that had others. Threads may miscount them.
    strays: AtomicU8,
}

impl Marking {
    /// The socket's bits, to be held while a message is sent that is to have the `wanted` ones. `set` gives it those, and says
    /// whether it could.
    pub(super) fn hold(&self, wanted: u8, set: impl FnOnce() -> bool) -> RwLockReadGuard<'_, u8> {
        let mut strays = self.strays.load(Ordering::Relaxed);
        if strays == STRAYS_MAX {
            // Nobody waits for another's system call to spare himself a note.
            let bits = self.bits.try_write().ok();
            if let Some(mut bits) = bits.filter(|bits| **bits != wanted && set()) {
                *bits = wanted;
            }
            strays = 0;
        }
        let bits = self.bits.read().unwrap_or_else(PoisonError::into_inner);
        let strays = if *bits == wanted { 0 } else { strays + 1 };
        self.strays.store(strays, Ordering::Relaxed);
        bits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bits_follow_a_run_and_no_stray() {
        let marking = Marking::default();
        let held = [2, 2, 2, 0, 2, 2, 2, 2, 0, 2].map(|bits| *marking.hold(bits, || true));
        assert_eq!(held, [0, 0, 0, 0, 0, 0, 0, 2, 2, 2]);
        assert!((0..300).all(|_| *marking.hold(0, || false) == 2), "refused");
    }

    #[test]
    fn they_stay_while_another_thread_sends() {
        let marking = Marking::default();
        let _sending = marking.hold(0, || true);
        let other = || (0..300).all(|_| *marking.hold(2, || panic!("changed")) == 0);
        assert!(std::thread::scope(|scope| scope.spawn(other).join()).unwrap());
    }
}
