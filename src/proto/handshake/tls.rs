//! The TLS handshake between the SYNACK and the first packet of the transport.
//!
//! It succeeds only if the peer is authenticated, and has confirmed the parameters of its SYN or
//! SYNACK.

mod exchange;
mod fast;
mod flight;
mod fragment;

use std::time::Duration;

use self::exchange::{Completed, Exchange, Failure};
pub(crate) use self::fast::HELLO_BYTES_MAX;
pub(super) use self::fast::Hello;
use self::fast::{Unvalidated, is_from};
use self::fragment::{ENCRYPTED, FRAGMENT_BYTES, FragmentId, Status};
pub(crate) use self::fragment::{FragmentSet, TlsPacket};
use super::{Action, CONFIRM_TIMEOUT_MAX, Context, Egress, Local, Parameters};
use crate::backoff::Backoff;
use crate::crypto::Side;
use crate::error::{CloseReason, SecureError, TlsAlert};
use crate::keys::{Keys, span_log2};
use crate::limits::{DATAGRAM_FLOOR, TLS_HANDSHAKE_LIFE};
use crate::time::{Time, Timer};
use crate::wire::{Batch, Kind, Options, Packet, PacketBuilder};

/// The first retransmission timeout is three RTTs, but at least this long. The minimum leaves time
/// for computing signatures and for a delayed ACK.
const RETRANSMIT_MIN: Duration = Duration::from_millis(50);
/// The first timeout without an RTT sample (RFC 6298 s2.1).
const RETRANSMIT_INITIAL: Duration = Duration::from_secs(1);
/// The cap on the first timeout. In a burst, the RTT sample includes seconds of waiting for a CPU,
/// and a client that a busy server has ignored needs several attempts before it gives up.
///
/// A timeout that this cap has shortened is no sign of loss, because a narrow link gives such an RTT
/// too. It therefore asks the peer what is missing, and repeats nothing.
const FIRST_RETRANSMIT_MAX: Duration = Duration::from_secs(2);
/// The space for a cookie and a fragment, after the base header and the option's own header.
const COOKIE_ROOM: usize = DATAGRAM_FLOOR - 32 - 4;

#[derive(Debug)]
pub(super) struct Tls {
    /// In a simultaneous open, the server creates it when the first fragment arrives.
    exchange: Option<Exchange>,
    /// The parameters of the peer's cleartext SYN or SYNACK, which are not yet authenticated.
    peer: Parameters,
    /// The cookie of the SYNACK. It is empty at a server.
    cookie: Box<[u8]>,
    /// Set at the server of a fast handshake, until the client sends a fragment.
    unvalidated: Option<Unvalidated>,
    began: Time,
    backoff: Backoff,
    /// The number of extra copies of each of the client's flights, on a path known to lose packets.
    copies: u16,
    /// The copies of the current flight that are still to be sent.
    copies_due: u16,
    has_sent: bool,
    /// Where the current flight leaves.
    egress: Egress,
    /// Why this server refused the client. The connection stays until its timeout, to repeat the
    /// alert.
    refusal: Option<SecureError>,
}

/// The result of a TLS handshake that has succeeded.
#[derive(Debug)]
pub(super) struct Authenticated {
    pub peer: Parameters,
    pub keys: Box<Keys>,
    pub is_client: bool,
}

impl Tls {
    /// Starts the time limit of the handshake, now that the peer's parameters are known.
    pub(super) fn new(peer: Parameters, cookie: Box<[u8]>, cx: &mut Context<'_>) -> Self {
        cx.timers.stop(Timer::Syn);
        let limit = cx.now + TLS_HANDSHAKE_LIFE;
        let connect = cx.timers.iter().find(|it| it.why == Timer::Connect);
        let limit = connect.map_or(limit, |it| it.at.min(limit));
        cx.timers.set(Timer::Connect, limit);
        Tls {
            exchange: None,
            peer,
            cookie,
            unvalidated: None,
            began: cx.now,
            backoff: Backoff::default(),
            copies: 0,
            copies_due: 0,
            has_sent: false,
            egress: Egress::RouteInUse,
            refusal: None,
        }
    }

    pub(super) fn peer(&self) -> &Parameters {
        &self.peer
    }

    pub(super) fn signed_flight(&self) -> Option<FragmentSet> {
        let exchange = self.exchange.as_ref().filter(|it| it.has_keys())?;
        Some(FragmentSet::of(exchange.flight.fragments().map(|it| it.0)))
    }

