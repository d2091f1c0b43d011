//! The state machine that opens a connection (docs/spec/WIRE.md, "Opening a connection").
//!
//! ```text
//! connect --> SynSent --SYNACK--> Tls, if secure --> Confirming --any other packet--> Done
//! accept -----------------------> Tls, if secure -----------------------------------> Done
//! ```
//!
//! The connection opens on entering `Confirming` or `Done`, and nothing of its transport depends on
//! the peer before that. It passes each event in with a [`Context`], and carries out the
//! [`Action`]s that come back. Only the handshake sets the timers `Syn` and `Connect`.

mod cached_path;
mod context;
mod local;
mod parameters;
mod rendezvous;
mod syn;
mod tls;

use std::net::IpAddr;
use std::time::Duration;

pub(crate) use self::cached_path::{CachedPath, PathMetrics};
pub(crate) use self::context::{Action, Context, Established};
pub(crate) use self::local::{Local, announced_options};
pub(crate) use self::parameters::Parameters;
use self::rendezvous::Rendezvous;
use self::syn::SynSent;
use self::tls::{Authenticated, Tls};
pub(crate) use self::tls::{FragmentSet, HELLO_BYTES_MAX, TlsPacket};
use crate::error::{CloseReason, ResetCode, SecureError};
use crate::keys::Keys;
use crate::limits::DATAGRAM_MIN;
use crate::time::Timer;
use crate::wire::{Batch, Body, Opening, Options, Packet, Transport, VERSION};

/// After the SYNACK, another packet from the peer must arrive within this time.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);
/// On a narrow link, that packet waits behind the handshakes of other clients. So the time is at least
/// this many RTTs, up to the maximum.
const CONFIRM_RTTS: u32 = 12;
const CONFIRM_TIMEOUT_MAX: Duration = Duration::from_secs(90);

/// The handshake of one connection.
#[derive(Debug)]
pub(crate) struct Handshake {
    local: Local,
    stage: Stage,
    /// A client keeps it until the server's first encrypted packet, and either side after a failure.
    tls: Option<Box<Tls>>,
    rendezvous: Option<Rendezvous>,
    cached_path: Option<CachedPath>,
}

#[derive(Debug)]
enum Stage {
    /// No response to the SYN has arrived.
    SynSent(Box<SynSent>),
    /// The peer is not authenticated yet.
    Tls,
    /// The client is open, but has yet to hear that the server is. Each packet carries the cookie of
    /// the SYNACK, which is empty after TLS and in a simultaneous open.
    Confirming {
        cookie: Box<[u8]>,
        timeout: Duration,
    },
    /// The peer is known to have completed the handshake.
    Done,
    /// The connection has failed. Only a TLS alert may be left to send.
    Failed,
}

/// A packet that continues the handshake, and so shows that its route works.
#[derive(Debug)]
pub(crate) enum Answer<'p> {
    SynAck { peer: Parameters, cookie: &'p [u8] },
    Fragment { id: u64, bytes: &'p [u8] },
}

/// Where a packet of the handshake leaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Egress {
    RouteInUse,
    /// The TCP connection that the client is trying.
    NewestLink,
}

impl Handshake {
    /// Creates the state of a connection that has yet to [connect](Self::connect) or
    /// [accept](Self::accept).
    pub(crate) fn new(local: Local, cached_path: Option<CachedPath>) -> Self {
        Handshake {
            local,
            stage: Stage::Done,
            tls: None,
            rendezvous: (local.token != 0).then(Rendezvous::default),
            cached_path,
        }
    }

    /// Makes the first SYN due. `cached_rtt` is that of an earlier connection to the address.
    pub(crate) fn connect(&mut self, cached_rtt: Option<Duration>, cx: &mut Context<'_>) {
        self.stage = Stage::SynSent(Box::new(SynSent::new(cx.now, cached_rtt)));
        let limit = cx.now + cx.config.connect_timeout();
        cx.timers.set(Timer::Connect, limit);
    }

    /// Opens a server's connection, or starts its TLS handshake. That keeps the client's fragments
    /// until [`Handshake::sign`].
    pub(crate) fn accept(&mut self, peer: Parameters, cx: &mut Context<'_>) {
        self.on_syn_ack_proven(peer, cx);
        if let Some(tls) = &mut self.tls {
            tls.defer(&self.local, cx);
        }
    }

    /// Gives a server the ClientHello of a SYN, and the cookie for its SYNACK. Pass the SYN to
    /// [`Handshake::on_packet`] next.
    pub(crate) fn accept_hello(&mut self, hello: &[u8], cookie: Box<[u8]>, cx: &mut Context<'_>) {
        if let Some(tls) = &mut self.tls {
            tls.accept_hello(hello, cookie, &self.local, cx);
        }
    }

