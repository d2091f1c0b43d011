//! Describes the connection to its [`Handshake`], and carries out that one's decisions.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use super::ack::Acks;
use super::mtu::Mtu;
use super::{Connection, Ingress, Phase};
use crate::error::ResetCode;
use crate::handshake::{Action, Answer, Context, Established, FragmentSet, Handshake};
use crate::limits::DEFAULT_ACK_DELAY;
use crate::time::Time;
use crate::wire::{Body, Options, Packet, Window};

/// The cap on the peer's MAX_ACK_DELAY, so that a peer cannot stretch this side's timers.
const ACK_DELAY_MAX: Duration = Duration::from_secs(1);

impl Connection {
    /// Passes an event to the handshake if there still is one, and carries out its actions.
    #[inline(always)]
    pub(super) fn with_handshake<R>(
        &mut self,
        now: Time,
        event: impl FnOnce(&mut Handshake, &mut Context<'_>) -> R,
    ) -> Option<R> {
        self.handshake.as_ref()?;
        self.run_handshake(now, event)
    }

    #[inline(never)]
    fn run_handshake<R>(
        &mut self,
        now: Time,
        event: impl FnOnce(&mut Handshake, &mut Context<'_>) -> R,
    ) -> Option<R> {
        self.advance(now);
        let mut cx = Context {
            now,
            config: &self.config,
            remote: self.ids.remote(),
            window: Window::saturating(self.buffers.receiver.window()),
            is_open: self.phase == Phase::Open,
            is_over_tcp: self.reach.routing.is_over_tcp(),
            may_fall_back: self.reach.may_fall_back(),
            timers: &mut self.timers,
            random: &mut self.random,
            actions: Vec::new(),
        };
        let result = event(self.handshake.as_mut()?, &mut cx);
        self.handshake.take_if(|it| it.is_spent());
        for action in cx.actions {
            self.apply_handshake_action(now, action);
        }
        Some(result)
    }

    fn apply_handshake_action(&mut self, now: Time, action: Action) {
        match action {
            Action::Establish(established) => {
                self.establish(now, established);
                self.with_handshake(now, Handshake::on_opened);
            }
            Action::Fail(reason, alert) => self.fail_with_alert(reason, alert),
            Action::GiveUp(reason) => self.fail(self.reach.explain(reason)),
            Action::ReportRefusal => self.pending.rare().stalled = Some(now),
            Action::Retransmit(packets) => self.probes_due = packets,
            Action::Probe => self.reach.request_probe(),
            Action::CheckPeer => self.reach.request_probe_for_peer(),
            Action::Unanswered => {
                self.with_reach(now, |reach, cx| reach.routing.on_unanswered(&cx.is));
            }
        }
    }

    /// Returns whether there is a handshake, and it passes the test.
    #[inline]
    pub(super) fn handshake_is(&self, test: impl FnOnce(&Handshake) -> bool) -> bool {
        self.handshake.as_ref().is_some_and(|it| test(it))
    }

    /// Returns whether the state of a TLS handshake is still kept.
    pub(super) fn has_tls_handshake(&self) -> bool {
        self.handshake_is(|it| it.tls_peer().is_some())
    }

    /// Handles a packet that only the handshake can use.
    #[inline(never)]
    pub(super) fn on_handshake_packet(
        &mut self,
        now: Time,
        ingress: Ingress<'_>,
        packet: &Packet<'_>,
        len: usize,
    ) {
        if matches!(packet.body, Body::SynAck(it) if self.peer_cid() == Some(it.cid)) {
            // The peer repeats its SYNACK, so it may lack this side's response.
            return self.acks.schedule_now();
        }
        if !self.reach.routing.may_open_on(ingress.via) {
            return;
        }
        let answer = self.with_handshake(now, |it, cx| it.on_packet(packet, len, cx));
        let Some(answer) = answer.flatten() else {
            return;
        };
        let from = match answer {
            Answer::SynAck { .. } => self.ids.remote(),
            Answer::Fragment { .. } => ingress.meta.from,
        };
        self.with_reach(now, |reach, cx| {
            reach.on_handshake_packet(ingress.via, from, cx)
        });
        self.with_handshake(now, |it, cx| it.on_answer(answer, cx));
    }

    /// Gives a new server the ClientHello of a SYN, and the cookie for its SYNACK.
    pub(crate) fn accept_hello(&mut self, now: Time, hello: &[u8], cookie: Box<[u8]>) {
        self.with_handshake(now, |it, cx| it.accept_hello(hello, cookie, cx));
    }

    /// Lets a server read the fragments that it has kept, and answer the ClientHello.
    pub(crate) fn resume_tls(&mut self, now: Time) {
        self.with_handshake(now, Handshake::sign);
    }

    /// Returns this side's fragments, if a TLS handshake is in progress and has passed its key
    /// exchange.
    pub(crate) fn signed_flight(&self) -> Option<FragmentSet> {
        self.handshake.as_ref()?.signed_flight()
    }

    /// Returns whether a server has evicted this handshake before it signed.
    pub(crate) fn is_tls_displaced(&self) -> bool {
        self.ending.reset_code() == Some(ResetCode::RESOURCES)
            && self.handshake_is(Handshake::is_deferred)
    }

    /// Applies the peer's parameters, and opens the connection.
    fn establish(&mut self, now: Time, established: Established) {
        let params = established.peer;
        self.phase = Phase::Open;
        self.keys = established.keys.map(AssertUnwindSafe);
        self.ids.on_established(&params);
        self.acks = Acks::new(params.first, self.config.max_ack_delay());
        self.pending.wake(self.buffers.sender.open(params.window));
        self.mtu = Mtu::new(
            self.ids.remote(),
            params.max_datagram,
            self.config.udp_payload_max(),
        );
        self.buffers
            .datagrams
            .set_peer_max(params.dgram_max.unwrap_or(0));
        if let Some(rtt) = params.rtt {
            self.recovery.on_handshake_rtt(rtt);
        }
        if let Some(loss) = established.cached_loss {
            self.recovery.seed_loss_rate(loss);
        }
        if let Some(saved) = established.saved_window {
            self.recovery.resume_window(now, saved);
        }
        self.recovery.set_max_ack_delay(
            params
                .max_ack_delay
                .unwrap_or(DEFAULT_ACK_DELAY)
                .min(ACK_DELAY_MAX),
        );
        if params.has(Options::STEADY) {
            self.acks.allow_steady();
            self.recovery.allow_steady_acks();
        }
        if self.ids.counts_marks() {
            self.recovery.start_ecn();
        }
        if self.reach.routing.is_over_tcp() {
            self.apply_transport();
        }
        if self.config.fec() && params.has(Options::REPAIR) {
            self.buffers.fec.enable();
            self.recovery.allow_late_repair_acks();
        }
        let peer_idle_timeout = params.idle_timeout.filter(|timeout| !timeout.is_zero());
        let idle_timeout = shorter(self.config.idle_timeout(), peer_idle_timeout);
        self.with_reach(now, |reach, cx| reach.on_established(idle_timeout, cx));
        self.pending.rare().opened = Some(params.cid);
    }
}

/// Returns the shorter of two timeouts, where `None` means no timeout.
fn shorter(a: Option<Duration>, b: Option<Duration>) -> Option<Duration> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}
