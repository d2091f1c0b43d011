//! An idle connection in a fraction of its memory.
//!
//! A connection is some three hundred numbers of eight or sixteen bytes, most of them small or absent. While it holds no
//! data they can stand as integers of variable length, and its empty buffers need not stand at all.
//!
//! Invariant: nothing is lost. A field that serde skips is carried beside the numbers, or [`Connection::idle_since`]
//! makes sure that it has its default. The peer sees nothing of it.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use super::event::Pending;
use super::handshake::Handshake;
use super::handshake::open::Rendezvous;
use super::memory::budget::Account;
use super::secure::Secure;
use super::{Connection, Phase};
use crate::config::Config;
use crate::time::Time;

/// Bytes into which a connection is packed without a second allocation, whatever its controller.
const USUAL_BYTES_MAX: usize = 1_024;

/// A connection that is idle, without its buffers. Its deadline stands: unpack it for that, as for any other input.
///
/// ```
/// # use aqueduct_proto as aqueduct;
/// use aqueduct::connection::{Connection, Packed};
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
    numbers: Box<[u8]>,
    config: Arc<Config>,
    account: Account,
    rendezvous: Option<Box<Rendezvous>>,
    secure: Option<AssertUnwindSafe<Box<Secure>>>,
}

impl Connection {
    /// When data last moved, if the connection may be packed: it is open, holds no data, owes and awaits no
    /// acknowledgement, and has no event. One that is traced, or has a controller of the user's, never may.
    pub fn idle_since(&self) -> Option<Time> {
        let is_idle = self.send.snd_una() == self.send.end()
            && !self.acks.is_owed()
            && self.assembler.read_offset() == self.assembler.highest()
            && self.datagrams.is_empty()
            && !self.is_in_flight()
            && self.phase == Phase::Open
            && matches!(self.handshake, Handshake::Done)
            && self.pending == Pending::default()
            && self.recovery.may_pack();
        is_idle.then_some(self.idle.used_at.max(self.idle.advanced_at))
    }

    /// Packs a connection that is idle.
    ///
    /// # Panics
    /// If [`Connection::idle_since`] says that it is not.
    pub fn pack(mut self) -> Packed {
        self.pack_in_place()
    }

    /// Like [`Connection::pack`]. Afterwards `self` may only be dropped or overwritten.
    #[doc(hidden)]
    pub fn pack_in_place(&mut self) -> Packed {
        assert!(self.idle_since().is_some(), "only what is idle is packed");
        self.shrink();
        // An exact copy, because shrinking a vector would leave a hole behind each connection.
        let numbers = match postcard::to_slice(&self, &mut [0; USUAL_BYTES_MAX]) {
            Ok(numbers) => Box::from(&*numbers),
            Err(_) => postcard::to_stdvec(&self)
                .expect("an idle connection is nothing but numbers")
                .as_slice()
                .into(),
        };
        Packed {
            numbers,
            config: self.config.clone(),
            account: std::mem::take(&mut self.account),
            rendezvous: self.rendezvous.take(),
            secure: self.secure.take(),
        }
    }
}

impl Packed {
    /// The connection as it was.
    #[inline]
    pub fn unpack(self) -> Connection {
        let mut connection: Connection =
            postcard::from_bytes(&self.numbers).expect("nobody but `pack` has written them");
        let choice = self.config.congestion().clone();
        connection.recovery.on_unpacked(choice);
        connection.config = self.config;
        connection.account = self.account;
        connection.rendezvous = self.rendezvous;
        connection.secure = self.secure;
        connection
    }
}

/// A whole socket address: serde's own form forgets the scope, without which an address of a link leads nowhere.
pub(super) mod address {
    use std::net::SocketAddr;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<S: Serializer>(address: &SocketAddr, to: S) -> Result<S::Ok, S::Error> {
        match address {
            SocketAddr::V4(_) => (address, 0, 0),
            SocketAddr::V6(v6) => (address, v6.flowinfo(), v6.scope_id()),
        }
        .serialize(to)
    }

    pub(crate) fn deserialize<'d, D: Deserializer<'d>>(from: D) -> Result<SocketAddr, D::Error> {
        let (mut address, flowinfo, scope_id) = Deserialize::deserialize(from)?;
        if let SocketAddr::V6(v6) = &mut address {
            v6.set_flowinfo(flowinfo);
            v6.set_scope_id(scope_id);
        }
        Ok(address)
    }
}