    pub(super) fn is_deferred(&self) -> bool {
        self.exchange.as_ref().is_some_and(Exchange::is_deferred)
    }

    // --- the start ---

    /// Starts a client, or continues the exchange that its SYN began. Returns the fragments that
    /// have arrived already, for [`Tls::on_fragment`].
    pub(super) fn start_client(
        &mut self,
        hello: Option<Box<Hello>>,
        copies: u16,
        local: &Local,
        cx: &mut Context<'_>,
    ) -> Vec<(u64, Box<[u8]>)> {
        (self.copies, self.copies_due) = (copies, copies);
        self.arm_retransmission(cx);
        let Some((exchange, fragments)) = hello.map(|it| it.resume(cx.now, &self.peer)) else {
            self.start_exchange(Side::Client, local, cx);
            return Vec::new();
        };
        self.set_exchange(exchange);
        fragments
    }

    /// Starts a server that keeps its client's fragments for [`Tls::resume`], until it has signed.
    pub(super) fn defer(&mut self, local: &Local, cx: &mut Context<'_>) {
        self.start_exchange(Side::Server, local, cx);
        if let Some(exchange) = &mut self.exchange {
            exchange.defer();
        }
    }

    /// Keeps the ClientHello that a SYN has brought to a deferred server.
    pub(super) fn accept_hello(
        &mut self,
        hello: &[u8],
        cookie: Box<[u8]>,
        local: &Local,
        cx: &mut Context<'_>,
    ) {
        self.unvalidated = Some(Unvalidated::new(cx.now, cookie));
        for (index, bytes) in (0..).zip(hello.chunks(FRAGMENT_BYTES)) {
            self.on_fragment(FragmentId::clear(index).to_wire(), bytes, local, cx);
        }
    }

    fn start_exchange(&mut self, side: Side, local: &Local, cx: &mut Context<'_>) {
        match new_exchange(side, local, cx) {
            Some(Ok(exchange)) => self.set_exchange(exchange),
            Some(Err(error)) => cx.fail(CloseReason::Secure(error)),
            None => {}
        }
    }

    fn set_exchange(&mut self, mut exchange: Exchange) {
        if self
            .peer
            .rtt
            .is_some_and(|rtt| rtt * 3 > FIRST_RETRANSMIT_MAX)
        {
            exchange.flight.repeat_only_lost();
        }
        self.exchange = Some(exchange);
    }

    // --- packets ---

    /// Handles the SYN of a fast handshake, or a copy or retransmission of it.
    pub(super) fn on_fast_syn(&mut self, now: Time, clock: u32, len: usize) {
        if let (Some(unvalidated), Some(exchange)) = (&mut self.unvalidated, &mut self.exchange) {
            unvalidated.on_syn(now, clock, len, &mut exchange.flight);
        }
    }

    /// Returns whether the fragment in `packet` belongs to this handshake. At a server, it also
    /// validates the client's address, because only the SYNACK has revealed the connection ID.
    pub(super) fn accepts_fragment(&mut self, now: Time, packet: &Packet<'_>, id: u64) -> bool {
        let number = packet.pn;
        if let Some(unvalidated) = self.unvalidated.take() {
            let is_first = number == self.peer.first.truncate();
            let has_flight = id == FragmentId([ENCRYPTED, 0]).to_wire();
            let rtt = unvalidated.round_trip(now, packet.options.cookie, has_flight);
            self.peer.rtt = rtt.filter(|_| is_first);
        }
        self.cookie.is_empty() || is_from(self.peer.first, number)
    }

    /// Restarts a listener's timeout. Its client may finish at the end of its own time, and then
    /// needs more to deliver the last flight.
    pub(super) fn prolong(&self, cx: &mut Context<'_>) {
        if self.cookie.is_empty() {
            let from = cx.now.min(self.began + CONFIRM_TIMEOUT_MAX);
            cx.timers.set(Timer::Connect, from + TLS_HANDSHAKE_LIFE);
        }
    }

