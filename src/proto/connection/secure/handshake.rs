//! The TLS handshake between the SYNACK and the first packet of the transport.
//!
//! The connection stays in `Phase::Opening` until the peer is authenticated and has confirmed the
//! parameters of its SYN or SYNACK. Only then does any state of the transport depend on the peer.

use std::time::Duration;

use super::Secure;
use super::exchange::{Completed, Exchange, Failure};
use super::fast::{Unvalidated, is_from};
use super::fragment::{ENCRYPTED, FragmentId, Status};
use super::protection::{Protection, span_log2};
use crate::backoff::Backoff;
use crate::connection::ack::DEFAULT_ACK_DELAY;
use crate::connection::handshake::open::PeerParameters;
use crate::connection::handshake::{CONFIRM_TIMEOUT, Handshake};
use crate::connection::{Connection, Phase};
use crate::crypto::Side;
use crate::error::{CloseReason, ResetCode, SecureError};
use crate::limits::{DATAGRAM_FLOOR, TLS_HANDSHAKE_LIFE};
use crate::time::{Time, Timer};
use crate::wire::{Batch, Body, Kind, Meta, Options, Packet, PacketBuilder, Transmit, VERSION};

/// The first retransmission timeout is three RTTs, but at least this long. The minimum leaves time
/// for computing signatures and for a delayed ACK.
const RETRANSMIT_MIN: Duration = Duration::from_millis(50);
/// The first timeout without an RTT sample (RFC 6298 s2.1).
const RETRANSMIT_INITIAL: Duration = Duration::from_secs(1);
/// The cap on the first timeout. In a burst, the RTT sample includes seconds of waiting for a CPU,
/// and a client that a busy server has ignored needs several attempts before it gives up.
const FIRST_RETRANSMIT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Handshaking {
    /// The TLS exchange. A server creates it only when the first fragment arrives. The exchange
    /// needs the endpoint's random startup number (incarnation), which is not set until after
    /// `accept`.
    pub(super) exchange: Option<Exchange>,
    /// The parameters of the peer's cleartext SYN or SYNACK, which are not yet authenticated.
    pub(super) params: PeerParameters,
    cookie: Box<[u8]>,
    /// Set at the server of a fast handshake, until the client sends a fragment.
    pub(super) unvalidated: Option<Unvalidated>,
    began: Time,
    backoff: Backoff,
    /// The number of extra copies of each of the client's flights, on a path known to lose packets.
    copies: u16,
    /// The copies of the current flight that are still to be sent.
    copies_due: u16,
    has_sent: bool,
    /// The client sends the current flight on the link that it is trying.
    is_for_link: bool,
    /// Why this server refused the client. The connection stays until its timeout, to repeat the
    /// alert.
    refusal: Option<SecureError>,
}

impl Handshaking {
    pub(super) fn set_exchange(&mut self, mut exchange: Exchange) {
        if self.params.features.unwrap_or(0) & Options::FRAGMENT_STATUS != 0 {
            exchange.flight.enable_status();
        }
        self.exchange = Some(exchange);
    }

    /// Returns whether the fragment in `packet` belongs to this handshake. At a server, it also
    /// validates the client's address, because only the SYNACK has revealed the connection ID.
    fn accepts_fragment(&mut self, now: Time, packet: &Packet<'_>) -> bool {
        let number = packet.pn;
        if let Some(unvalidated) = self.unvalidated.take() {
            let is_first = number == self.params.first.truncate();
            let rtt = unvalidated.round_trip(now, packet.options.cookie);
            self.params.rtt = rtt.filter(|_| is_first);
        }
        self.cookie.is_empty() || is_from(self.params.first, number)
    }
}

impl Secure {
    /// Returns whether a TLS handshake is in progress with a peer that has announced TCP.
    pub(in crate::connection) fn peer_has_tcp(&self) -> bool {
        let handshaking = self.handshaking.as_ref();
        handshaking.is_some_and(|it| it.params.features.unwrap_or(0) & Options::TCP != 0)
    }

    /// Sends a client's flight, if it still has one, once on the link that it is trying.
    pub(in crate::connection) fn retransmit_on_link(&mut self) {
        let Some(handshaking) = &mut self.handshaking else {
            return;
        };
        if let Some(exchange) = &mut handshaking.exchange {
            exchange.flight.send_all();
            (handshaking.copies_due, handshaking.has_sent) = (0, true);
            handshaking.is_for_link = true;
        }
    }
}

