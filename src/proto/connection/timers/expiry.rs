//! Sets the connection's timers, and handles their expiry.

use std::time::Duration;

use crate::connection::handshake::Handshake;
use crate::connection::idle::TimerAction;
use crate::connection::{Connection, Phase};
use crate::error::{CloseReason, ResetCode};
use crate::limits::BACKOFF_MAX;
use crate::recovery::Outcome;
use crate::time::{Time, Timer};

/// The idle time after which buffers are freed. It is long compared with any usual RTT.
const HOUSEKEEPING_DELAY: Duration = Duration::from_secs(1);
/// The minimum wait before a window probe to a peer that is short of buffer space. Such a peer
/// serves many senders round-robin, and their probes would add to its load.
const OVERLOADED_PROBE_MIN: Duration = Duration::from_millis(200);

impl Connection {
    /// Handles the timers that have expired. Call it at the deadline from
    /// [`Connection::poll_timeout`].
    pub fn handle_timeout(&mut self, now: Time) {
        self.advance(now);
        self.trace_timer(now, self.recovery.deadline());
        self.fire_recovery(now);
        if self.acks.deadline().is_some_and(|at| at <= now) {
            self.acks.schedule_now();
        }
        while let Some(due) = self.timers.next().filter(|deadline| deadline.at <= now) {
            self.timers.stop(due.why);
            self.trace_timer(now, Some(due));
            self.fire(now, due.why);
        }
        self.fire_idle_probe(now);
        self.failover.on_timeout(now);
        self.fire_tcp(now);
        self.close_if_finished(now);
        self.trace_changes(now);
    }

    /// Returns whether a timer has expired that a packet from the peer could have cancelled. If so,
    /// the driver should read its socket before it calls [`Connection::handle_timeout`].
    pub fn is_overdue(&self, now: Time) -> bool {
        let has_come = |at: Time, why: Timer| at <= now && why.awaits_peer();
        // Nothing can arrive before a connect has opened its link.
        let tcp = self.tcp_deadline().filter(|_| self.phase == Phase::Open);
        let computed = [self.recovery.deadline(), self.failover.deadline(), tcp];
        self.phase != Phase::Closed
            && (computed.into_iter().flatten().chain(self.timers.iter()))
                .any(|due| has_come(due.at, due.why))
    }

    fn fire(&mut self, now: Time, timer: Timer) {
        match timer {
            Timer::Syn => self.fire_syn(now),
            Timer::Connect => self.fire_connect(now),
            Timer::ZeroWindow => self.fire_zero_window(),
            Timer::KeepAlive => self.fire_keepalive(now),
            Timer::Idle => self.apply_timer_action(Timer::Idle, self.idle.on_idle_timer(now)),
            Timer::User => self.fire_user(now),
            Timer::Path => {
                let action = self.path.on_timer(now, self.recovery.pto());
                self.apply_path_action(now, action);
            }
            Timer::Liveness => self.fire_liveness(now),
            Timer::Linger => self.end_linger(),
            Timer::FinWait2 => self.end_fin_wait_2(),
            Timer::Silence => self.fire_silence(now),
            Timer::Rest => self.fire_housekeeping(now),
            // These timers only wake the driver, which then polls for packets to send.
            Timer::Pacing | Timer::Loss | Timer::Probe | Timer::AckDelay => {}
        }
    }

    fn fire_recovery(&mut self, now: Time) {
        if self
            .recovery
            .deadline()
            .is_none_or(|deadline| deadline.at > now)
        {
            return;
        }
        self.wants.liveness |= self.recovery.is_small_probe_next();
        self.recovery.on_timeout(now, &mut self.outcome);
        let probes = self.outcome.probes;
        self.apply_recovery_outcome();
        if probes > 0 {
            self.on_probe_timeout();
            self.suspect_outage(now);
            if self.recovery.pto_count() == 1 {
                self.wants.unanswered_from = now;
            }
            match self.has_data_outstanding() {
                true => self.on_data_unanswered(now),
                false => self.on_probes_unanswered(now),
            }
        }
    }

    fn fire_syn(&mut self, now: Time) {
        self.retransmit_tls(now);
        if let Some(syn) = self.syn_sent() {
            syn.due = true;
        }
    }

    fn fire_connect(&mut self, now: Time) {
        if let Some(reason) = self.tls_timeout() {
            return self.fail(reason);
        }
        let (attempts, after) = match &self.handshake {
            Handshake::SynSent(syn) => (syn.attempts, now - syn.started),
            Handshake::Confirming { .. } => {
                return self.fail(CloseReason::TimedOut {
                    after: crate::connection::handshake::CONFIRM_TIMEOUT,
                });
            }
            Handshake::Done => return,
        };
        self.fail(CloseReason::ConnectTimedOut { attempts, after });
    }

    /// Handles the zero-window timer: sends a small segment if the window allows one, or else a
    /// PROBE.
    fn fire_zero_window(&mut self) {
        self.window_probes = self.window_probes.saturating_add(1);
        if self.send_credit.limit() > self.send.snd_nxt() {
            self.wants.small_segment = true;
        } else {
            self.wants.liveness = true;
        }
    }

