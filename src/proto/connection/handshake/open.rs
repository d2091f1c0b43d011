//! How a connection opens: what SYNACK, SYN and VERSIONS do to it (docs/WIRE.md, "Opening a connection").

use std::time::Duration;

use crate::connection::ack::Acks;
use crate::connection::handshake::{Handshake, PROVING_MAX, SynSent};
use crate::connection::mtu::Mtu;
use crate::connection::{ActiveOpen, Connection, Peer, Phase};
use crate::error::{CloseReason, ResetCode};
use crate::limits::DATAGRAM_MIN;
use crate::stream::SendCredit;
use crate::time::{Time, Timer};
use crate::wire::{ConnectionId, Opening, Options, Packet, PacketNumber, VERSION, Window};

/// Probe timeouts in a row that are no chance.
const TIMEOUTS_OF_AN_OUTAGE: u32 = 2;
/// MAX_ACK_DELAY where a SYN or SYNACK has none.
pub(in crate::connection) const USUAL_ACK_DELAY: Duration = Duration::from_millis(8);

/// No peer may delay our timers for longer than this, whatever it says.
const ACK_DELAY_MAX: Duration = Duration::from_secs(1);

/// A simultaneous open: both sides call, none listens.
#[derive(Debug)]
pub(in crate::connection) struct Rendezvous {
    pub token: u64,
    pub incarnation: u64,
    /// The clock of a SYN of the peer that our SYNACK must echo.
    pub answer_due: Option<u32>,
    /// What the peer's SYN said.
    pub terms: Option<PeerTerms>,
}

impl Rendezvous {
    /// The rendezvous of an opening that has a token.
    pub(in crate::connection) fn of(open: &ActiveOpen) -> Option<Box<Self>> {
        (open.service != 0).then(|| {
            Box::new(Rendezvous {
                token: open.service,
                incarnation: open.incarnation,
                answer_due: None,
                terms: None,
            })
        })
    }
}

/// What a side has learnt of the other once the handshake is done.
#[derive(Clone, Copy, Debug)]
pub(in crate::connection) struct PeerTerms {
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

impl PeerTerms {
    fn new(packet: &Packet<'_>, opening: &Opening, rtt: Option<Duration>) -> Self {
        // A first number is below 2^30, its high half zero.
        let first = PacketNumber::new(u64::from(packet.pn.get()));
        PeerTerms::of(first, opening, &packet.options, rtt)
    }

