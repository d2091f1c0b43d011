//! Sets the connection's timers, and handles their expiry.

use std::time::Duration;

use crate::connection::handshake::Handshake;
use crate::connection::idle::Verdict;
use crate::connection::{Connection, Phase};
use crate::error::{CloseReason, ResetCode};
use crate::limits::BACKOFF_MAX;
use crate::recovery::Outcome;
use crate::time::{Time, Timer};

/// The idle time after which buffers are freed. It is long compared with any usual RTT.
const REST: Duration = Duration::from_secs(1);
/// The minimum wait before a window probe to a peer that is short of buffer space. Such a peer
/// serves many senders round-robin, and their probes would add to its load.
const OVERLOADED_PROBE_MIN: Duration = Duration::from_millis(200);

impl Connection {
    /// Handles the timers that have expired. Call it at the deadline from
    /// [`Connection::poll_timeout`].
    pub fn handle_timeout(&mut self, now: Time) {
        self.advance(now);
        self.note_timer(now, self.recovery.deadline());
        self.fire_recovery(now);
        if self.acks.deadline().is_some_and(|at| at <= now) {
            self.acks.owe_now();
        }
        while let Some(due) = self.timers.next().filter(|deadline| deadline.at <= now) {
            self.timers.stop(due.why);
            self.note_timer(now, Some(due));
            self.fire(now, due.why);
        }
        self.fire_idle_probe(now);
        self.settle(now);
        self.note_changes(now);
    }

    /// Returns whether a timer has expired that a packet from the peer could have cancelled. If so,
    /// the driver should read its socket before it calls [`Connection::handle_timeout`].
    pub fn is_overdue(&self, now: Time) -> bool {
        let has_come = |at: Time, why: Timer| at <= now && why.awaits_peer();
        let recovery = self.recovery.deadline();
        self.phase != Phase::Over
            && (recovery.is_some_and(|due| has_come(due.at, due.why))
                || self.timers.iter().any(|due| has_come(due.at, due.why)))
    }

    fn fire(&mut self, now: Time, timer: Timer) {
        match timer {
            Timer::Syn => self.fire_syn(now),
            Timer::Connect => self.fire_connect(now),
            Timer::ZeroWindow => self.fire_zero_window(),
            Timer::KeepAlive => self.fire_keepalive(now),
            Timer::Idle => self.follow_verdict(Timer::Idle, self.idle.on_idle_timer(now)),
            Timer::User => self.fire_user(now),
            Timer::Path => {
                let action = self.path.on_timer(now, self.recovery.pto());
                self.follow(now, action);
            }
            Timer::Liveness => self.fire_liveness(),
            Timer::Linger => self.end_linger(),
            Timer::FinWait2 => self.end_fin_wait_2(),
            Timer::Silence => self.fire_silence(now),
            Timer::Rest => self.fire_rest(now),
            // These only wake the driver, which then polls transmits.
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
        let mut outcome = std::mem::take(&mut self.outcome);
        self.recovery.on_timeout(now, &mut outcome);
        let probes = outcome.probes;
        self.outcome = outcome;
        self.repair();
        if probes > 0 {
            self.note_stall();
            if self.recovery.pto_count() == 1 {
                self.wants.unanswered_from = now;
            }
            if !self.has_data_outstanding() {
                self.on_probes_unanswered(now);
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
            Handshake::Proving { .. } => {
                return self.fail(CloseReason::TimedOut {
                    after: crate::connection::handshake::PROVING_MAX,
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
        let verdict = self.idle.on_keepalive_timer(now, !self.is_all_acked());
        self.follow_verdict(Timer::KeepAlive, verdict);
    }

    fn fire_user(&mut self, now: Time) {
        let verdict = self.idle.on_user_timer(now, self.waiting_since());
        match (verdict, self.soft_error) {
            (Verdict::End(_), Some(error)) => self.end_by_silence(CloseReason::Unreachable(error)),
            (verdict, _) => self.follow_verdict(Timer::User, verdict),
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
        is_waiting.then_some(self.idle.progress_at)
    }

    /// Returns whether the user timer is needed.
    pub(in crate::connection) fn is_awaiting_delivery(&self) -> bool {
        self.waiting_since().is_some()
    }

    /// Handles the housekeeping timer. It checks for a stall, wakes a writer that lacked memory,
    /// and frees the buffers of an idle connection.
    fn fire_rest(&mut self, now: Time) {
        self.look_at_progress(now);
        if std::mem::take(&mut self.lacks_memory) {
            self.pending.writable = true;
        }
        let due = self.idle.heard_at + REST;
        if now < due {
            self.timers.set(Timer::Rest, due);
            return;
        }
        self.shrink();
        self.rest_windows();
        if self.standing.is_watched() {
            self.timers.set(Timer::Rest, now + REST);
        }
    }

    /// Frees unused buffer capacity.
    pub(in crate::connection) fn shrink(&mut self) {
        self.send.shrink();
        self.assembler.shrink();
        self.fec.active = None;
        self.recovery.rest();
        self.outcome = Outcome::default();
        self.account.rest(self.memory());
    }

    fn follow_verdict(&mut self, timer: Timer, verdict: Verdict) {
        match verdict {
            Verdict::Again(at) => self.timers.set(timer, at),
            Verdict::Probe(at) => {
                self.wants.liveness = true;
                self.timers.set(timer, at);
            }
            Verdict::Stop => {}
            Verdict::End(reason) => self.end_by_silence(reason),
        }
    }

    /// Fails the connection after a timeout, and sends a RST in case the peer is still alive. The
    /// idle timeout needs no RST, because the peer applies it too.
    fn end_by_silence(&mut self, reason: CloseReason) {
        let agreed = matches!(reason, CloseReason::Idle { .. });
        if self.phase == Phase::Open && !agreed {
            self.wants.reset = Some(ResetCode::TIMED_OUT);
        }
        self.fail(reason);
    }

    // --- setting timers ---

    /// Starts the idle and keep-alive timers, unless they are running.
    pub(in crate::connection) fn arm_silence(&mut self, now: Time) {
        if let Some(after) = self.idle.idle_timeout {
            self.timers.set_if_stopped(Timer::Idle, now + after);
        }
        if let Some(keepalive) = self.idle.keepalive {
            let due = self.idle.heard_at + keepalive.idle;
            self.timers.set_if_stopped(Timer::KeepAlive, due.max(now));
        }
    }

    /// Starts the housekeeping timer, unless it is running.
    pub(in crate::connection) fn arm_rest(&mut self, now: Time) {
        self.timers.set_if_stopped(Timer::Rest, now + REST);
    }

    /// Starts the user timer, counting from `since`, unless it is running.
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
