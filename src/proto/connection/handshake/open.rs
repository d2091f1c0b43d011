//! Handles SYNACK, SYN and VERSIONS packets, and establishes the connection (docs/spec/WIRE.md,
//! "Opening a connection").

use std::time::Duration;

use crate::config::TcpMode;
use crate::connection::ack::{Acks, DEFAULT_ACK_DELAY};
use crate::connection::handshake::{CONFIRM_TIMEOUT, Handshake, SynSent};
use crate::connection::mtu::Mtu;
use crate::connection::{ActiveOpen, Connection, Peer, Phase};
use crate::error::{CloseReason, ResetCode};
use crate::fec::Codes;
use crate::limits::DATAGRAM_MIN;
use crate::reach::Reach;
use crate::time::{Time, Timer};
use crate::wire::{ConnectionId, Opening, Options, Packet, PacketNumber, VERSION, Window};

/// This many consecutive probe timeouts indicate an outage rather than random loss.
const OUTAGE_PTO_COUNT: u32 = 2;
/// The cap on the peer's MAX_ACK_DELAY, so that a peer cannot stretch this side's timers.
const ACK_DELAY_MAX: Duration = Duration::from_secs(1);

/// The state of a simultaneous open, in which both sides connect and neither listens.
#[derive(Debug)]
pub(in crate::connection) struct Rendezvous {
    pub token: u64,
    pub incarnation: u64,
    /// The timestamp of the peer's SYN, while a SYNACK that echoes it has yet to be sent.
    pub syn_ack_due: Option<u32>,
    /// The parameters in the peer's SYN.
    pub params: Option<PeerParameters>,
}

impl Rendezvous {
    /// Returns the state for a simultaneous open, if `open` has a token.
    pub(in crate::connection) fn of(open: &ActiveOpen) -> Option<Box<Self>> {
        (open.service != 0).then(|| {
            Box::new(Rendezvous {
                token: open.service,
                incarnation: open.incarnation,
                syn_ack_due: None,
                params: None,
            })
        })
    }
}

/// The peer's parameters, as learned in the handshake.
#[derive(Clone, Copy, Debug)]
pub(in crate::connection) struct PeerParameters {
    pub cid: ConnectionId,
    pub first: PacketNumber,
    pub window: Window,
    pub max_datagram: u16,
    pub max_ack_delay: Option<Duration>,
    pub idle_timeout: Option<Duration>,
    pub dgram_max: Option<u16>,
    pub features: Option<u32>,
    pub incarnation: Option<u64>,
    pub rtt: Option<Duration>,
}

impl PeerParameters {
    fn new(packet: &Packet<'_>, opening: &Opening, rtt: Option<Duration>) -> Self {
        // A first packet number is below 2^30, so it needs no expansion.
        let first = PacketNumber::new(u64::from(packet.pn.get()));
        PeerParameters::of(first, opening, &packet.options, rtt)
    }

    pub(in crate::connection) fn of(
        first: PacketNumber,
        opening: &Opening,
        options: &Options<'_>,
        rtt: Option<Duration>,
    ) -> Self {
        PeerParameters {
            cid: opening.cid,
            first,
            window: opening.window,
            max_datagram: opening.max_datagram,
            max_ack_delay: options.max_ack_delay,
            idle_timeout: options.idle_timeout,
            dgram_max: options.dgram_max,
            features: options.features,
            incarnation: options.incarnation,
            rtt,
        }
    }
}

impl Connection {
    /// Returns the SYN state, if no SYNACK has arrived yet.
    pub(in crate::connection) fn syn_sent(&mut self) -> Option<&mut SynSent> {
        match &mut self.handshake {
            Handshake::SynSent(syn) => Some(syn),
            Handshake::Confirming { .. } | Handshake::Done => None,
        }
    }

