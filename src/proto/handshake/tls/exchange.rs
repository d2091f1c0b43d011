//! Carries a TLS handshake in numbered fragments (docs/spec/WIRE.md, "Secure mode").
//!
//! This module passes the fragments to and from the TLS session, and `flight` decides which to send.
//! A fragment's bytes never change, so its index can be its nonce.

use std::collections::BTreeMap;
use std::fmt;

use super::flight::Flight;
use super::fragment::{ALERT, CLEAR, ENCRYPTED, FRAGMENT_BYTES, FRAGMENTS_MAX, FragmentId};
use crate::crypto::{KeyChange, Keys, Session, Side, TAG_BYTES, TlsInfo};
use crate::error::SecureError;

/// The result of a handshake.
pub(super) struct Completed {
    pub(super) keys: Keys,
    pub(super) peer_parameters: Vec<u8>,
    pub(super) info: TlsInfo,
}

/// A handshake error, and the TLS alert to send. The alert is `None` if the peer reported the
/// error.
pub(super) type Failure = (SecureError, Option<u8>);

pub(super) struct Exchange {
    side: Side,
    /// The TLS session, or `None` once the handshake has completed or failed.
    session: Option<Box<dyn Session>>,
    keys: Option<Keys>,
    application_keys: Option<Keys>,
    pub(super) flight: Flight,
    /// The bits of the fragments that the session has read.
    consumed: u128,
    /// Fragments are kept, but not yet passed to the session.
    is_deferred: bool,
    /// Fragments that arrived out of order.
    incoming: BTreeMap<FragmentId, Box<[u8]>>,
    expected: FragmentId,
}

impl Exchange {
    pub(super) fn new(side: Side, session: Box<dyn Session>) -> Result<Self, SecureError> {
        let mut exchange = Exchange {
            side,
            session: Some(session),
            keys: None,
            application_keys: None,
            flight: Flight::new(side),
            consumed: 0,
            is_deferred: false,
            incoming: BTreeMap::new(),
            expected: FragmentId([CLEAR, 0]),
        };
        exchange.write()?;
        Ok(exchange)
    }

    pub(super) fn side(&self) -> Side {
        self.side
    }

    pub(super) fn has_keys(&self) -> bool {
        self.keys.is_some()
    }

    /// Returns the bits of the peer's fragments that have arrived.
    pub(super) fn held(&self) -> u128 {
        self.incoming
            .keys()
            .fold(self.consumed, |held, id| held | id.bit())
    }

    /// Aborts the handshake. From now on only this alert is sent.
    pub(super) fn fail(&mut self, alert: Option<u8>) {
        if self.session.take().is_some() {
            self.incoming.clear();
            self.application_keys = None;
            self.flight = Flight::new(self.side);
            if let Some(alert) = alert.and_then(|alert| self.fragment(ALERT, &[alert])) {
                self.flight.push(alert);
            }
        }
    }

    pub(super) fn on_fragment(
        &mut self,
        id: FragmentId,
        bytes: &[u8],
    ) -> Result<Option<Completed>, Failure> {
        let FragmentId([level, index]) = id;
        if index == ALERT {
            // Once handshake keys exist, ignore cleartext alerts: the real peer would have
            // encrypted them.
            return match self
                .open(id, bytes)
                .filter(|_| level == self.level())
                .as_deref()
            {
                Some([alert]) => Err((SecureError::Alert(*alert), None)),
                _ => Ok(None),
            };
        }
        let is_waiting = self.is_deferred && self.incoming.contains_key(&id);
        if id < self.expected || is_waiting || self.session.is_none() {
            if self.side == Side::Server && index == 0 {
                self.flight.on_repetition();
            }
            return Ok(None);
        }
        // Only a server sends fragments of the next level before its peer has the keys.
        let is_possible = (1..=FRAGMENT_BYTES + TAG_BYTES).contains(&bytes.len())
            && (self.side == Side::Client || level == self.level());
        if is_possible && self.incoming.insert(id, bytes.into()).is_none() {
            self.flight.on_progress();
        }
        if self.is_deferred {
            Ok(None)
        } else {
            self.read()
        }
    }

    pub(super) fn defer(&mut self) {
        self.is_deferred = true;
    }

    pub(super) fn is_deferred(&self) -> bool {
        self.is_deferred
    }

