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

/// The state that the connections to one peer process share.
#[derive(Clone, Debug)]
pub(crate) struct SharedPeer(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    pacer: Option<Box<dyn PacerLock>>,
}

impl SharedPeer {
    pub(crate) fn new(pacer: Option<Box<dyn PacerLock>>) -> Self {
        SharedPeer(Arc::new(Shared { pacer }))
    }

    /// Returns false if too few connections exist to need the pacer, which spares them its lock.
    /// The endpoint's table is an owner too.
    pub(crate) fn is_crowded(&self) -> bool {
        Arc::strong_count(&self.0) > SENDERS_MIN.into()
    }

    fn with(&self, mut act: impl FnMut(&mut SharedPacer)) {
        if let Some(pacer) = &self.0.pacer {
            pacer.with(&mut |it| act(it.0.get_or_insert_default()));
        }
    }
}

/// One connection's link to the [`SharedPeer`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Overload {
    #[serde(skip)]
    pub(super) peer: Option<SharedPeer>,
    #[serde(skip)]
    member: Option<Box<Member>>,
}

impl Overload {
    fn is_shared(&self) -> bool {
        self.peer.as_ref().is_some_and(SharedPeer::is_crowded)
    }

    /// Leaves the other connections, which may not have moved to the same path.
    pub(super) fn on_new_path(&mut self) {
        *self = Overload::default();
    }
}
