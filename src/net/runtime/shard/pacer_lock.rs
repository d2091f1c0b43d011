//! The lock of the pacer that the connections to one peer share.

use std::sync::{Mutex, PoisonError};

use aqueduct_proto::drive::{PacerLock, PeerPacer};

#[derive(Debug, Default)]
struct PacerMutex(Mutex<PeerPacer>);

pub(super) fn new() -> Box<dyn PacerLock> {
    Box::new(PacerMutex::default())
}

impl PacerLock for PacerMutex {
    fn with(&self, act: &mut dyn FnMut(&mut PeerPacer)) {
        act(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }
}