    /// Lets a server read the fragments that it has kept, and answer the ClientHello.
    pub(crate) fn sign(&mut self, cx: &mut Context<'_>) {
        if let Some(authenticated) = self.tls.as_mut().and_then(|it| it.resume(&self.local, cx)) {
            self.on_authenticated(authenticated, cx);
        }
    }

    // --- packets ---

    /// Returns whether an unencrypted packet belongs to the exchange of SYN and SYNACK, which is the
    /// same in secure mode as in plaintext.
    pub(crate) fn is_of_syn_exchange(&self, body: &Body<'_>) -> bool {
        match body {
            // In a simultaneous open, the peer may still lack the SYNACK.
            Body::Syn(_) => self.is_simultaneous(),
            Body::SynAck(_) | Body::Versions(_) | Body::Rst { .. } => self.tls.is_none(),
            _ => false,
        }
    }

    /// Handles an unencrypted packet of `len` bytes. The caller passes a result to
    /// [`Handshake::on_answer`], after it has moved to the packet's route.
    pub(crate) fn on_packet<'p>(
        &mut self,
        packet: &Packet<'p>,
        len: usize,
        cx: &mut Context<'_>,
    ) -> Option<Answer<'p>> {
        match packet.body {
            Body::Syn(opening) => match (&mut self.rendezvous, &mut self.tls) {
                (Some(rendezvous), _) => rendezvous.on_syn(packet, &opening, &self.local, cx),
                (None, Some(tls)) => {
                    tls.prolong(cx);
                    tls.on_fast_syn(cx.now, opening.clock, len);
                }
                (None, None) => {}
            },
            Body::SynAck(opening) => return self.check_syn_ack(packet, &opening, cx),
            Body::Versions(versions) => {
                let quotes_syn = self.is_syn_sent() && packet.pn == self.local.first.truncate();
                if quotes_syn && !versions.contains(&VERSION) {
                    cx.fail(CloseReason::Version);
                }
            }
            Body::Dgram { id, payload: bytes } => {
                self.on_numbered(cx);
                if let Stage::SynSent(syn) = &mut self.stage {
                    syn.keep_early_fragment(cx.now, packet.pn, id, bytes);
                }
                let is_accepted = self.tls.as_mut()?.accepts_fragment(cx.now, packet, id);
                return is_accepted.then_some(Answer::Fragment { id, bytes });
            }
            // The listener was closed after it sent its SYNACK.
            Body::Rst { code, .. } => {
                let quotes_syn_ack = packet.pn == self.tls.as_ref()?.peer().first.truncate();
                if code == ResetCode::REFUSED && quotes_syn_ack {
                    cx.fail(CloseReason::Refused);
                }
            }
            _ => {}
        }
        None
    }

    /// Accepts the first SYNACK that echoes one of this side's SYNs.
    fn check_syn_ack<'p>(
        &mut self,
        packet: &Packet<'p>,
        opening: &Opening,
        cx: &mut Context<'_>,
    ) -> Option<Answer<'p>> {
        let no_cookie = self.is_simultaneous().then_some(&[][..]);
        let Stage::SynSent(syn) = &mut self.stage else {
            return None;
        };
        let rtt = syn.round_trip(cx.now, opening.clock);
        if rtt.is_none() || opening.service != self.local.token {
            return None;
        }
        if packet.options.unknown_critical || usize::from(opening.max_datagram) < DATAGRAM_MIN {
            cx.fail(CloseReason::Unsupported(ResetCode::UNSUPPORTED));
            return None;
        }
        let peer = Parameters::read(packet, opening, rtt);
        let cookie = packet.options.cookie.or(no_cookie)?;
        syn.accepts(opening.clock, peer.has(Options::TCP), cx)
            .then_some(Answer::SynAck { peer, cookie })
    }

    pub(crate) fn on_answer(&mut self, answer: Answer<'_>, cx: &mut Context<'_>) {
        match answer {
            Answer::SynAck { peer, cookie } if cx.config.is_secure() => {
                self.start_tls(peer, Some(cookie), cx);
            }
            Answer::SynAck { peer, cookie } => {
                self.start_confirming(cookie.into(), &peer, cx);
                self.establish(peer, None, cx);
            }
            Answer::Fragment { id, bytes } => {
                if let Some(tls) = self.tls.as_ref().filter(|_| self.rendezvous.is_none()) {
                    tls.prolong(cx);
                }
                self.on_fragment(id, bytes, cx);
            }
        }
    }

    /// Handles any numbered packet. In a simultaneous open, one that follows the peer's SYN proves
    /// that the peer has received this side's SYNACK.
    pub(crate) fn on_numbered(&mut self, cx: &mut Context<'_>) {
        let peer = self.rendezvous.as_ref().and_then(Rendezvous::peer);
        if let Some(peer) = peer.filter(|_| self.is_syn_sent()) {
            self.on_syn_ack_proven(peer, cx);
        }
    }

    /// Handles a packet of the TLS handshake. One that is late may still carry the server's refusal.
    pub(crate) fn on_fragment(&mut self, id: u64, bytes: &[u8], cx: &mut Context<'_>) {
        let tls = self.tls.as_mut();
        if let Some(authenticated) = tls.and_then(|it| it.on_fragment(id, bytes, &self.local, cx)) {
            self.on_authenticated(authenticated, cx);
        }
    }

    /// Records an authentic encrypted packet, which shows that the server has the client's flight.
    pub(crate) fn on_sealed(&mut self, cx: &mut Context<'_>) {
        if self.tls.take().is_some() {
            cx.timers.stop(Timer::Syn);
        }
    }

    /// Records a valid packet other than a SYNACK, which makes the cookie unnecessary.
    pub(crate) fn confirm(&mut self, cx: &mut Context<'_>) {
        if self.is_confirming() {
            self.stage = Stage::Done;
            cx.timers.stop(Timer::Connect);
        }
    }

    // --- stages ---

    /// Continues after the peer has proved that it received this side's SYNACK.
    fn on_syn_ack_proven(&mut self, peer: Parameters, cx: &mut Context<'_>) {
        if cx.config.is_secure() {
            return self.start_tls(peer, None, cx);
        }
        self.finish(cx);
        self.establish(peer, None, cx);
    }

    /// Starts TLS. `cookie` is from the peer's SYNACK, if this side has received one.
    fn start_tls(&mut self, peer: Parameters, cookie: Option<&[u8]>, cx: &mut Context<'_>) {
        let hello = match std::mem::replace(&mut self.stage, Stage::Tls) {
            Stage::SynSent(syn) => syn.into_hello(),
            _ => None,
        };
        if !peer.has(Options::SECURE) {
            return cx.fail(CloseReason::Secure(SecureError::PlaintextPeer));
        }
        let is_client = match self.is_simultaneous() {
            true => self.local.cid < peer.cid,
            false => cookie.is_some(),
        };
        let tls = Tls::new(peer, cookie.unwrap_or_default().into(), cx);
        let tls = self.tls.insert(Box::new(tls));
        if is_client {
            let copies = self.cached_path.as_ref().map_or(0, CachedPath::copies);
            for (id, bytes) in tls.start_client(hello, copies, &self.local, cx) {
                self.on_fragment(id, &bytes, cx);
            }
        }
    }

    fn on_authenticated(&mut self, authenticated: Authenticated, cx: &mut Context<'_>) {
        if authenticated.is_client {
            self.start_confirming(Box::default(), &authenticated.peer, cx);
        } else {
            self.tls = None;
            self.finish(cx);
        }
        self.establish(authenticated.peer, Some(authenticated.keys), cx);
    }

    fn start_confirming(&mut self, cookie: Box<[u8]>, peer: &Parameters, cx: &mut Context<'_>) {
        let rtts = peer.rtt.unwrap_or_default() * CONFIRM_RTTS;
        let timeout = rtts.clamp(CONFIRM_TIMEOUT, CONFIRM_TIMEOUT_MAX);
        self.stage = Stage::Confirming { cookie, timeout };
        cx.timers.set(Timer::Connect, cx.now + timeout);
    }

    fn finish(&mut self, cx: &mut Context<'_>) {
        self.stage = Stage::Done;
        cx.timers.stop(Timer::Connect);
    }

    fn establish(&mut self, peer: Parameters, keys: Option<Box<Keys>>, cx: &mut Context<'_>) {
        cx.timers.stop(Timer::Syn);
        if let Some(rendezvous) = &mut self.rendezvous {
            rendezvous.on_established(peer.cid);
        }
        let cached = self.cached_path.take();
        cx.actions.push(Action::Establish(Established {
            peer,
            keys,
            cached_loss: cached.as_ref().and_then(|it| it.loss_for(peer.rtt)),
            saved_window: cached.and_then(|it| it.window_for(cx.now, &peer)),
        }));
    }

    /// Starts the timer of a client's last TLS flight, once the connection has opened.
    pub(crate) fn on_opened(&mut self, cx: &mut Context<'_>) {
        if let Some(tls) = &mut self.tls {
            tls.start_last_flight(cx);
        }
    }

    /// Ends the handshake of a connection that has failed. The peer gets a TLS alert, unless its
    /// handshake was displaced and it should retransmit.
    pub(crate) fn abort(&mut self, is_displaced: bool) {
        self.stage = Stage::Failed;
        if let Some(tls) = &mut self.tls {
            tls.abort((!is_displaced).then_some(SecureError::CANCELED_ALERT));
        }
    }

    // --- timers and transmission ---

    /// Handles the timer `Syn` or `Connect`.
    pub(crate) fn on_timeout(&mut self, timer: Timer, cx: &mut Context<'_>) {
        match (timer, &mut self.stage, &mut self.tls) {
            (Timer::Syn, Stage::SynSent(syn), _) => {
                syn.on_timeout();
                // In a simultaneous open, the peer sends to this port.
                if self.rendezvous.is_none() {
                    cx.actions.push(Action::Unanswered);
                }
            }
            (Timer::Syn, _, Some(tls)) => tls.retransmit(cx),
            (Timer::Connect, Stage::SynSent(syn), _) => {
                cx.actions.push(Action::GiveUp(syn.timeout_error(cx.now)));
            }
            (Timer::Connect, Stage::Tls, Some(tls)) => {
                cx.fail(CloseReason::Secure(tls.take_timeout_error()));
            }
            (Timer::Connect, Stage::Confirming { timeout, .. }, _) => {
                cx.fail(CloseReason::Unconfirmed { after: *timeout });
            }
            _ => {}
        }
    }

    /// Adds a packet that is due to an empty batch. It must not be encrypted.
    pub(crate) fn poll_transmit(
        &mut self,
        batch: &mut Batch,
        cx: &mut Context<'_>,
    ) -> Option<Egress> {
        let syn = match &mut self.stage {
            Stage::SynSent(syn) => syn.poll(&self.local, self.cached_path.as_ref(), batch, cx),
            _ => None,
        };
        syn.or_else(|| self.poll_syn_ack(batch, cx))
            .map(|()| Egress::RouteInUse)
            .or_else(|| self.tls.as_mut()?.poll(&self.local, batch, cx))
    }

    fn poll_syn_ack(&mut self, batch: &mut Batch, cx: &Context<'_>) -> Option<()> {
        match self.stage {
            Stage::Failed => None,
            _ => self.rendezvous.as_mut()?.poll(&self.local, batch, cx),
        }
    }

    /// Adds a SYN that tests another route to an empty batch.
    pub(crate) fn build_trial_syn(
        &mut self,
        transport: Transport,
        batch: &mut Batch,
        cx: &Context<'_>,
    ) -> Option<()> {
        match &mut self.stage {
            Stage::SynSent(syn) => syn.build_trial(transport, &self.local, batch, cx),
            _ => None,
        }
    }

    // --- routes ---

    /// Counts a TCP connect as an attempt, for the error of a timeout.
    pub(crate) fn on_link_attempt(&mut self) {
        if let Stage::SynSent(syn) = &mut self.stage {
            syn.on_link_attempt();
        }
    }

    /// Sends a client's TLS flight, if it still has one, once on the link that it is trying.
    pub(crate) fn retransmit_on_link(&mut self) {
        if let Some(tls) = &mut self.tls {
            tls.retransmit_on_link();
        }
    }

    /// Drops the cached metrics, because the handshake continues on another route.
    pub(crate) fn on_moved(&mut self) {
        self.cached_path = None;
    }

    /// Drops the cached metrics if they were measured from another local address.
    pub(crate) fn on_local_address(&mut self, local: IpAddr) {
        self.cached_path.take_if(|it| !it.is_valid_from(local));
    }

    // --- state ---

    /// Returns whether nothing is left to do. A simultaneous open answers the peer's SYNs for as
    /// long as the connection lives.
    pub(crate) fn is_spent(&self) -> bool {
        self.tls.is_none()
            && match self.stage {
                Stage::Done => !self.is_simultaneous(),
                Stage::Failed => true,
                Stage::SynSent(_) | Stage::Tls | Stage::Confirming { .. } => false,
            }
    }

    pub(crate) fn is_simultaneous(&self) -> bool {
        self.rendezvous.is_some()
    }

    pub(crate) fn is_syn_sent(&self) -> bool {
        matches!(self.stage, Stage::SynSent(_))
    }

    pub(crate) fn is_confirming(&self) -> bool {
        matches!(self.stage, Stage::Confirming { .. })
    }

    /// Returns the cookie, while the server may still need it to create the connection.
    pub(crate) fn cookie(&self) -> Option<&[u8]> {
        match &self.stage {
            Stage::Confirming { cookie, .. } if !cookie.is_empty() => Some(cookie),
            _ => None,
        }
    }

    /// Returns what the peer claims in its SYN or SYNACK, while the state of TLS is kept.
    pub(crate) fn tls_peer(&self) -> Option<&Parameters> {
        self.tls.as_deref().map(Tls::peer)
    }

    /// Returns this side's fragments, if TLS has passed its key exchange.
    pub(crate) fn signed_flight(&self) -> Option<FragmentSet> {
        self.tls.as_ref()?.signed_flight()
    }

    /// Returns whether a server has yet to [sign](Self::sign).
    pub(crate) fn is_deferred(&self) -> bool {
        self.tls.as_deref().is_some_and(Tls::is_deferred)
    }
}
