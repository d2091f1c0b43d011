//! Sets the connection's timers, and handles their expiry.

use std::time::Duration;

use crate::connection::{Connection, Phase};
use crate::limits::BACKOFF_MAX;
use crate::reach::{ProbeReason, Reach};
use crate::recovery::Wait;
use crate::time::{Deadline, Time, Timer};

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
        let must_ask =
            self.is_probe_due(now) && self.reach.may_leave_probing_to_others(&self.situation());
        let wait = must_ask.then(|| self.recovery.ask_to_probe(now)).flatten();
        self.trace_timer(now, self.recovery.deadline());
        self.fire_recovery(now);
        if let Some(wait) = wait {
            self.apply_wait(now, wait);
        }
        if self.acks.deadline().is_some_and(|at| at <= now) {
            self.acks.schedule_now();
        }
        while let Some(due) = self.timers.next().filter(|deadline| deadline.at <= now) {
            self.timers.stop(due.why);
            self.trace_timer(now, Some(due));
            self.fire(now, due.why);
        }
        if self.reach.idle_probe_earliest() <= now {
            self.with_reach(now, Reach::on_idle_probe_timer);
        }
        if let Some(due) = self.route_deadline().filter(|due| due.at <= now) {
            self.trace_timer(now, Some(due));
            self.with_reach(now, Reach::on_route_timer);
        }
        self.close_if_finished(now);
        self.trace_changes(now);
    }

    /// Returns whether a timer has expired that a packet from the peer could have cancelled. If so,
    /// the driver should read its socket before it calls [`Connection::handle_timeout`].
    pub fn is_overdue(&self, now: Time) -> bool {
        let has_come = |at: Time, why: Timer| at <= now && why.awaits_peer();
        // Nothing can arrive before a connect has opened its link.
        let route = self.route_deadline().filter(|_| self.phase == Phase::Open);
        let computed = [self.recovery.deadline(), route];
        self.phase != Phase::Closed
            && (computed.into_iter().flatten().chain(self.timers.iter()))
                .any(|due| has_come(due.at, due.why))
    }

    /// Returns whether no timer remains except for the idle probe, which never stops by itself.
    pub fn is_at_rest(&self) -> bool {
        let awaits_ack = self.is_in_flight() && self.reach.probe_reason() != ProbeReason::Idle;
        let is_busy = awaits_ack || self.has_data_outstanding() || self.acks.is_pending();
        self.phase == Phase::Closed || (!is_busy && self.timers.next().is_none())
    }

    #[inline]
    pub(super) fn route_deadline(&self) -> Option<Deadline> {
        let has_any = self.reach.routing.has_alternatives();
        has_any.then(|| self.reach.route_deadline(&self.situation()))?
    }

    /// Returns whether the probe timeout has expired, or an outage calls for a trial.
    fn is_probe_due(&self, now: Time) -> bool {
        let timeout = self.recovery.deadline().filter(|it| it.why == Timer::Probe);
        let outage = self
            .route_deadline()
            .filter(|_| self.recovery.pto_count() > 0);
        timeout.into_iter().chain(outage).any(|it| it.at <= now)
    }

    /// Suspends an outage while other connections probe the peer, and resumes it with a retransmission.
    fn apply_wait(&mut self, now: Time, wait: Wait) {
        let trial_after = match wait {
            Wait::Until(at) => return self.reach.routing.suspend_outage(at),
            Wait::Over => None,
            Wait::Moved => Some(self.recovery.pto()),
        };
        self.with_reach(now, |reach, cx| reach.resume_outage(trial_after, cx));
    }

    fn fire(&mut self, now: Time, timer: Timer) {
        match timer {
            Timer::Syn | Timer::Connect => {
                self.with_handshake(now, |it, cx| it.on_timeout(timer, cx));
            }
            Timer::ZeroWindow => self.fire_zero_window(),
            Timer::KeepAlive
            | Timer::Idle
            | Timer::User
            | Timer::Path
            | Timer::Liveness
            | Timer::Silence => self.with_reach(now, |reach, cx| reach.on_timer(timer, cx)),
            Timer::Linger => self.end_linger(),
            Timer::FinWait2 => self.end_fin_wait_2(),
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
        if self.recovery.is_small_probe_next() && !self.has_tls_handshake() {
            self.reach.request_probe();
        }
        let probes = self.with_recovery(|recovery, outcome| {
            recovery.on_timeout(now, outcome);
            outcome.probes
        });
        if probes > 0 {
            self.mtu.on_timeout(self.recovery.next_number());
            let is_first = self.recovery.pto_count() == 1;
            let longest = self.with_reach(now, |reach, cx| reach.on_probe_timeout(is_first, cx));
            let jitter = self.random.jitter(self.recovery.pto_count());
            self.recovery.shape_backoff(jitter, longest);
            self.probes_due = probes.min(self.timeout_probes_max(longest.is_some()));
        }
    }

    /// Returns how many packets a probe timeout may send. Only a client is ever in an outage.
    fn timeout_probes_max(&self, is_in_outage: bool) -> u8 {
        let timeouts = self.recovery.pto_count();
        let is_idle =
            !self.has_data_outstanding() && self.reach.probe_reason() == ProbeReason::Idle;
        // The TLS handshake and the idle probe have their own backoff.
        if self.has_tls_handshake() || (is_idle && !is_in_outage) {
            return 0;
        }
        // A client spends these packets on its trials.
        let tests_size = !is_in_outage && self.mtu.floor_probe_size(timeouts).is_some();
        let is_lossy = self.may_need_repair() || self.recovery.is_small_probe_next();
        match timeouts == 1 || tests_size || !self.is_confirmed() || is_lossy {
            true => 2,
            false => (!self.reach.routing.is_probe_due()).into(),
        }
    }

    /// Handles the zero-window timer: sends a small segment if the window allows one, or else a
    /// PROBE.
    fn fire_zero_window(&mut self) {
        if self.unread() > 0 {
            let path = self.send_conditions();
            self.pending.wake(self.buffers.on_stalemate(path));
        }
        if !self.buffers.sender.on_zero_window() {
            self.reach.request_probe();
        }
    }

    /// Handles the housekeeping timer. It checks for a stall, wakes a writer that lacked memory,
    /// and frees the buffers of an idle connection.
    fn fire_housekeeping(&mut self, now: Time) {
        if let Some(since) = self.buffers.check_stall(now) {
            self.pending.rare().stalled = Some(since);
        }
        self.pending.wake(self.buffers.sender.retry_memory());
        let due = self.reach.progress().heard_at + HOUSEKEEPING_DELAY;
        if now < due {
            self.timers.set(Timer::Rest, due);
            return;
        }
        self.shrink();
        self.buffers.on_idle(self.send_conditions());
        if self.buffers.is_watched() {
            self.timers.set(Timer::Rest, now + HOUSEKEEPING_DELAY);
        }
    }

    /// Frees unused buffer capacity.
    pub(in crate::connection) fn shrink(&mut self) {
        self.buffers.shrink();
        self.recovery.rest();
    }

    // --- setting timers ---

    /// Starts the housekeeping timer, unless it is running.
    pub(in crate::connection) fn arm_housekeeping(&mut self, now: Time) {
        self.timers
            .set_if_stopped(Timer::Rest, now + HOUSEKEEPING_DELAY);
    }

    /// Starts the zero-window timer, unless it is running. It begins at one PTO, and doubles with
    /// each probe (RFC 9293 s3.8.6.1).
    pub(in crate::connection) fn arm_zero_window(&mut self, now: Time) {
        let first = match self.buffers.sender.is_peer_short() {
            true => self.recovery.pto().max(OVERLOADED_PROBE_MIN),
            false => self.recovery.pto(),
        };
        let wait = first.saturating_mul(1 << self.buffers.sender.window_probes().min(16));
        self.timers
            .set_if_stopped(Timer::ZeroWindow, now + wait.min(BACKOFF_MAX));
    }
}