    /// Handles a fragment or a status.
    pub(super) fn on_fragment(
        &mut self,
        id: u64,
        bytes: &[u8],
        local: &Local,
        cx: &mut Context<'_>,
    ) -> Option<Authenticated> {
        if self.exchange.is_none() {
            self.start_exchange(Side::Server, local, cx);
        }
        if id == Status::ID {
            self.on_status(Status::decode(bytes)?, cx);
            return None;
        }
        let id = FragmentId::from_wire(id)?;
        let completed = self.exchange.as_mut()?.on_fragment(id, bytes);
        self.conclude(completed.transpose()?, local, cx)
    }

    fn on_status(&mut self, status: Status, cx: &mut Context<'_>) {
        let Some(exchange) = &mut self.exchange else {
            return;
        };
        if exchange.flight.on_status(status, exchange.held()) {
            if exchange.flight.is_rest_due() && cx.is_open {
                cx.actions.push(Action::Retransmit(1));
            }
            self.backoff = Backoff::default();
            self.arm_retransmission(cx);
        }
    }

    /// Lets a deferred server read the fragments that it has kept.
    pub(super) fn resume(&mut self, local: &Local, cx: &mut Context<'_>) -> Option<Authenticated> {
        let completed = self.exchange.as_mut()?.resume().transpose();
        let authenticated = completed.and_then(|it| self.conclude(it, local, cx));
        if let (Some(unvalidated), Some(exchange)) = (&mut self.unvalidated, &mut self.exchange) {
            unvalidated.on_signed(cx.now, &mut exchange.flight);
        }
        authenticated
    }

    // --- the end ---

    /// Accepts the peer, refuses a listener's client, or fails.
    fn conclude(
        &mut self,
        completed: Result<Completed, Failure>,
        local: &Local,
        cx: &mut Context<'_>,
    ) -> Option<Authenticated> {
        let keys = completed.and_then(|it| self.verify(it, local, cx));
        let exchange = self.exchange.as_mut()?;
        let is_client = exchange.side() == Side::Client;
        let (error, alert) = match keys {
            Ok(keys) => {
                exchange.finish();
                let (peer, keys) = (self.peer, Box::new(keys));
                return Some(Authenticated {
                    peer,
                    keys,
                    is_client,
                });
            }
            Err(failure) => failure,
        };
        exchange.fail(alert);
        match error {
            _ if !is_client && alert.is_some() && local.token == 0 => self.refuse(error, cx),
            SecureError::Alert(number) => {
                let reason = CloseReason::Secure(SecureError::from_alert(number));
                cx.actions
                    .push(Action::Fail(reason, Some(TlsAlert(number))));
            }
            _ => cx.fail(CloseReason::Secure(error)),
        }
        None
    }

    /// Checks that the peer has authenticated the parameters of its SYN or SYNACK.
    fn verify(&self, done: Completed, local: &Local, cx: &Context<'_>) -> Result<Keys, Failure> {
        // Later protocol versions may append further parameters.
        let expected = self.peer.encode(local.token);
        let rest = done.peer_parameters.strip_prefix(&expected[..]);
        let altered = (SecureError::Tampered, Some(SecureError::TAMPERED_ALERT));
        let remote_span = *rest.and_then(<[u8]>::first).ok_or(altered)?;
        let provider = cx.config.security.as_ref();
        let local_life = provider.map_or(0, |it| it.key_life_log2());
        Keys::new(done.keys, [local_life, remote_span], done.info)
            .map_err(|it| (it, Some(SecureError::INTERNAL_ALERT)))
    }

    fn refuse(&mut self, error: SecureError, cx: &mut Context<'_>) {
        // Anyone can forge the source of a SYN, and tools ban the addresses in this log.
        let is_validated = self.unvalidated.is_none();
        let peer = is_validated.then_some(tracing::field::display(cx.remote));
        self.refusal = Some(error.clone());
        crate::log!(INFO, target: "aqueduct::secure", peer, %error, "refused a secure connection");
        // A forged SYN keeps its place, which limits the work that such SYNs can cause.
        if is_validated {
            cx.actions.push(Action::ReportRefusal);
        }
    }

    pub(super) fn take_timeout_error(&mut self) -> SecureError {
        self.refusal.take().unwrap_or(SecureError::TimedOut)
    }

    /// Replaces this side's flight with the alert, if there is one.
    pub(super) fn abort(&mut self, alert: Option<u8>) {
        if let Some(exchange) = &mut self.exchange {
            exchange.fail(alert);
        }
    }

    // --- transmission ---

