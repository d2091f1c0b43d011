//! Compacts an idle connection to a fraction of its memory.
//!
//! A connection consists of about 300 fields of 8 or 16 bytes, and most hold a small value or
//! `None`. While the connection holds no data, these fields are serialized as variable-length
//! integers, and its empty buffers are freed.
//!
//! Invariant: packing loses no state, so the peer cannot observe it. Each field that serde skips is
//! either stored separately in [`Packed`], or known to have its default value.
//! [`Connection::idle_since`] checks for those default values.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use super::Connection;
use crate::config::Config;
use crate::handshake::Handshake;
use crate::keys::Keys;
use crate::recovery::SharedPeer;
use crate::stream::budget::IdleAccount;
use crate::time::Time;

/// The size of the stack buffer that a connection is serialized into. It is large enough for a
/// connection with any built-in congestion controller.
const USUAL_BYTES_MAX: usize = 1_024;
/// How often a buffer that is too small is doubled. No connection without data comes near 1 GiB.
const DOUBLINGS_MAX: u32 = 20;

/// An idle connection in compact form. The connection's timers keep running. Unpack it to handle a
/// timeout or any other input.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_proto::*, aqueduct_proto as protocol}; }
/// use aqueduct::protocol::connection::{Connection, Packed};
///
/// enum Slot {
///     Awake(Box<Connection>),
///     Asleep(Packed),
/// }
///
/// fn put_away(connection: Connection) -> Slot {
///     match connection.idle_since() {
///         Some(_) => Slot::Asleep(connection.pack()),
///         None => Slot::Awake(Box::new(connection)),
///     }
/// }
/// ```
#[derive(Debug)]
pub struct Packed {
    serialized: Box<[u8]>,
    config: Arc<Config>,
    account: IdleAccount,
    shared_peer: Option<SharedPeer>,
    /// Only a simultaneous open keeps its handshake.
    handshake: Option<AssertUnwindSafe<Box<Handshake>>>,
    keys: Option<AssertUnwindSafe<Box<Keys>>>,
}

impl Connection {
    /// If the connection is idle and can be packed, returns when it last exchanged data. Otherwise
    /// returns `None`.
    ///
    /// A connection can be packed if it is open and has nothing outstanding: no buffered data, no
    /// ACK to send, no packet in flight and no pending event. A connection that is being traced or
    /// has a custom congestion controller can never be packed. One that receives coded repair
    /// packets keeps its recent data for them, until its peer has been silent for a second.
    #[inline(always)]
    pub fn idle_since(&self) -> Option<Time> {
        let is_idle = self.buffers.is_empty()
            && !self.acks.is_pending()
            && !self.is_in_flight()
            && self.is_confirmed()
            && self.pending.is_empty()
            && self.recovery.may_pack()
            && !self.reach.routing.is_searching();
        is_idle.then_some(self.reach.progress().active_at())
    }

    /// Packs an idle connection.
    ///
    /// # Panics
    /// If [`Connection::idle_since`] returns `None`.
    pub fn pack(mut self) -> Packed {
        self.pack_in_place()
    }

    /// Packs an idle connection like [`Connection::pack`], but without moving it. Afterwards `self`
    /// may only be dropped or overwritten.
    pub fn pack_in_place(&mut self) -> Packed {
        assert!(
            self.idle_since().is_some(),
            "only an idle connection can be packed"
        );
        self.shrink();
        // Copy into an allocation of the exact size, because shrinking a vector would fragment the
        // heap.
        let serialize = |buffer: &mut [u8]| {
            let serialized = postcard::to_slice(&self, buffer).ok()?;
            Some(Box::<[u8]>::from(&*serialized))
        };
        // Serializing into a vector would compile the code for every field a second time.
        let larger = |doublings| serialize(&mut vec![0; USUAL_BYTES_MAX << doublings]);
        let serialized = serialize(&mut [0; USUAL_BYTES_MAX])
            .or_else(|| (1..=DOUBLINGS_MAX).find_map(larger))
            .expect("an idle connection is serializable");
        Packed {
            serialized,
            config: self.config.clone(),
            account: self.buffers.pack_account(),
            shared_peer: self.recovery.shared_peer().take(),
            handshake: self.handshake.take(),
            keys: self.keys.take(),
        }
    }
}

impl Packed {
    /// Restores the connection.
    #[inline]
    pub fn unpack(self) -> Connection {
        let mut connection: Connection =
            postcard::from_bytes(&self.serialized).expect("`pack` wrote these bytes");
        let choice = self.config.congestion().clone();
        connection.recovery.on_unpacked(choice);
        connection.config = self.config;
        connection.buffers.unpack_account(self.account);
        *connection.recovery.shared_peer() = self.shared_peer;
        connection.handshake = self.handshake;
        connection.keys = self.keys;
        connection
    }
}