impl Connection {
    /// Starts the TLS handshake, now that the peer's cleartext parameters are known.
    ///
    /// A client passes the cookie of the SYNACK.
    pub(in crate::connection) fn start_tls(
        &mut self,
        now: Time,
        params: PeerParameters,
        cookie: Option<Box<[u8]>>,
    ) {
        let is_client = match self.rendezvous {
            Some(_) => self.local_cid < params.cid,
            None => cookie.is_some(),
        };
        self.handshake = Handshake::Done;
        if params.features.unwrap_or(0) & Options::SECURE == 0 {
            return self.fail(CloseReason::Secure(SecureError::PlaintextPeer));
        }
        self.timers.stop(Timer::Syn);
        let limit = now + TLS_HANDSHAKE_LIFE;
        let connect = self.timers.iter().find(|it| it.why == Timer::Connect);
        self.timers
            .set(Timer::Connect, connect.map_or(limit, |it| it.at.min(limit)));
        let copies = if is_client {
            self.handshake_copies()
        } else {
            0
        };
        if let Some(secure) = &mut self.secure {
            secure.handshaking = Some(Box::new(Handshaking {
                exchange: None,
                params,
                cookie: cookie.unwrap_or_default(),
                unvalidated: None,
                began: now,
                backoff: Backoff::default(),
                copies,
                copies_due: copies,
                has_sent: false,
                is_for_link: false,
                refusal: None,
            }));
        }
        if is_client {
            self.arm_retransmission(now);
            if self.resume_exchange(now, params.first).is_none() {
                self.start_exchange(Side::Client);
            }
        }
    }

    pub(super) fn handshaking(&mut self) -> Option<&mut Handshaking> {
        self.secure.as_mut()?.handshaking.as_deref_mut()
    }

    fn exchange(&mut self) -> Option<&mut Exchange> {
        self.handshaking()?.exchange.as_mut()
    }

    fn start_exchange(&mut self, side: Side) -> Option<()> {
        match self.new_exchange(side)? {
            Ok(exchange) => self.handshaking()?.set_exchange(exchange),
            Err(error) => self.fail(CloseReason::Secure(error)),
        }
        Some(())
    }

    pub(super) fn new_exchange(&self, side: Side) -> Option<Result<Exchange, SecureError>> {
        let provider = self.config.security.as_ref()?;
        let options = self.opening_options(self.secure.as_ref()?.incarnation);
        let own = PeerParameters::of(self.local_first, &self.opening(0, 0), &options, None);
        let mut parameters = self.encode_params(&own);
        parameters.push(span_log2(provider.key_life_log2()));
        let session = provider.start(side, parameters);
        Some(session.and_then(|it| Exchange::new(side, it)))
    }

    /// Encodes the parameters of one side's cleartext SYN or SYNACK in a canonical form, so that
    /// TLS can authenticate them.
    fn encode_params(&self, params: &PeerParameters) -> Vec<u8> {
        let wide = |number: u128| u64::try_from(number).unwrap_or(u64::MAX);
        let fields = [
            VERSION.into(),
            self.rendezvous.as_ref().map_or(0, |it| it.token),
            params.cid.get(),
            params.first.get(),
            params.window.get().into(),
            params.max_datagram.into(),
            wide(
                params
                    .max_ack_delay
                    .unwrap_or(DEFAULT_ACK_DELAY)
                    .as_micros(),
            ),
            wide(params.idle_timeout.unwrap_or_default().as_millis()),
            params.dgram_max.unwrap_or(0).into(),
            params.features.unwrap_or(0).into(),
            params.incarnation.unwrap_or(0),
        ];
        fields.into_iter().flat_map(u64::to_be_bytes).collect()
    }

    /// Handles an unencrypted packet before the peer is authenticated. Returns false if the packet
    /// is left for the ordinary SYN/SYNACK handshake code to process.
    pub(super) fn on_handshake_packet(
        &mut self,
        now: Time,
        meta: &Meta,
        packet: &Packet<'_>,
        len: usize,
    ) -> bool {
        let first = self.handshaking().map(|it| it.params.first.truncate());
        match packet.body {
            Body::Dgram { id, payload } => {
                self.open_by_numbered(now);
                match self.handshaking() {
                    None => self.keep_early_fragment(packet.pn, id, payload),
                    Some(handshaking) => {
                        if handshaking.accepts_fragment(now, packet) {
                            let via = self.arrival;
                            self.with_reach(now, |reach, cx| {
                                reach.on_handshake_packet(via, meta.from, cx)
                            });
                            self.prolong_tls(now);
                            self.on_fragment(now, id, payload);
                        }
                    }
                }
            }
            // The listener was closed after it sent its SYNACK.
            Body::Rst {
                code: ResetCode::REFUSED,
                ..
            } if first == Some(packet.pn) => {
                self.fail(CloseReason::Refused);
            }
            Body::Syn(opening) if self.rendezvous.is_none() => {
                self.on_fast_syn(now, opening.clock, len);
            }
            // In a simultaneous open, the peer may still lack the SYNACK.
            Body::Syn(_) => return false,
            Body::SynAck(_) | Body::Versions(_) | Body::Rst { .. } => return first.is_some(),
            _ => {}
        }
        true
    }