    /// Gives a client's last flight its copies and its timer.
    pub(super) fn start_last_flight(&mut self, cx: &mut Context<'_>) {
        self.egress = Egress::RouteInUse;
        (self.backoff, self.copies_due) = (Backoff::default(), self.copies);
        self.arm_retransmission(cx);
    }

    fn arm_retransmission(&mut self, cx: &mut Context<'_>) {
        let [jitter, ..] = cx.random.next().to_be_bytes();
        let first = self.peer.rtt.map_or(RETRANSMIT_INITIAL, |rtt| rtt * 3);
        // Even small packets fill a narrow link if each client sends many in one round trip.
        let longest = FIRST_RETRANSMIT_MAX.max(self.peer.rtt.unwrap_or_default());
        let first = first.clamp(RETRANSMIT_MIN, longest);
        self.backoff.set_jitter(jitter);
        cx.timers.set(Timer::Syn, cx.now + self.backoff.wait(first));
    }

    /// Handles a client's timer. Until the server has confirmed the handshake, this also stands in
    /// for the probe timeout, because the server can read data only after the whole flight.
    pub(super) fn retransmit(&mut self, cx: &mut Context<'_>) {
        let Some(Exchange { flight, .. }) = &mut self.exchange else {
            return;
        };
        flight.on_timeout();
        if cx.is_open {
            cx.actions.push(match flight.is_rest_due() {
                true => Action::Retransmit(2),
                // A server that has the flight answers only sealed packets.
                false => Action::Probe,
            });
        }
        (self.copies_due, self.has_sent) = (self.copies, true);
        self.egress = Egress::RouteInUse;
        self.backoff.on_timeout();
        self.arm_retransmission(cx);
        cx.actions.push(Action::Unanswered);
    }

    pub(super) fn retransmit_on_link(&mut self) {
        if let Some(exchange) = &mut self.exchange {
            exchange.flight.send_all();
            (self.copies_due, self.has_sent) = (0, true);
            self.egress = Egress::NewestLink;
        }
    }

    /// Builds the next fragment or status, or the SYNACK of a fast handshake.
    pub(super) fn poll(
        &mut self,
        local: &Local,
        batch: &mut Batch,
        cx: &Context<'_>,
    ) -> Option<Egress> {
        if self.build_fragment(local, batch, cx).is_none() {
            let (clock, cookie) = self.unvalidated.as_mut()?.take_syn_ack()?;
            local.build_syn_ack((self.peer.cid, clock), Some(cookie), batch, cx)?;
        }
        Some(self.egress)
    }

    fn build_fragment(&mut self, local: &Local, batch: &mut Batch, cx: &Context<'_>) -> Option<()> {
        let exchange = self.exchange.as_mut()?;
        if self.copies_due > 0 && exchange.flight.copy_burst() {
            self.copies_due -= 1;
        }
        let (len, held) = (exchange.flight.next_len()?, exchange.held());
        if self.unvalidated.as_mut().is_some_and(|it| !it.spend(len)) {
            return None;
        }
        let (id, bytes) = exchange.flight.take_next(held)?;
        // Only the first packet and its immediate copies use the first number. The server takes an
        // RTT sample only from that number, so a retransmission cannot distort the sample.
        let number = local.first.plus(self.has_sent.into());
        self.has_sent |= self.copies_due == 0;
        let room = batch.room(DATAGRAM_FLOOR)?;
        let mut packet = PacketBuilder::new(room, Kind::Dgram, Some(self.peer.cid), number);
        packet.offset(id);
        // A server that has sent its flight needs the cookie only once more, for its RTT sample.
        let needs_cookie = !cx.is_open || id == FragmentId([ENCRYPTED, 0]).to_wire();
        let cookie = Some(&self.cookie[..])
            .filter(|it| needs_cookie && !it.is_empty() && it.len() + bytes.len() <= COOKIE_ROOM);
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

/// Starts a TLS session that authenticates this side's parameters. Returns `None` in plaintext.
fn new_exchange(
    side: Side,
    local: &Local,
    cx: &Context<'_>,
) -> Option<Result<Exchange, SecureError>> {
    let provider = cx.config.security.as_ref()?;
    let mut parameters = local.parameters(cx).encode(local.token);
    parameters.push(span_log2(provider.key_life_log2()));
    let session = provider.start(side, parameters);
    Some(session.and_then(|it| Exchange::new(side, it)))
}
