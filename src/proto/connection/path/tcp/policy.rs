//! When a client opens and closes its link, and when it checks whether UDP works again.
//!
//! ```text
//! Closed -> Connecting -> Trial --valid packet--> InUse --return to UDP--> Replaced -> Closed
//! ```
//! An error or a timeout leads from any state to `Closed`.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::LinkAction;
use crate::connection::Absence;
use crate::time::Time;
use crate::wire::Transport;

/// The head start of UDP over TCP (RFC 8305 s5), at a connect and at a failover trial.
const HEAD_START: Duration = Duration::from_millis(250);
/// How long a connect waits for TCP after UDP was refused. It covers one lost SYN.
const REFUSED_WAIT: Duration = Duration::from_secs(2);
/// The time between the starts of two links doubles with each failure, within these limits.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(4);
/// How many links in a row may fail for lack of descriptors before ICMP errors count again.
const BUSY_TRIES: u8 = 8;
/// The least time that a link gets to connect, and again to deliver a valid packet.
const ATTEMPT_LIFE: Duration = Duration::from_secs(4);
/// The least silence after which the link in use is replaced. A new link cannot cure congestion.
const STALL_MIN: Duration = Duration::from_secs(8);
/// How long a link stays open after the return to UDP, for the packets still on their way.
const REPLACED_LIFE: Duration = Duration::from_secs(10);
/// The least time between two packets that test a transport.
const REPEAT_MIN: Duration = Duration::from_millis(500);
/// The least time before the first check of UDP.
const HOLD_MIN: Duration = Duration::from_secs(10);
/// The time after an unanswered check of UDP.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The number of consecutive checks that the server must answer.
const CHECKS_NEEDED: u8 = 3;
/// If UDP fails this soon after a return, the wait before the first check doubles.
const RELAPSE_SPAN: Duration = Duration::from_secs(60);
const HOLD_MAX: Duration = Duration::from_secs(600);
/// If UDP fails this soon after a failover, the path may pass only the start of each flow.
const REPEATED_FAILOVER_SPAN: Duration = Duration::from_secs(30);
/// The most PROBEs that ask the server to follow a move.
const REMINDERS_MAX: u8 = 16;

/// The state of a client that may use TCP.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Client {
    is_only: bool,
    link: Link,
    /// No link opens before this time.
    retry_at: Time,
    opened_at: Time,
    failures: u8,
    /// When to try the other transport. Set until the peer acknowledges a packet.
    outage: Option<Time>,
    /// UDP delivers no data, or only at the start of each flow. So one link is tried even if the
    /// peer acknowledges probes.
    is_stalled: bool,
    /// When the connection last moved to a new UDP socket on the same path.
    failed_over_at: Option<Time>,
    /// A link has failed since the last valid packet, so ICMP errors may end the connection.
    pub(super) is_ruled_out: bool,
    /// The peer is gone, but that matters only once there is data to send.
    pub(super) is_dormant: bool,
    /// The error of a connect over UDP, and when to report it.
    pub(super) refusal: Option<(Absence, Time)>,
    check: Check,
    /// When to remind the server of a move, and how many reminders are left.
    reminder: Option<(Time, u8)>,
    /// The local address of the link that carried the handshake.
    pub(super) first_local: Option<SocketAddr>,
    pub(super) action: Option<LinkAction>,
    pub(super) wants: Wants,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Link {
    Closed,
    Connecting,
    Trial { since: Time, send_at: Time },
    InUse { heard_at: Time },
    Replaced { close_at: Time },
}

/// The checks of UDP, while TCP is in use.
#[derive(Debug, Serialize, Deserialize)]
struct Check {
    at: Time,
    /// The number of consecutive answers.
    answers: u8,
    is_outstanding: bool,
    /// A PROBE has gone out over UDP, because TCP has stalled. Any answer is enough.
    is_urgent: bool,
    /// The wait before the first check.
    hold: Duration,
    returned_at: Option<Time>,
}

