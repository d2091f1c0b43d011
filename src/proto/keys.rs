//! What a secure connection keeps of its handshake.

mod protection;

use self::protection::Protection;
pub(crate) use self::protection::{Refusal, span_log2};
use crate::crypto::{self, TlsInfo};
use crate::error::SecureError;
use crate::wire::PacketNumber;

/// The keys of both directions, and the peer that they authenticate.
#[derive(Debug)]
pub(crate) struct Keys {
    protection: Protection,
    info: TlsInfo,
    /// The encrypted ACK that the TIME_WAIT entry repeats.
    last_ack: Option<Box<[u8]>>,
}

impl Keys {
    /// `lifetimes` are this side's key lifetime and the peer's span, as base-2 logarithms.
    pub(crate) fn new(
        keys: crypto::Keys,
        lifetimes: [u8; 2],
        info: TlsInfo,
    ) -> Result<Self, SecureError> {
        Ok(Keys {
            protection: Protection::new(keys, lifetimes)?,
            info,
            last_ack: None,
        })
    }

    pub(crate) fn info(&self) -> &TlsInfo {
        &self.info
    }

    /// Authenticates and decrypts a datagram in place.
    #[inline]
    pub(crate) fn open(&mut self, datagram: &mut [u8]) -> Result<(), Refusal> {
        self.protection.open(datagram)
    }

    /// Encrypts a datagram in place. If this returns false, the datagram must not be sent.
    #[inline]
    pub(crate) fn seal(&mut self, datagram: &mut [u8], next_number: PacketNumber) -> bool {
        self.protection.seal(datagram, next_number).is_some()
    }

    /// Returns whether a key update is due, and waits for an ACK of a packet with the current key.
    pub(crate) fn is_update_blocked(&self) -> bool {
        self.protection.is_update_blocked()
    }

    /// Handles a packet from the peer. `largest_acked` reads its ACK block, if that is needed.
    #[inline]
    pub(crate) fn on_ack(&mut self, largest_acked: impl FnOnce() -> Option<PacketNumber>) {
        if let Some(largest) = self.protection.awaits_ack().then(largest_acked).flatten() {
            self.protection.on_acked(largest);
        }
    }

    /// Encrypts and keeps the last ACK, because the TIME_WAIT entry has no keys.
    pub(crate) fn keep_last_ack(&mut self, ack: &mut [u8], next_number: PacketNumber) {
        if self.seal(ack, next_number) {
            self.last_ack = Some(Box::from(&*ack));
        }
    }

    pub(crate) fn take_last_ack(&mut self) -> Option<Box<[u8]>> {
        self.last_ack.take()
    }
}
