//! Describes the connection to [`Reach`], and carries out its decisions.

use super::{Connection, Phase};
use crate::error::ResetCode;
use crate::handshake::Handshake;
use crate::reach::{Action, Context, Inbound, Reach, Situation, Stage};
use crate::time::Time;
use crate::wire::Options;

impl Connection {
    /// Passes an event to `reach`, and carries out the actions that it asks for.
    #[inline(never)]
    pub(super) fn with_reach<R>(
        &mut self,
        now: Time,
        event: impl FnOnce(&mut Reach, &mut Context<'_>) -> R,
    ) -> R {
        self.advance(now);
        let mut cx = Context {
            is: self.situation(),
            timers: &mut self.timers,
            random: &mut self.random,
            actions: Vec::new(),
        };
        let result = event(&mut self.reach, &mut cx);
        for action in cx.actions {
            self.apply(now, action);
        }
        result
    }

    #[inline(never)]
    pub(super) fn situation(&self) -> Situation {
        let has_unacked = self.buffers.sender.has_unacked();
        let (peer_answered_at, peer_missed_at) = self.recovery.peer_sightings();
        Situation {
            now: self.latest,
            stage: match self.phase {
                Phase::Opening if self.handshake_is(Handshake::is_syn_sent) => Stage::SynSent,
                Phase::Opening => Stage::Tls,
                Phase::Open if self.is_confirmed() => Stage::Confirmed,
                Phase::Open => Stage::Confirming,
                Phase::Closed => Stage::Closed,
            },
            is_secure: self.is_secure(),
            is_loopback: self.reach.routing.is_loopback(),
            peer_has_tcp: self.ids.peer_has_tcp().unwrap_or_else(|| {
                self.handshake_is(|it| it.tls_peer().is_some_and(|it| it.has(Options::TCP)))
            }),
            is_peer_in_pool: self.ids.is_peer_in_pool(),
            peer_idle_probe: self.ids.peer_idle_probe(),
            peer_answered_at,
            peer_missed_at,
            pto: self.recovery.pto(),
            srtt: self.recovery.rtt().srtt(),
            min_rtt: self.recovery.rtt().min_rtt(),
            packets_in_flight: self.recovery.packets_in_flight(),
            next_number: self.recovery.next_number(),
            has_data: self.has_data_outstanding(),
            is_all_acked: self.is_all_acked(),
            awaits_stream_ack: has_unacked && !self.buffers.sender.is_peer_short(),
            is_released: self.ending.is_released(),
            inbound: self.inbound(),
            data_pause_max: self.acks.pause_max(),
            idle_probe: self.config.idle_probe(),
            unreachable_timeout: self.config.unreachable_timeout(),
            is_timeout_chosen: self.config.unreachable_timeout.is_some(),
        }
    }

    /// Describes the incoming stream.
    #[inline]
    pub(super) fn inbound(&self) -> Inbound {
        Inbound {
            rcv_nxt: self.buffers.receiver.rcv_nxt(),
            highest: self.buffers.receiver.highest(),
            is_complete: self.buffers.receiver.is_complete(),
            is_blocked: self.buffers.receiver.blocks_peer(),
        }
    }

    /// Returns whether stream data, a FIN or a datagram has yet to be acknowledged.
    #[inline]
    pub(super) fn has_data_outstanding(&self) -> bool {
        !self.is_all_acked()
            || self.buffers.datagrams.is_waiting()
            || self.reach.progress().has_unacked_datagram
    }

    /// Restarts the wait for the peer's next data.
    #[inline(always)]
    pub(super) fn expect_data(&mut self, now: Time) {
        let (inbound, recovery) = (self.inbound(), &self.recovery);
        let rtt = || recovery.rtt().srtt().unwrap_or_else(|| recovery.pto());
        self.reach.expect_data(now, inbound, rtt, &mut self.timers);
    }

    #[cold]
    pub(super) fn apply(&mut self, now: Time, action: Action) {
        if matches!(action, Action::Rebound | Action::Moved(_)) {
            self.stats.on_failover();
            self.recovery.share_move(now);
        }
        match action {
            Action::Rebound => {
                self.mtu.on_rebound();
                self.with_recovery(|recovery, outcome| recovery.on_rebound(now, outcome));
            }
            Action::Moved(rtt) => {
                // The latest ACKs went to the old address.
                self.acks.schedule_now();
                self.with_recovery(|recovery, outcome| recovery.abandon_flight(now, outcome));
                self.reset_path_state();
                if let Some(rtt) = rtt {
                    self.recovery.on_handshake_rtt(rtt);
                }
            }
            Action::HandshakeMoved => {
                if let Some(handshake) = &mut self.handshake {
                    handshake.on_moved();
                }
                self.apply_transport();
            }
            Action::RepeatHandshake => {
                if let Some(handshake) = &mut self.handshake {
                    handshake.retransmit_on_link();
                }
            }
            Action::Retransmit => self.probes_due = self.probes_due.max(1),
            Action::ForgetFlight => {
                self.mtu.on_rebound();
                self.with_recovery(|recovery, outcome| recovery.forget_probes(now, outcome));
            }
            Action::RestartCongestion => self.recovery.restart_after_outage(self.mtu.size()),
            Action::ShareMiss => self.recovery.share_miss(now),
            Action::Fail(reason) => self.fail(self.reach.explain(reason)),
            Action::TimeOut(reason) => {
                if self.phase == Phase::Open {
                    self.ending.queue_reset(ResetCode::TIMED_OUT);
                }
                self.fail(reason);
            }
        }
    }

    /// Resets the RTT estimate, the congestion window and the path MTU for a new path.
    pub(super) fn reset_path_state(&mut self) {
        self.mtu.on_new_path();
        self.recovery.on_new_path(self.mtu.size());
        self.apply_transport();
    }

    /// Adapts the packet size and ECN to the transport of a new path.
    pub(super) fn apply_transport(&mut self) {
        if self.phase != Phase::Open
            || !self
                .reach
                .routing
                .on_new_path(self.latest, self.ids.remote())
        {
            return;
        }
        if self.reach.routing.is_over_tcp() {
            self.mtu.use_tcp_size();
            self.recovery.set_mtu(self.mtu.size());
            self.recovery.stop_ecn();
        } else if self.ids.counts_marks() {
            self.recovery.start_ecn();
        }
    }
}