    /// Reads the fragments that were kept. Later ones are kept too, while they may cause a signature.
    pub(super) fn resume(&mut self) -> Result<Option<Completed>, Failure> {
        let result = self.read();
        self.is_deferred &= result.is_ok() && !self.has_keys();
        result
    }

    /// Passes the session the fragments that are next in order.
    fn read(&mut self) -> Result<Option<Completed>, Failure> {
        while let Some(bytes) = self.incoming.remove(&self.expected) {
            let (Some(bytes), Some(session)) =
                (self.open(self.expected, &bytes), &mut self.session)
            else {
                break;
            };
            session
                .read(&bytes, self.keys.is_some())
                .map_err(|(error, alert)| (error, Some(alert)))?;
            if self.side == Side::Server && self.expected == FragmentId([ENCRYPTED, 0]) {
                self.flight.clear();
            }
            self.consumed |= self.expected.bit();
            self.expected.0[1] += 1;
            self.write()
                .map_err(|error| (error, Some(SecureError::INTERNAL_ALERT)))?;
            if let Some(completed) = self.complete() {
                return Ok(Some(completed));
            }
        }
        Ok(None)
    }

    fn complete(&mut self) -> Option<Completed> {
        let session = self.session.as_ref().filter(|it| it.is_complete())?;
        Some(Completed {
            keys: self.application_keys.take()?,
            peer_parameters: session.peer_parameters().unwrap_or_default().to_vec(),
            info: session.tls_info(),
        })
    }

    /// Completes the handshake. A client keeps its last flight for retransmission.
    pub(super) fn finish(&mut self) {
        self.session = None;
        self.incoming.clear();
    }

    fn level(&self) -> u8 {
        if self.keys.is_some() {
            ENCRYPTED
        } else {
            CLEAR
        }
    }

    /// Queues the session's output as fragments, and takes any new keys from it.
    fn write(&mut self) -> Result<(), SecureError> {
        // Stop once the application keys exist. After that, the session writes only session
        // tickets, which are not used.
        while let Some(session) = self
            .session
            .as_mut()
            .filter(|_| self.application_keys.is_none())
        {
            let mut bytes = Vec::new();
            let change = session.write(&mut bytes);
            let level = self.level();
            let first = self
                .flight
                .fragments()
                .filter(|(id, _)| id.level() == level)
                .count();
            if self.side == Side::Client && self.consumed != 0 && !bytes.is_empty() {
                self.flight.start_round();
                if first == 0 {
                    self.flight.clear();
                }
            }
            for (index, chunk) in (first..).zip(bytes.chunks(FRAGMENT_BYTES)) {
                let index = u8::try_from(index).ok().filter(|it| *it < FRAGMENTS_MAX);
                let fragment = index.and_then(|index| self.fragment(index, chunk));
                let too_long = || SecureError::Failed("the local certificates exceed 25 KB".into());
                self.flight.push(fragment.ok_or_else(too_long)?);
            }
            match change {
                Some(KeyChange::Handshake(keys)) => {
                    (self.keys, self.expected) = (Some(keys), FragmentId([ENCRYPTED, 0]));
                    self.incoming.retain(|id, _| id.level() == ENCRYPTED);
                }
                Some(KeyChange::Application(keys)) => self.application_keys = Some(keys),
                None => break,
            }
        }
        Ok(())
    }

    fn fragment(&self, index: u8, bytes: &[u8]) -> Option<(FragmentId, Box<[u8]>)> {
        let (id, mut bytes) = (FragmentId([self.level(), index]), bytes.to_vec());
        if let Some(keys) = &self.keys {
            bytes.extend([0; TAG_BYTES]);
            keys.local
                .seal(index.into(), &id.0, &mut bytes)
                .then_some(())?;
        }
        Some((id, bytes.into()))
    }

    fn open(&self, id: FragmentId, bytes: &[u8]) -> Option<Vec<u8>> {
        let (FragmentId([level, index]), mut bytes) = (id, bytes.to_vec());
        if level == ENCRYPTED {
            let len = bytes.len().checked_sub(TAG_BYTES)?;
            self.keys
                .as_ref()?
                .remote
                .open(index.into(), &id.0, &mut bytes)
                .then_some(())?;
            bytes.truncate(len);
        }
        Some(bytes)
    }
}

impl fmt::Debug for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Exchange");
        fields
            .field("side", &self.side)
            .field("expected", &self.expected)
            .finish_non_exhaustive()
    }
}