/// The packets that are due.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Wants {
    /// A SYN or a PROBE on the link.
    pub(super) trial: bool,
    /// A padded ACK over UDP.
    pub(super) check: bool,
    /// A PROBE over UDP.
    pub(super) udp_probe: bool,
    /// A PROBE on the transport in use.
    pub(super) reminder: bool,
}

/// What the policy needs to know about the connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Situation {
    pub(super) awaits_syn_ack: bool,
    /// The connection is open or in a TLS handshake over UDP, and the server accepts TCP.
    pub(super) may_switch: bool,
    pub(super) transport: Transport,
    pub(super) has_data: bool,
    /// When the application last exchanged data, if an idle connection must send nothing.
    pub(super) quiet_since: Option<Time>,
    pub(super) pto: Duration,
}

/// What a packet from the transport that is not in use means.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Answer {
    /// The connection moves to that transport.
    Move,
    /// The connection stays, and must not respond to a challenge.
    Stay,
}

impl Situation {
    fn repeat(&self) -> Duration {
        REPEAT_MIN.max(self.pto * 3)
    }
}

impl Client {
    pub(super) fn new(now: Time, is_only: bool) -> Self {
        Client {
            is_only,
            link: Link::Closed,
            retry_at: if is_only { now } else { now + HEAD_START },
            opened_at: now,
            failures: 0,
            outage: None,
            is_stalled: false,
            failed_over_at: None,
            is_ruled_out: false,
            is_dormant: false,
            refusal: None,
            check: Check {
                at: now,
                answers: 0,
                is_outstanding: false,
                is_urgent: false,
                hold: HOLD_MIN,
                returned_at: None,
            },
            reminder: None,
            first_local: None,
            action: None,
            wants: Wants::default(),
        }
    }

    pub(super) fn is_only(&self) -> bool {
        self.is_only
    }

    pub(super) fn is_in_use(&self) -> bool {
        matches!(self.link, Link::InUse { .. })
    }

    pub(super) fn is_on_trial(&self) -> bool {
        matches!(self.link, Link::Trial { .. })
    }

    // --- timers ---

    pub(super) fn deadline(&self, is: &Situation) -> Option<Time> {
        let refusal = self.refusal.map(|(_, at)| at);
        let reminder = self.reminder.map(|(at, _)| at);
        let send_at = match self.link {
            Link::Trial { send_at, .. } => Some(send_at),
            _ => None,
        };
        let link = [self.open_at(is), self.expires_at(is), send_at];
        let others = [self.udp_at(is), refusal, reminder];
        link.into_iter().chain(others).flatten().min()
    }

    /// Returns when to open a link.
    fn open_at(&self, is: &Situation) -> Option<Time> {
        let wanted = match (self.link, is.transport) {
            (Link::Closed, _) if is.awaits_syn_ack => Time::ZERO,
            _ if !is.may_switch || (self.is_dormant && !is.has_data) => return None,
            (Link::Closed, Transport::Tcp) => Time::ZERO,
            (Link::Closed | Link::Replaced { .. }, Transport::Udp) if self.is_stalled => Time::ZERO,
            (Link::Closed | Link::Replaced { .. }, Transport::Udp) => self.outage?,
            _ => return None,
        };
        Some(wanted.max(self.retry_at))
    }

    /// Returns when to close the link. During a connect, the connect timeout applies instead.
    fn expires_at(&self, is: &Situation) -> Option<Time> {
        let life = ATTEMPT_LIFE.max(is.pto * 4);
        match self.link {
            Link::Closed => None,
            _ if is.awaits_syn_ack => None,
            Link::Connecting => Some(self.opened_at + life),
            Link::Trial { since, .. } => Some(since + life),
            Link::InUse { heard_at } => {
                let stalled_at = heard_at + STALL_MIN.max(is.pto * 4);
                Some(stalled_at.max(self.outage?))
            }
            Link::Replaced { close_at } => Some(close_at),
        }
    }

    /// Returns whether the time for a new link to connect has passed.
    pub(super) fn is_unanswered(&self, now: Time, is: &Situation) -> bool {
        self.link == Link::Connecting && self.expires_at(is).is_some_and(|at| at <= now)
    }

