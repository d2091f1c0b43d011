//! Secure mode: a layer below the transport that authenticates and encrypts every packet.
//!
//! Invariant: once the peer is authenticated, only packets that [`Connection::open_sealed`] has
//! accepted reach the transport, and only sealed (encrypted) packets are sent.

mod exchange;
mod fast;
mod flight;
mod fragment;
mod handshake;
mod protection;

pub(crate) use self::fast::HELLO_BYTES_MAX;
use self::fast::Hello;
pub(crate) use self::fragment::FragmentSet;
use self::fragment::{FragmentId, Status};
use self::handshake::Handshaking;
use self::protection::{Protection, Refusal};
use super::{Connection, Phase};
use crate::crypto::{PeerKey, TAG_BYTES, TlsInfo};
use crate::error::{CloseReason, ResetCode, SecureError};
use crate::time::{Time, Timer};
use crate::wire::{self, BASE_LEN, Batch, Body, Meta, Packet, PacketRun};

#[derive(Debug, Default)]
pub(super) struct Secure {
    /// The random number that this endpoint chose at startup, as announced in its SYN or SYNACK.
    pub(super) incarnation: u64,
    /// The state of the TLS handshake. A client keeps it until the server's first encrypted packet.
    handshaking: Option<Box<Handshaking>>,
    /// A client's TLS state before the SYNACK.
    hello: Option<Box<Hello>>,
    protection: Option<Protection>,
    info: Option<TlsInfo>,
    /// The TLS alert with which the peer ended the handshake.
    peer_alert: Option<u8>,
    /// Why the connection failed, to be reported by every read.
    pub(super) failure: Option<CloseReason>,
    /// The encrypted ACK that the TIME_WAIT entry repeats.
    pub(super) last_ack: Option<Box<[u8]>>,
}

impl Connection {
    /// Returns whether the connection is configured for secure mode.
    pub fn is_secure(&self) -> bool {
        self.secure.is_some()
    }

    /// Returns whether the state of a TLS handshake is still kept.
    pub(super) fn has_tls_handshake(&self) -> bool {
        (self.secure.as_ref()).is_some_and(|it| it.handshaking.is_some())
    }

    /// Returns the connection ID that the peer claims during a TLS handshake.
    #[cfg(feature = "trace")]
    pub(super) fn tls_peer_cid(&self) -> Option<crate::wire::ConnectionId> {
        Some(self.secure.as_ref()?.handshaking.as_ref()?.params.cid)
    }

    /// Returns this side's fragments, if a TLS handshake is in progress and has passed its key
    /// exchange.
    pub(crate) fn signed_flight(&self) -> Option<FragmentSet> {
        let handshaking = self.secure.as_ref()?.handshaking.as_ref()?;
        let exchange = handshaking.exchange.as_ref().filter(|it| it.has_keys())?;
        Some(FragmentSet::of(exchange.flight.fragments().map(|it| it.0)))
    }

    /// Returns whether a server has evicted this handshake before it signed.
    pub(crate) fn is_tls_displaced(&self) -> bool {
        let handshaking = self.secure.as_ref().and_then(|it| it.handshaking.as_ref());
        let exchange = handshaking.and_then(|it| it.exchange.as_ref());
        self.reset_code == Some(ResetCode::RESOURCES) && exchange.is_some_and(|it| it.is_deferred())
    }

    /// Returns the key that the peer has authenticated with.
    pub fn peer_key(&self) -> Option<&PeerKey> {
        self.tls_info()?.peer_key()
    }

    /// Returns the peer's certificates, the server name and the ALPN name, in secure mode.
    pub fn tls_info(&self) -> Option<&TlsInfo> {
        self.secure.as_ref()?.info.as_ref()
    }

    /// Returns the TLS alert (RFC 8446 s6) with which the peer ended the handshake. It tells the
    /// causes of [`SecureError::NotAllowed`] apart.
    pub fn peer_alert(&self) -> Option<crate::error::TlsAlert> {
        self.secure.as_ref()?.peer_alert.map(crate::error::TlsAlert)
    }

    /// Authenticates and decrypts one datagram in place. Returns true if it is authentic and not a
    /// replay. The caller should then pass it to [`Connection::handle_opened`].
    pub(crate) fn open_sealed(&mut self, datagram: &mut [u8]) -> bool {
        let Some(protection) = self.secure.as_mut().and_then(|it| it.protection.as_mut()) else {
            return false;
        };
        match protection.open(datagram) {
            Ok(()) => return true,
            Err(Refusal::Replayed) => self.counters.packets_duplicate += 1,
            Err(Refusal::Forged) => self.counters.packets_rejected += 1,
            Err(Refusal::TooManyForged) => self.fail(local_failure("too many packets were forged")),
        }
        false
    }