    /// Restarts a listener's timeout. Its client may finish at the end of its own time, and then
    /// needs more to deliver the last flight.
    fn prolong_tls(&mut self, now: Time) -> Option<()> {
        let is_rendezvous = self.rendezvous.is_some();
        let began = self
            .handshaking()
            .filter(|it| it.cookie.is_empty() && !is_rendezvous)?
            .began;
        self.timers.set(
            Timer::Connect,
            now.min(began + CONFIRM_TIMEOUT) + TLS_HANDSHAKE_LIFE,
        );
        Some(())
    }

    pub(super) fn on_fragment(&mut self, now: Time, id: u64, bytes: &[u8]) -> Option<()> {
        if self.handshaking()?.exchange.is_none() {
            self.start_exchange(Side::Server);
        }
        if id == Status::ID {
            return self.on_status(now, bytes);
        }
        let id = FragmentId::from_wire(id)?;
        let completed = self.exchange()?.on_fragment(id, bytes).transpose()?;
        self.end_tls(now, completed)
    }

    /// Makes a new server keep its client's fragments for [`Connection::resume_tls`], until it has
    /// signed.
    pub(crate) fn defer_tls(&mut self) -> Option<()> {
        self.start_exchange(Side::Server);
        self.exchange().map(Exchange::defer)
    }

    pub(crate) fn resume_tls(&mut self, now: Time) -> Option<()> {
        self.advance(now);
        if let Some(completed) = self.exchange()?.resume().transpose() {
            self.end_tls(now, completed);
        }
        self.answer_queued_syn(now)
    }

    /// Opens the connection, refuses the client, or fails.
    fn end_tls(&mut self, now: Time, completed: Result<Completed, Failure>) -> Option<()> {
        if let Err((error, alert)) = completed.and_then(|it| self.complete_tls(now, it)) {
            let exchange = self.exchange()?;
            exchange.fail(alert);
            if exchange.side() == Side::Server && alert.is_some() && self.rendezvous.is_none() {
                // Anyone can forge the source of a SYN, and tools ban the addresses in this log.
                let is_validated = self.handshaking()?.unvalidated.is_none();
                let peer = is_validated.then_some(tracing::field::display(self.remote));
                tracing::info!(target: "aqueduct::secure", peer, %error, "refused a secure connection");
                self.handshaking()?.refusal = Some(error);
                // A forged SYN keeps its place, which limits the work that such SYNs can cause.
                if is_validated {
                    self.pending.rare().stalled = Some(now);
                }
            } else {
                self.fail_tls(error);
            }
        }
        Some(())
    }

    pub(super) fn on_status(&mut self, now: Time, bytes: &[u8]) -> Option<()> {
        let exchange = self.exchange()?;
        if exchange
            .flight
            .on_status(Status::decode(bytes)?, exchange.held())
        {
            if exchange.flight.is_rest_due() && self.phase == Phase::Open {
                self.wants.probes = 1;
            }
            self.handshaking()?.backoff = Backoff::default();
            self.arm_retransmission(now);
        }
        Some(())
    }

    fn complete_tls(&mut self, now: Time, completed: Completed) -> Result<(), Failure> {
        let altered = || (SecureError::Tampered, Some(SecureError::TAMPERED_ALERT));
        let params = self.handshaking().ok_or_else(altered)?.params;
        // Later protocol versions may append further parameters.
        let rest = completed
            .peer_parameters
            .strip_prefix(&self.encode_params(&params)[..]);
        let remote_span = *rest.and_then(<[u8]>::first).ok_or_else(altered)?;
        let local_life = self
            .config
            .security
            .as_ref()
            .map_or(0, |it| it.key_life_log2());
        let protection = Protection::new(completed.keys, [local_life, remote_span]);
        let protection = protection.map_err(|it| (it, Some(SecureError::INTERNAL_ALERT)))?;
        let exchange = self.exchange().ok_or_else(altered)?;
        exchange.finish();
        let is_client = exchange.side() == Side::Client;
        if let Some(secure) = &mut self.secure {
            (secure.protection, secure.info) = (Some(protection), Some(completed.info));
            secure.handshaking.take_if(|_| !is_client);
        }
        if is_client {
            self.start_confirming(now, Box::default());
        } else {
            self.timers.stop(Timer::Connect);
        }
        self.establish(now, params);
        if let Some(handshaking) = self.handshaking() {
            handshaking.is_for_link = false;
            (handshaking.backoff, handshaking.copies_due) =
                (Backoff::default(), handshaking.copies);
            self.arm_retransmission(now);
        }
        Ok(())
    }

