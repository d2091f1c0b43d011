//! Paces the connections to one peer together, while they overload their path.
//!
//! BBR keeps four packets in flight, and each probe timeout sends two more. A slow link cannot hold
//! that for a hundred connections, so most packets would be dropped. No connection can tell this
//! from random loss by itself, but their sum shows what the path delivers (RFC 3124, RFC 9040 s7).
//!
//! While the path is full, a timeout sends a small probe instead of data, and repair packets and
//! early MTU probes are left out.
//!
//! A plain cap near the summed delivery rate would be simpler than the `search`, but CUBIC flows
//! starve it. The pacer ignores a queue without loss, because draining that by rate costs a tenth
//! of the goodput on LTE.
//!
//! Invariant: the shared pacer only delays packets. Each connection's own window and pacer still
//! apply, and its probes and ACKs never wait.

mod member;
mod pacer;
mod search;

use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use member::Member;
use pacer::{SENDERS_MIN, SharedPacer};

/// The state that the connections to one peer share. It is empty until there are several.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct PeerPacer(Option<Box<SharedPacer>>);

/// Guards a [`PeerPacer`]. The driver provides this, because only it knows which threads use the
/// connections.
#[doc(hidden)]
pub trait PacerLock: Debug + Send + Sync + UnwindSafe + RefUnwindSafe {
    /// Calls `act` once, with exclusive access. It takes no further lock.
    fn with(&self, act: &mut dyn FnMut(&mut PeerPacer));
}

/// A handle to a [`PeerPacer`]. The box keeps it to the size of one pointer.
#[derive(Clone, Debug)]
pub(crate) struct PeerLoad(Arc<Box<dyn PacerLock>>);

impl PeerLoad {
    pub(crate) fn new(lock: Box<dyn PacerLock>) -> Self {
        PeerLoad(Arc::new(lock))
    }

    /// Returns whether enough connections exist to need the pacer. The path cache is one owner.
    fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > SENDERS_MIN.into()
    }

    fn with(&self, mut act: impl FnMut(&mut SharedPacer)) {
        self.0.with(&mut |it| act(it.0.get_or_insert_default()));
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