    pub(in crate::connection) fn of(
        first: PacketNumber,
        opening: &Opening,
        options: &Options<'_>,
        rtt: Option<Duration>,
    ) -> Self {
        PeerTerms {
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
    /// The SYN being sent, while nothing was heard.
    pub(in crate::connection) fn syn_sent(&mut self) -> Option<&mut SynSent> {
        match &mut self.handshake {
            Handshake::SynSent(syn) => Some(syn),
            Handshake::Proving { .. } | Handshake::Done => None,
        }
    }

    /// A SYNACK: the first that echoes a SYN of ours opens the connection; later ones of the same peer
    /// are answered by an acknowledgement, any other by nothing.
    pub(in crate::connection) fn on_syn_ack(
        &mut self,
        now: Time,
        packet: &Packet<'_>,
        opening: &Opening,
    ) {
        let Some(syn) = self.syn_sent() else {
            if self.peer_cid() == Some(opening.cid) {
                self.acks.owe_now();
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
        let terms = PeerTerms::new(packet, opening, rtt);
        if self.is_secure() {
            return self.start_tls(now, terms, Some(cookie.into()));
        }
        self.start_proving(now, cookie.into());
        self.establish(now, terms);
    }

    /// Waits for the peer's first packet.
    pub(in crate::connection) fn start_proving(&mut self, now: Time, cookie: Box<[u8]>) {
        self.handshake = Handshake::Proving { cookie };
        self.timers.set(Timer::Connect, now + PROVING_MAX);
    }

    /// The peer has sent a packet that only it could address to this connection.
    pub(in crate::connection) fn on_terms(&mut self, now: Time, terms: PeerTerms) {
        self.handshake = Handshake::Done;
        if self.is_secure() {
            return self.start_tls(now, terms, None);
        }
        self.timers.stop(Timer::Connect);
        self.establish(now, terms);
    }

    /// A SYN: only a rendezvous answers one, while it opens and ever after, for its SYNACK may be lost.
    pub(in crate::connection) fn on_syn(&mut self, packet: &Packet<'_>, opening: &Opening) {
        let small = usize::from(opening.max_datagram) < DATAGRAM_MIN;
        let strange = self.peer.is_some_and(|peer| peer.cid != opening.cid);
        let Some(rendezvous) = &mut self.rendezvous else {
            return;
        };
        if rendezvous.token != opening.service || packet.options.unknown_critical || small {
            return;
        }
        if strange {
            // The peer calls again: if it has restarted, a PROBE draws UNKNOWN, and the token is free (RFC 9293 s3.5.1).
            let asks = self.phase == Phase::Open && !self.wants.liveness && self.path.draw();
            self.wants.liveness |= asks;
            return;
        }
        rendezvous.answer_due = Some(opening.clock);
        rendezvous.terms = Some(PeerTerms::new(packet, opening, None));
    }

    /// A numbered packet opens a rendezvous whose peer is known from its SYN: it has our SYNACK.
    pub(in crate::connection) fn open_by_numbered(&mut self, now: Time) {
        let terms = self
            .rendezvous
            .as_ref()
            .and_then(|rendezvous| rendezvous.terms);
        if let (Handshake::SynSent(_), Some(terms)) = (&self.handshake, terms) {
            self.on_terms(now, terms);
        }
    }

    /// VERSIONS: the peer speaks none of ours. Believed only for the SYN that was sent.
    pub(in crate::connection) fn on_versions(&mut self, packet: &Packet<'_>, versions: &[u8]) {
        let about_our_syn = packet.pn == self.local_first.truncate();
        if self.syn_sent().is_some() && about_our_syn && !versions.contains(&VERSION) {
            self.fail(CloseReason::Version);
        }
    }

    /// The peer is known: packets may flow.
    pub(in crate::connection) fn establish(&mut self, now: Time, terms: PeerTerms) {
        self.phase = Phase::Open;
        self.peer = Some(Peer {
            cid: terms.cid,
            incarnation: terms.incarnation,
        });
        self.acks = Acks::new(terms.first, self.config.max_ack_delay());
        self.send_credit = SendCredit::new(terms.window);
        self.mtu = Mtu::new(
            self.remote,
            terms.max_datagram,
            self.config.udp_payload_max(),
        );
        self.datagrams.peer_max = terms.dgram_max.unwrap_or(0);
        self.timers.stop(Timer::Syn);
        if let Some(rtt) = terms.rtt {
            self.recovery.on_handshake_rtt(rtt);
        }
        self.recovery.set_max_ack_delay(
            terms
                .max_ack_delay
                .unwrap_or(USUAL_ACK_DELAY)
                .min(ACK_DELAY_MAX),
        );
        if terms.features.unwrap_or(0) & Options::ECN_FEEDBACK != 0 {
            self.counts_marks = true;
            self.recovery.start_ecn();
        }
        self.fec.is_negotiated =
            self.config.fec() && terms.features.unwrap_or(0) & Options::REPAIR != 0;
        self.idle.on_heard(now);
        self.idle.used_at = now;
        let peer_idle_timeout = terms.idle_timeout.filter(|timeout| !timeout.is_zero());
        self.idle.idle_timeout = shorter(self.config.idle_timeout(), peer_idle_timeout);
        self.draw_idle_probe_delay();
        self.arm_silence(now);
        self.pending.opened = Some(terms.cid);
        self.pending.writable = true;
        // The third packet: data, if some waits by the time it leaves, else this probe.
        self.wants.liveness = matches!(self.handshake, Handshake::Proving { .. });
    }

    /// Anything but a SYNACK came from the peer: it knows us, the cookie has done its work.
    pub(in crate::connection) fn on_peer_heard(&mut self, now: Time) {
        if matches!(self.handshake, Handshake::Proving { .. }) {
            self.handshake = Handshake::Done;
            self.timers.stop(Timer::Connect);
        }
        self.ask_after_silence();
        self.idle.on_heard(now);
        self.idle_probe.on_heard();
        self.unreachables = 0;
        self.soft_error = None;
        self.timers.stop(Timer::Liveness);
    }

    /// The peer is heard for the first time since probe timeouts began to expire: the path is back, and what is in flight
    /// need not wait for the next one, which may be a minute away. A peer that was heard all the time does not hear us, and
    /// more questions would not change that.
    fn ask_after_silence(&mut self) {
        let is_back = self.recovery.pto_count() >= TIMEOUTS_OF_AN_OUTAGE
            && self.idle.heard_at < self.wants.unanswered_from;
        if is_back && self.is_in_flight() {
            self.wants.probes = self.wants.probes.max(1);
        }
    }

    /// The options of our SYN or SYNACK.
    pub(in crate::connection) fn opening_options(&self, incarnation: u64) -> Options<'static> {
        let delay = self.config.max_ack_delay();
        Options {
            max_ack_delay: (delay != USUAL_ACK_DELAY).then_some(delay),
            idle_timeout: self.config.idle_timeout(),
            dgram_max: Some(self.config.datagram_max()).filter(|max| *max > 0),
            features: Some(Options::features(self.is_secure(), self.config.fec())),
            incarnation: Some(incarnation),
            ..Options::default()
        }
    }

    /// The fixed part of our SYN or SYNACK.
    pub(in crate::connection) fn opening(&self, clock: u32, service: u64) -> Opening {
        Opening {
            cid: self.local_cid,
            max_datagram: self.config.udp_payload_max(),
            window: Window::saturating(self.recv_credit.window()),
            clock,
            service,
        }
    }
}

/// The shorter of two optional times; an absent one is endless.
fn shorter(a: Option<Duration>, b: Option<Duration>) -> Option<Duration> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}