    /// Returns when to send the next packet over UDP, while TCP is in use.
    fn udp_at(&self, is: &Situation) -> Option<Time> {
        let is_dormant = self.is_dormant && !is.has_data;
        if self.is_only || is.transport == Transport::Udp || !is.may_switch || is_dormant {
            return None;
        }
        let is_quiet = (is.quiet_since).is_some_and(|it| it + HOLD_MIN < self.check.at);
        match self.outage {
            Some(_) if self.check.is_urgent => Some(self.check.at),
            Some(at) => Some(at),
            None => (!is_quiet).then_some(self.check.at),
        }
    }

    /// Handles the timers that have expired, except that of `refusal`.
    pub(super) fn on_timeout(&mut self, now: Time, is: &Situation) {
        let has_come = |at: Option<Time>| at.is_some_and(|at| at <= now);
        if has_come(self.expires_at(is)) {
            self.on_closed();
        }
        if has_come(self.open_at(is)) {
            (self.link, self.action) = (Link::Connecting, Some(LinkAction::Open));
            (self.opened_at, self.retry_at) = (now, now + RETRY_MIN);
        }
        if let Link::Trial { send_at, .. } = &mut self.link {
            if *send_at <= now {
                (*send_at, self.wants.trial) = (now + REPEAT_MIN.max(is.pto), true);
            }
        }
        if has_come(self.udp_at(is)) {
            self.try_udp(now, is);
        }
        if let Some((_, left)) = self.reminder.take_if(|(at, _)| *at <= now) {
            self.wants.reminder = true;
            let next = now + (is.pto * 2).max(HEAD_START);
            self.reminder = left.checked_sub(1).map(|left| (next, left));
        }
    }

    fn try_udp(&mut self, now: Time, is: &Situation) {
        let check = &mut self.check;
        if self.outage.is_some() {
            (check.is_urgent, self.wants.udp_probe) = (true, true);
            check.at = now + is.repeat().max(RETRY_MAX / 2);
            return;
        }
        if std::mem::replace(&mut check.is_outstanding, true) {
            check.answers = 0;
        }
        (check.at, check.is_urgent) = (now + CHECK_INTERVAL, false);
        self.wants.check = true;
    }

    // --- the link ---

    /// Returns false if no link was being opened.
    pub(super) fn on_connected(&mut self, now: Time) -> bool {
        let is_expected = self.link == Link::Connecting;
        if is_expected {
            let (since, send_at) = (now, now);
            self.link = Link::Trial { since, send_at };
        }
        is_expected
    }

    /// Handles the end of the link, and schedules the next.
    pub(super) fn on_closed(&mut self) {
        if matches!(self.link, Link::Connecting | Link::Trial { .. }) {
            self.failures = self.failures.saturating_add(1);
            let wait = RETRY_MIN * (1 << self.failures.min(8));
            (self.retry_at, self.is_ruled_out) = (self.opened_at + wait.min(RETRY_MAX), true);
            self.is_stalled = false;
        }
        self.close();
    }

    /// Handles a link that the driver could not open. At first, that says nothing about TCP.
    pub(super) fn on_busy(&mut self) {
        self.on_closed();
        self.is_ruled_out = self.failures > BUSY_TRIES;
    }

    pub(super) fn close(&mut self) {
        if std::mem::replace(&mut self.link, Link::Closed) != Link::Closed {
            (self.action, self.wants.trial) = (Some(LinkAction::Close), false);
        }
    }

    /// Handles a new local address or route, which the link in use may not have survived.
    pub(super) fn on_new_route(&mut self, now: Time) {
        (self.retry_at, self.failures) = (now, 0);
        if let Link::InUse { heard_at } = &mut self.link {
            *heard_at = Time::ZERO;
        }
    }

    // --- outages ---

    /// Handles a probe timeout. `step` is the time until failover tries a new UDP socket.
    pub(super) fn on_probe_timeout(&mut self, now: Time, step: Duration) {
        let goes_first = self.has_just_failed_over(now) && !self.is_in_use();
        let wait = if goes_first {
            step / 2
        } else {
            step + HEAD_START
        };
        self.outage.get_or_insert(now + wait);
    }