    fn fire_keepalive(&mut self, now: Time) {
        // Only unacknowledged stream data suspends keep-alive. MTU probes and datagrams in flight
        // do not, because they are not retransmitted, and must not delay the detection of a dead
        // peer.
        let action = self.idle.on_keepalive_timer(now, !self.is_all_acked());
        self.apply_timer_action(Timer::KeepAlive, action);
    }

    fn fire_user(&mut self, now: Time) {
        let action = self.idle.on_user_timer(now, self.waiting_since());
        match (action, self.soft_error) {
            (TimerAction::Fail(_), Some(error)) => {
                self.fail_on_timeout(CloseReason::Unreachable(error))
            }
            (action, _) => self.apply_timer_action(Timer::User, action),
        }
    }

    /// Returns the time from which the user timeout counts, if it applies. While the application
    /// holds the stream, it may wait indefinitely for a closed window. A dropped stream times out
    /// unless its data keeps being acknowledged.
    fn waiting_since(&self) -> Option<Time> {
        if self.released {
            return (!self.is_all_acked()).then_some(self.idle.advanced_at);
        }
        let is_waiting = self.is_in_flight() && self.has_data_outstanding();
        is_waiting.then(|| self.unacknowledged_since())
    }

    /// Returns whether the user timeout currently applies, so that its timer must run.
    pub(in crate::connection) fn is_awaiting_delivery(&self) -> bool {
        self.waiting_since().is_some()
    }

    /// Handles the housekeeping timer. It checks for a stall, wakes a writer that lacked memory,
    /// and frees the buffers of an idle connection.
    fn fire_housekeeping(&mut self, now: Time) {
        self.check_stall(now);
        if std::mem::take(&mut self.lacks_memory) {
            self.pending.writable = true;
        }
        let due = self.idle.last_received_at + HOUSEKEEPING_DELAY;
        if now < due {
            self.timers.set(Timer::Rest, due);
            return;
        }
        self.shrink();
        self.reset_windows();
        if self.stall.is_watched() {
            self.timers.set(Timer::Rest, now + HOUSEKEEPING_DELAY);
        }
    }

    /// Frees unused buffer capacity.
    pub(in crate::connection) fn shrink(&mut self) {
        self.send.shrink();
        self.assembler.shrink();
        self.fec.active = None;
        self.recovery.rest();
        self.outcome = Outcome::default();
        self.account.trim(self.memory());
    }

    fn apply_timer_action(&mut self, timer: Timer, action: TimerAction) {
        match action {
            TimerAction::Rearm(at) => self.timers.set(timer, at),
            TimerAction::Probe(at) => {
                self.wants.liveness = true;
                self.timers.set(timer, at);
            }
            TimerAction::Stop => {}
            TimerAction::Fail(reason) => self.fail_on_timeout(reason),
        }
    }

    /// Fails the connection after a timeout, and sends a RST in case the peer is still alive. The
    /// idle timeout needs no RST, because the peer applies it too.
    fn fail_on_timeout(&mut self, reason: CloseReason) {
        let agreed = matches!(reason, CloseReason::Idle { .. });
        if self.phase == Phase::Open && !agreed {
            self.wants.reset = Some(ResetCode::TIMED_OUT);
        }
        self.fail(reason);
    }

    // --- setting timers ---

    /// Starts the idle and keep-alive timers, unless they are running.
    pub(in crate::connection) fn arm_idle_timers(&mut self, now: Time) {
        if let Some(after) = self.idle.idle_timeout {
            self.timers.set_if_stopped(Timer::Idle, now + after);
        }
        if let Some(keepalive) = self.idle.keepalive {
            let due = self.idle.last_received_at + keepalive.idle;
            self.timers.set_if_stopped(Timer::KeepAlive, due.max(now));
        }
    }

    /// Starts the housekeeping timer, unless it is running.
    pub(in crate::connection) fn arm_housekeeping(&mut self, now: Time) {
        self.timers
            .set_if_stopped(Timer::Rest, now + HOUSEKEEPING_DELAY);
    }

    /// Starts the timer of the user timeout, unless it is running. The timeout counts from the time
    /// given as `since`.
    #[inline]
    pub(in crate::connection) fn arm_user_timer(&mut self, since: Time) {
        if let Some(after) = self.idle.user_timeout {
            self.timers.set_if_stopped(Timer::User, since + after);
        }
    }

    /// Starts the zero-window timer, unless it is running. It begins at one PTO, and doubles with
    /// each probe (RFC 9293 s3.8.6.1).
    pub(in crate::connection) fn arm_zero_window(&mut self, now: Time) {
        let first = match self.receive_limit.is_peer_short {
            true => self.recovery.pto().max(OVERLOADED_PROBE_MIN),
            false => self.recovery.pto(),
        };
        let wait = first.saturating_mul(1 << self.window_probes.min(16));
        self.timers
            .set_if_stopped(Timer::ZeroWindow, now + wait.min(BACKOFF_MAX));
    }

    /// Sets the path timer to the deadline of the current validation, or stops it if there is none.
    pub(in crate::connection) fn arm_path(&mut self) {
        match self.path.deadline() {
            Some(at) => self.timers.set(Timer::Path, at),
            None => self.timers.stop(Timer::Path),
        }
    }
}