    fn arm_retransmission(&mut self, now: Time) {
        let [jitter, ..] = self.random.next().to_be_bytes();
        if let Some(handshaking) = self.handshaking() {
            let first = handshaking
                .params
                .rtt
                .map_or(RETRANSMIT_INITIAL, |rtt| rtt * 3)
                .clamp(RETRANSMIT_MIN, FIRST_RETRANSMIT_MAX);
            handshaking.backoff.set_jitter(jitter);
            let wait = handshaking.backoff.wait(first);
            self.timers.set(Timer::Syn, now + wait);
        }
    }

    /// Handles a client's timer. Until the server has confirmed the handshake, this also stands in
    /// for the probe timeout, because the server can read data only after the whole flight.
    pub(in crate::connection) fn retransmit_tls(&mut self, now: Time) -> Option<()> {
        let flight = &mut self.exchange()?.flight;
        flight.on_timeout();
        match (flight.is_rest_due(), self.phase) {
            (true, Phase::Open) => self.wants.probes = 2,
            // A server that has the flight answers only sealed packets.
            (false, Phase::Open) => self.reach.request_probe(),
            _ => {}
        }
        let handshaking = self.handshaking()?;
        (handshaking.copies_due, handshaking.has_sent) = (handshaking.copies, true);
        handshaking.backoff.on_timeout();
        handshaking.is_for_link = false;
        self.arm_retransmission(now);
        self.with_reach(now, |reach, cx| reach.routing.on_unanswered(&cx.is));
        Some(())
    }

    /// Returns the error to report when the connect timer expires, if a TLS handshake is in
    /// progress.
    pub(in crate::connection) fn tls_timeout(&mut self) -> Option<CloseReason> {
        let is_opening = self.phase == Phase::Opening;
        let refusal = self.handshaking().filter(|_| is_opening)?.refusal.take();
        Some(CloseReason::Secure(
            refusal.unwrap_or(SecureError::TimedOut),
        ))
    }

    /// Tells the peer that this side has aborted the handshake. A displaced client is not told, so
    /// that it retransmits.
    pub(super) fn cancel_tls(&mut self) {
        let alert = (!self.is_tls_displaced()).then_some(SecureError::CANCELED_ALERT);
        if let Some(exchange) = self.exchange() {
            exchange.fail(alert);
        }
    }

    pub(in crate::connection) fn poll_tls(&mut self, batch: &mut Batch) -> Option<Transmit> {
        self.build_fragment(batch)
            .or_else(|| self.build_fast_syn_ack(batch))?;
        if self.handshaking()?.is_for_link {
            self.departure = self.reach.routing.newest_link();
        }
        Some(self.reach.routing.route().transmit(None))
    }

    fn build_fragment(&mut self, batch: &mut Batch) -> Option<()> {
        let Handshaking {
            exchange,
            params,
            cookie,
            unvalidated,
            copies_due,
            has_sent,
            ..
        } = self.secure.as_mut()?.handshaking.as_deref_mut()?;
        let exchange = exchange.as_mut()?;
        if *copies_due > 0 && exchange.flight.copy_burst() {
            *copies_due -= 1;
        }
        let (len, held) = (exchange.flight.next_len()?, exchange.held());
        let is_finished = self.phase == Phase::Open;
        if unvalidated.as_mut().is_some_and(|it| !it.spend(len)) {
            return None;
        }
        // A server that has sent its flight needs the cookie only once more, for its RTT sample.
        let needs_cookie = |id| !is_finished || id == FragmentId([ENCRYPTED, 0]).to_wire();
        let (id, bytes) = exchange.flight.take_next(held)?;
        // Only the first packet and its immediate copies use `local_first`. The server takes an RTT
        // sample only from that number, so a retransmission cannot distort the sample.
        let number = self.local_first.plus((*has_sent).into());
        *has_sent |= *copies_due == 0;
        let room = batch.room(DATAGRAM_FLOOR)?;
        let mut packet = PacketBuilder::new(room, Kind::Dgram, Some(params.cid), number);
        packet.offset(id);
        let cookie = Some(&cookie[..]).filter(|it| {
            needs_cookie(id) && !it.is_empty() && it.len() + bytes.len() <= COOKIE_ROOM
        });
        packet.options(&Options {
            cookie,
            ..Options::default()
        });
        packet.payload(&bytes);
        let len = packet.finish();
        batch.push(len);
        Some(())
    }
}

/// The space for a cookie and a fragment, after the base header and the option's own header.
const COOKIE_ROOM: usize = DATAGRAM_FLOOR - 32 - 4;