    pub(super) fn on_stall(&mut self) {
        self.is_stalled = true;
    }

    /// Handles a move to a new UDP socket on the same path.
    pub(super) fn on_failed_over(&mut self, now: Time) {
        self.is_stalled |= self.has_just_failed_over(now);
        self.failed_over_at = Some(now);
    }

    fn has_just_failed_over(&self, now: Time) -> bool {
        (self.failed_over_at).is_some_and(|at| now < at + REPEATED_FAILOVER_SPAN)
    }

    /// Tries the other transport now.
    pub(super) fn hurry(&mut self, now: Time) {
        self.outage = Some(self.outage.map_or(now, |at| at.min(now)));
    }

    /// Handles an ICMP error during a connect.
    pub(super) fn on_refused(&mut self, now: Time, absence: Absence) {
        if self.refusal.is_none() {
            (self.refusal, self.retry_at) = (Some((absence, now + REFUSED_WAIT)), now);
        }
    }

    /// Handles an acknowledgement. A trial goes on, because its own PROBE may be what the peer
    /// acknowledges over UDP.
    pub(super) fn on_acknowledged(&mut self, transport: Transport) {
        self.outage = None;
        if self.link == Link::Connecting && transport == Transport::Udp && !self.is_stalled {
            self.close();
        }
    }

    pub(super) fn on_heard(&mut self, now: Time, arrival: Transport) {
        (self.is_ruled_out, self.is_dormant) = (false, false);
        if let (Link::InUse { heard_at }, Transport::Tcp) = (&mut self.link, arrival) {
            *heard_at = now;
        }
    }

    // --- moves ---

    /// Returns whether a valid packet over UDP ends the use of TCP.
    pub(super) fn is_udp_proved(&self, is_challenge: bool) -> bool {
        let check = &self.check;
        check.is_urgent
            || (is_challenge && check.is_outstanding && check.answers + 1 >= CHECKS_NEEDED)
    }

    /// Handles a challenge over UDP, while TCP is in use.
    pub(super) fn on_udp_challenge(&mut self, now: Time, is: &Situation) -> Answer {
        if self.is_udp_proved(true) {
            self.check.is_urgent = true;
            return Answer::Move;
        }
        if std::mem::take(&mut self.check.is_outstanding) {
            self.check.answers += 1;
            self.check.at = now + is.repeat();
        }
        Answer::Stay
    }

    /// Starts to use the link. `from` is the transport that was in use.
    pub(super) fn use_link(&mut self, now: Time, from: Transport) {
        self.link = Link::InUse { heard_at: now };
        (self.failures, self.outage, self.refusal) = (0, None, None);
        (self.wants, self.is_stalled) = (Wants::default(), false);
        let check = &mut self.check;
        if from == Transport::Udp {
            check.hold = match check.returned_at {
                Some(at) if now < at + RELAPSE_SPAN => (check.hold * 2).min(HOLD_MAX),
                _ => HOLD_MIN,
            };
        }
        (check.at, check.answers) = (now + check.hold, 0);
        (check.is_outstanding, check.is_urgent) = (false, false);
    }

    /// Returns to UDP.
    pub(super) fn leave_link(&mut self, now: Time) {
        let close_at = now + REPLACED_LIFE;
        match self.is_in_use() {
            true => self.link = Link::Replaced { close_at },
            false => self.close(),
        }
        // Only a return by choice can be a mistake.
        let was_checked = self.check.is_outstanding && self.check.answers + 1 >= CHECKS_NEEDED;
        self.check.returned_at = was_checked.then_some(now);
        (self.outage, self.failures, self.retry_at) = (None, 0, now);
        self.wants = Wants::default();
    }

    /// Probes until the server sends on the new transport. It ignores a change that follows
    /// another too closely, and would otherwise not hear of it again from an idle client.
    pub(super) fn remind(&mut self, now: Time) {
        self.reminder = Some((now + HEAD_START, REMINDERS_MAX));
    }

    pub(super) fn on_server_followed(&mut self) {
        self.reminder = None;
    }
}