    /// Handles a SYNACK. The first SYNACK that echoes one of this side's SYNs opens the connection.
    /// Duplicates from the same peer are acknowledged, and any other SYNACK is ignored.
    pub(in crate::connection) fn on_syn_ack(
        &mut self,
        now: Time,
        packet: &Packet<'_>,
        opening: &Opening,
    ) {
        let Some(syn) = self.syn_sent() else {
            if self.peer_cid() == Some(opening.cid) {
                self.acks.schedule_now();
            }
            return;
        };
        let (rtt, service) = (syn.round_trip(now, opening.clock), syn.service);
        let rendezvous = service != 0;
        if rtt.is_none() || opening.service != service {
            return;
        }
        if packet.options.unknown_critical || usize::from(opening.max_datagram) < DATAGRAM_MIN {
            self.fail(CloseReason::Unsupported(ResetCode::UNSUPPORTED));
            return;
        }
        let Some(cookie) = packet.options.cookie.or(rendezvous.then_some(&[])) else {
            return;
        };
        let params = PeerParameters::new(packet, opening, rtt);
        let (via, from) = (self.arrival, self.remote);
        self.with_reach(now, |reach, cx| reach.on_handshake_packet(via, from, cx));
        if self.is_secure() {
            return self.start_tls(now, params, Some(cookie.into()));
        }
        self.start_confirming(now, cookie.into());
        self.establish(now, params);
    }

    /// Starts waiting for the peer to confirm the handshake, which it does with any packet that
    /// follows its SYNACK.
    pub(in crate::connection) fn start_confirming(&mut self, now: Time, cookie: Box<[u8]>) {
        self.handshake = Handshake::Confirming { cookie };
        self.timers.set(Timer::Connect, now + CONFIRM_TIMEOUT);
    }

    /// Opens the connection, or starts TLS, after the peer has proved that it received the SYNACK.
    pub(in crate::connection) fn complete_handshake(&mut self, now: Time, params: PeerParameters) {
        self.handshake = Handshake::Done;
        if self.is_secure() {
            return self.start_tls(now, params, None);
        }
        self.timers.stop(Timer::Connect);
        self.establish(now, params);
    }

    /// Handles a SYN, which gets a response only in a simultaneous open. The response is sent even
    /// if the connection is already established, because this side's SYNACK may have been lost.
    pub(in crate::connection) fn on_syn(&mut self, packet: &Packet<'_>, opening: &Opening) {
        let small = usize::from(opening.max_datagram) < DATAGRAM_MIN;
        let is_other_connection = self.peer.is_some_and(|peer| peer.cid != opening.cid);
        let Some(rendezvous) = &mut self.rendezvous else {
            return;
        };
        if rendezvous.token != opening.service || packet.options.unknown_critical || small {
            return;
        }
        if is_other_connection {
            // The peer is connecting with a new connection ID, so it may have restarted. If so, it
            // responds to a PROBE with UNKNOWN. That closes this connection, and frees the
            // simultaneous open's token for a new one (RFC 9293 s3.5.1).
            if self.phase == Phase::Open {
                self.reach.request_probe_for_peer();
            }
            return;
        }
        rendezvous.syn_ack_due = Some(opening.clock);
        rendezvous.params = Some(PeerParameters::new(packet, opening, None));
    }

    /// Completes a simultaneous open when a numbered packet follows the peer's SYN. Such a packet
    /// proves that the peer has received this side's SYNACK.
    pub(in crate::connection) fn open_by_numbered(&mut self, now: Time) {
        let params = self
            .rendezvous
            .as_ref()
            .and_then(|rendezvous| rendezvous.params);
        if let (Handshake::SynSent(_), Some(params)) = (&self.handshake, params) {
            self.complete_handshake(now, params);
        }
    }

    /// Handles a VERSIONS packet, which lists the protocol versions that the peer supports. The
    /// connect fails if the packet quotes this side's SYN and does not list this side's version.
    pub(in crate::connection) fn on_versions(&mut self, packet: &Packet<'_>, versions: &[u8]) {
        let about_our_syn = packet.pn == self.local_first.truncate();
        if self.syn_sent().is_some() && about_our_syn && !versions.contains(&VERSION) {
            self.fail(CloseReason::Version);
        }
    }

