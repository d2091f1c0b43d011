//! Paces the connections to one peer together, while they overload their path.
//!
//! BBR keeps four packets in flight, and each probe timeout sends two more. A slow link cannot hold
//! that for a hundred connections, so most packets would be dropped. No connection can tell this
//! from random loss by itself, but their sum shows what the path delivers (RFC 3124, RFC 9040 s7).
//!
//! Invariant: the shared pacer only delays packets. Each connection's own window and pacer still
//! apply, and its probes and ACKs never wait.

mod member;
mod pacer;
mod search;

use std::sync::{Arc, Mutex, PoisonError};

use serde::{Deserialize, Serialize};

use member::Member;
use pacer::{SENDERS_MIN, SharedPacer};

/// The state that the connections to one peer share. It is empty until there are several.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerLoad(Arc<Mutex<Option<Box<SharedPacer>>>>);

impl PeerLoad {
    /// Returns whether enough connections exist to need the pacer. The path cache is one owner.
    fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > SENDERS_MIN.into()
    }

    fn with<R>(&self, act: impl FnOnce(&mut SharedPacer) -> R) -> R {
        let mut pacer = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        act(pacer.get_or_insert_default())
    }
}

/// One connection's link to the [`PeerLoad`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Overload {
    #[serde(skip)]
    pub(super) peer: Option<PeerLoad>,
    #[serde(skip)]
    member: Option<Box<Member>>,
}

impl Overload {
    fn is_shared(&self) -> bool {
        self.peer.as_ref().is_some_and(PeerLoad::is_shared)
    }

    /// Leaves the other connections, which may not have moved to the same path.
    pub(super) fn on_new_path(&mut self) {
        *self = Overload::default();
    }
}