    /// Handles consecutive datagrams that [`Connection::open_sealed`] has decrypted and accepted.
    /// Each datagram but the last has `stride` bytes.
    pub(crate) fn handle_opened(
        &mut self,
        now: Time,
        meta: &Meta,
        mut datagrams: &[u8],
        stride: usize,
    ) {
        if let Some(secure) = self.secure.as_mut().filter(|_| !datagrams.is_empty()) {
            if secure.handshaking.take().is_some() {
                self.timers.stop(Timer::Syn);
            }
        }
        while !datagrams.is_empty() {
            let (first, rest) = datagrams.split_at(stride.clamp(1, datagrams.len()));
            datagrams = rest;
            if let Some(packet) = &wire::decode_data(first) {
                self.process_opened(now, meta, packet, first.len());
            } else if let Ok(packet) = &wire::decode(first) {
                self.process_opened(now, meta, packet, first.len());
            }
            if rest.is_empty() {
                break;
            }
            if let Some(packets) = PacketRun::after_decrypted(first, rest) {
                self.process_packet_run(now, meta, &packets);
                datagrams = &rest[packets.bytes().len()..];
            }
        }
    }

    #[inline(always)]
    fn process_opened(&mut self, now: Time, meta: &Meta, packet: &Packet<'_>, len: usize) {
        self.check_key_acked(packet);
        self.process_packet(now, meta, packet, len);
    }

    /// Allows the next key update, if `packet` acknowledges a packet that this side encrypted with
    /// the current key.
    fn check_key_acked(&mut self, packet: &Packet<'_>) -> Option<()> {
        let protection = self.secure.as_mut()?.protection.as_mut();
        let protection = protection.filter(|it| it.awaits_ack())?;
        let (block, sent) = (packet.ack.as_ref()?, self.recovery.next_number().prev());
        let largest = block.expand(sent, self.local_first).ok()?.largest();
        (largest <= sent).then(|| protection.on_acked(largest))
    }

    /// Handles an unencrypted packet. Returns false if the packet is left for the ordinary
    /// SYN/SYNACK handshake code to process.
    pub(super) fn on_unsealed(
        &mut self,
        now: Time,
        meta: &Meta,
        packet: &Packet<'_>,
        len: usize,
    ) -> bool {
        self.advance(now);
        match (self.phase, &packet.body) {
            (Phase::Opening, _) => return self.on_handshake_packet(now, meta, packet, len),
            (
                Phase::Open,
                Body::Dgram {
                    id: Status::ID,
                    payload,
                },
            ) => {
                self.on_status(now, payload);
            }
            // A late fragment of the TLS handshake, which may still carry the server's refusal of
            // this client.
            (Phase::Open, Body::Dgram { id, payload }) if FragmentId::from_wire(*id).is_some() => {
                self.counters.packets_duplicate += 1;
                self.on_fragment(now, *id, payload);
            }
            (Phase::Open, Body::Syn(_) | Body::SynAck(_)) => self.counters.packets_duplicate += 1,
            (Phase::Open, Body::Unknown) => self.on_unknown(meta.from, packet.pn),
            (Phase::Open, _) => self.counters.packets_rejected += 1,
            _ => {}
        }
        true
    }

    /// Encrypts, in place and where required, a batch that [`Connection::fill_batch`] has
    /// filled. If encryption fails, this clears the batch, fails the connection and returns false.
    #[inline]
    pub(crate) fn seal(&mut self, batch: &mut Batch) -> bool {
        if !batch.wants_seal() || batch.datagrams_mut().all(|it| self.seal_datagram(it)) {
            return true;
        }
        batch.clear();
        self.fail(local_failure("a packet could not be encrypted"));
        false
    }

    pub(super) fn seal_datagram(&mut self, datagram: &mut [u8]) -> bool {
        let protection = self.secure.as_mut().and_then(|it| it.protection.as_mut());
        let Some(protection) = protection else {
            return false;
        };
        let sealed = protection.seal(datagram, self.recovery.next_number());
        // A key update must wait for an ACK of a packet with the current key. A side that sends
        // only ACKs gets none back, so it sends a PROBE to elicit one.
        if protection.is_update_blocked() && self.phase == Phase::Open && !self.is_in_flight() {
            self.reach.request_probe();
        }
        sealed.is_some()
    }

    /// Takes the ACK for [`Endpoint::set_sealed_ack`](crate::endpoint::Endpoint::set_sealed_ack),
    /// after a secure connection has closed into TIME_WAIT.
    pub(crate) fn take_sealed_ack(&mut self) -> Option<Box<[u8]>> {
        self.secure.as_mut()?.last_ack.take()
    }

    /// Sets the random number that the endpoint chose at startup. The TLS handshake authenticates
    /// it.
    pub(crate) fn set_incarnation(&mut self, incarnation: u64) {
        if let Some(secure) = &mut self.secure {
            secure.incarnation = incarnation;
        }
    }

    /// Fails the handshake. An alert from the peer is kept, and reported as its class of error.
    fn fail_tls(&mut self, mut error: SecureError) {
        if let (&SecureError::Alert(alert), Some(secure)) = (&error, &mut self.secure) {
            secure.peer_alert = Some(alert);
            error = SecureError::from_alert(alert);
        }
        self.fail(CloseReason::Secure(error));
    }

    pub(super) fn on_secure_failure(&mut self, reason: &CloseReason) {
        self.cancel_tls();
        if let Some(secure) = &mut self.secure {
            secure.failure = Some(reason.clone());
        }
    }

    /// Returns the bytes of a packet besides its payload, ACK block and options.
    pub(super) fn overhead(&self) -> usize {
        BASE_LEN + if self.is_secure() { TAG_BYTES } else { 0 }
    }
}

fn local_failure(what: &str) -> CloseReason {
    CloseReason::Secure(SecureError::Failed(what.into()))
}