    /// Applies the peer's parameters, and opens the connection.
    pub(in crate::connection) fn establish(&mut self, now: Time, params: PeerParameters) {
        self.phase = Phase::Open;
        self.peer = Some(Peer {
            cid: params.cid,
            incarnation: params.incarnation,
            has_tcp: params.features.unwrap_or(0) & Options::TCP != 0,
        });
        self.acks = Acks::new(params.first, self.config.max_ack_delay());
        self.pending.wake(self.sender.open(params.window));
        self.mtu = Mtu::new(
            self.remote,
            params.max_datagram,
            self.config.udp_payload_max(),
        );
        self.datagrams.peer_max = params.dgram_max.unwrap_or(0);
        self.timers.stop(Timer::Syn);
        if let Some(rtt) = params.rtt {
            self.recovery.on_handshake_rtt(rtt);
        }
        self.apply_cached_path(params.rtt);
        self.recovery.set_max_ack_delay(
            params
                .max_ack_delay
                .unwrap_or(DEFAULT_ACK_DELAY)
                .min(ACK_DELAY_MAX),
        );
        if params.features.unwrap_or(0) & Options::STEADY != 0 {
            self.acks.allow_steady();
            self.recovery.allow_steady_acks();
        }
        if params.features.unwrap_or(0) & Options::ECN_FEEDBACK != 0 {
            self.counts_marks = true;
            self.recovery.start_ecn();
        }
        if self.reach.routing.is_over_tcp() {
            self.apply_transport();
        }
        let has = |feature| self.config.fec() && params.features.unwrap_or(0) & feature != 0;
        if has(Options::REPAIR) && has(Options::SLIDING) {
            self.fec.codes = Some(Codes::Sliding);
            self.recovery.allow_late_repair_acks();
        } else if has(Options::REPAIR) {
            self.fec.codes = Some(Codes::Block);
        }
        let peer_idle_timeout = params.idle_timeout.filter(|timeout| !timeout.is_zero());
        let idle_timeout = shorter(self.config.idle_timeout(), peer_idle_timeout);
        self.with_reach(now, |reach, cx| reach.on_established(idle_timeout, cx));
        self.pending.rare().opened = Some(params.cid);
    }

    /// Records a valid packet other than a SYNACK. It confirms the handshake, so the cookie is no
    /// longer needed.
    #[inline(always)]
    pub(in crate::connection) fn confirm_handshake(&mut self) {
        if matches!(self.handshake, Handshake::Confirming { .. }) {
            self.handshake = Handshake::Done;
            self.timers.stop(Timer::Connect);
        }
    }

    /// Records a valid packet that is neither a SYNACK nor a trial.
    #[inline(always)]
    pub(in crate::connection) fn on_peer_packet(&mut self, now: Time) {
        self.confirm_handshake();
        if self.recovery.pto_count() >= OUTAGE_PTO_COUNT && self.is_in_flight() {
            self.with_reach(now, Reach::on_heard_in_backoff);
        }
        self.reach.on_heard(now, &mut self.timers);
    }

    /// Returns the options for this side's SYN or SYNACK.
    pub(in crate::connection) fn opening_options(&self, incarnation: u64) -> Options<'static> {
        let delay = self.config.max_ack_delay();
        Options {
            max_ack_delay: (delay != DEFAULT_ACK_DELAY).then_some(delay),
            idle_timeout: self.config.idle_timeout(),
            dgram_max: Some(self.config.datagram_max()).filter(|max| *max > 0),
            features: Some(Options::features(
                self.is_secure(),
                self.config.fec(),
                self.config.tcp() != TcpMode::Off,
            )),
            incarnation: Some(incarnation),
            ..Options::default()
        }
    }

    /// Returns the fixed fields for this side's SYN or SYNACK.
    pub(in crate::connection) fn opening(&self, clock: u32, service: u64) -> Opening {
        Opening {
            cid: self.local_cid,
            max_datagram: self.config.udp_payload_max(),
            window: Window::saturating(self.receiver.window()),
            clock,
            service,
        }
    }
}

/// Returns the shorter of two timeouts, where `None` means no timeout.
fn shorter(a: Option<Duration>, b: Option<Duration>) -> Option<Duration> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}
