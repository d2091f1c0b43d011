//! Tracks the peer's address, and validates changes to it (docs/WIRE.md, "Address changes").
//!
//! A packet from a new address may be a replay by an attacker. A new port on the same IP address
//! (NAT rebinding) is used immediately. Until that port is validated, this side sends at most three
//! times as many bytes as it has received from there. A new IP address is used only once it has
//! responded to a challenge **and** the old path has failed to respond to a probe. The same
//! holds for a change between UDP and TCP.

pub(super) mod failover;
mod local_address;
pub(super) mod silence;
pub(super) mod tcp;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::time::Time;
use crate::wire::{Meta, PathMessage, Transport};

/// The number of challenges after which a candidate address is abandoned.
const CHALLENGES_MAX: u8 = 3;
/// The path challenge timeout doubles with each candidate address that fails to respond, up to this
/// limit. Without the doubling, a path whose RTT has grown far beyond the estimate could never be
/// validated. RFC 9002 s6.2.2 starts new paths with a timeout equal to this limit.
const CHALLENGE_TIMEOUT_MAX: Duration = Duration::from_secs(1);
/// The anti-amplification limit: bytes sent to an unvalidated address per byte received from it.
const AMPLIFICATION_MAX: u64 = 3;
/// The maximum number of queued responses to path challenges, which bounds the effect of a flood of
/// challenges.
const RESPONSES_MAX: usize = 2;
/// The maximum credit: how many packets a peer may cause this side to send without acknowledging
/// any. Examples are path challenges and responses. Such packets need a limit, because they are
/// exempt from cwnd, and each takes memory while in flight. A normal path change needs only a few.
const UNACKED_MAX: u8 = 64;
/// The number of packets that one path change charges against `UNACKED_MAX`: its challenges and the
/// probe of the old path.
const CHANGE_COST: u8 = CHALLENGES_MAX + 1;
/// The interval between validations, once the peer has triggered [`UNACKED_MAX`] packets without
/// acknowledging them. Validation must not stop entirely: a peer that receives nothing for minutes
/// cannot acknowledge anything, but must still be reachable when its path recovers. Each such
/// validation abandons the packets in flight, so they do not accumulate. It is short enough
/// that a client's failover trials, four or more seconds apart, are not refused.
const THROTTLED_INTERVAL: Duration = Duration::from_secs(2);

/// A remote address, and the local address to send from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Route {
    /// The peer's address.
    #[serde(with = "super::packed::address")]
    pub remote: SocketAddr,
    /// The local IP address, if the socket is bound to a wildcard address.
    pub local_ip: Option<IpAddr>,
    pub transport: Transport,
}

impl Route {
    /// Returns whether both routes lead to the same socket of the peer.
    fn has_peer_of(&self, other: &Route) -> bool {
        (self.remote, self.transport) == (other.remote, other.transport)
    }
}

/// The path in use, and any new path that is being validated.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Path {
    current: Route,
    change: Option<Box<Change>>,
    responses: Vec<(Route, u64)>,
    /// How many more packets the peer may trigger before it must acknowledge some.
    credit: u8,
    /// The number of consecutive candidate addresses that did not respond to their path challenges.
    unanswered: u8,
    /// No new path validation starts before this time, so that the previous candidate address has
    /// one PTO to respond.
    next_change: Time,
    /// The transport of the packet that is being handled.
    #[serde(skip)]
    pub arrival: Transport,
    /// The transport of the last batch.
    #[serde(skip)]
    pub departure: Transport,
    /// The last candidate address that did not respond in time, and its nonce. Another validation
    /// of that address reuses the nonce, so that a response can take longer than one attempt lasts.
    abandoned: Option<Box<Abandoned>>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Abandoned {
    candidate: Route,
    nonce: u64,
}

/// A path validation in progress.
#[derive(Debug, Serialize, Deserialize)]
struct Change {
    candidate: Route,
    old: Route,
    kind: ChangeKind,
    nonce: u64,
    challenges: u8,
    challenge_due: bool,
    /// The deadline of the path timer. It moves only when a challenge is sent or the `ChangeKind`
    /// changes, so the peer's packets cannot postpone it.
    due: Time,
    /// The deadline for the old path to respond to its probe.
    old_until: Time,
    received: u64,
    sent: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum ChangeKind {
    /// A new port on the same IP address, which is already in use.
    Rebound,
    /// A new IP address that has not responded yet.
    Moving,
    /// A new IP address that has responded. The old path may still respond to its probe.
    Responded,
}

/// The properties of a valid received packet that matter for path validation.
#[derive(Clone, Copy, Debug)]
pub(super) struct PacketInfo {
    /// The size of the datagram in bytes.
    pub len: u64,
    /// The packet has the highest number received so far.
    pub is_newest: bool,
}

/// What the connection must do about its path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PathAction {
    /// No action is needed.
    Keep,
    /// The port in use has changed, so packets in flight to the previous one will not be
    /// acknowledged.
    Rebound,
    /// Send a probe on the old path, because a packet has arrived from a new IP address.
    ProbeOld,
    /// As `ProbeOld`, but the peer has stopped acknowledging, so first abandon the packets in
    /// flight.
    AbandonAndProbeOld,
    /// The path has changed. Reset the RTT estimate, the congestion window and the MTU.
    Moved,
}

impl Path {
    /// Creates the state with the addresses of the handshake.
    pub(super) fn new(remote: SocketAddr, local_ip: Option<IpAddr>) -> Self {
        Path {
            current: Route {
                remote,
                local_ip,
                transport: Transport::Udp,
            },
            arrival: Transport::Udp,
            departure: Transport::Udp,
            change: None,
            responses: Vec::new(),
            credit: UNACKED_MAX,
            unanswered: 0,
            next_change: Time::ZERO,
            abandoned: None,
        }
    }

    /// Returns how long to wait for a response to a challenge, given the current `pto`.
    fn challenge_timeout(&self, pto: Duration) -> Duration {
        let doubled = pto.saturating_mul(1 << self.unanswered.min(10));
        doubled.min(CHALLENGE_TIMEOUT_MAX).max(pto)
    }

    /// Lets the peer trigger one more packet, such as a path response, for each packet that it has
    /// newly acknowledged. If an ACK earned more than that, a peer could grow the set of tracked
    /// packets without bound by acknowledging only the oldest.
    pub(super) fn on_acknowledged(&mut self, packets: u64) {
        let more = u8::try_from(packets).unwrap_or(UNACKED_MAX);
        self.credit = self.credit.saturating_add(more).min(UNACKED_MAX);
    }

    /// Restores the full credit, because no packet that the peer triggered is tracked any more.
    pub(super) fn on_all_acknowledged(&mut self) {
        self.credit = UNACKED_MAX;
    }

    /// Counts a packet that the peer triggered, such as a path response, against the limit on such
    /// packets. Returns false if the limit is already reached.
    pub(super) fn spend_credit(&mut self) -> bool {
        let may = self.credit > 0;
        self.credit = self.credit.saturating_sub(1);
        may
    }

    /// Returns the route that packets are sent on.
    pub(super) fn current(&self) -> Route {
        self.current
    }

    /// Sends to another address of the peer, which has responded to a trial.
    fn move_to(&mut self, remote: SocketAddr) {
        self.current.remote = remote;
        self.change = None;
    }

    /// Changes the transport to the peer's address, which needs no validation at a client.
    fn set_transport(&mut self, transport: Transport) {
        self.current.transport = transport;
        self.change = None;
    }

    /// Returns whether packets may have to be sent over TCP to `remote`.
    fn has_tcp_route(&self, remote: SocketAddr) -> bool {
        let changing = self.change.iter().flat_map(|it| [it.candidate, it.old]);
        let mut routes = changing.chain([self.current]);
        routes.any(|it| (it.remote, it.transport) == (remote, Transport::Tcp))
    }

    /// Returns the route back to the source of the packet that is being handled.
    fn source(&self, meta: &Meta) -> Route {
        Route {
            remote: meta.from,
            local_ip: meta.to_ip,
            transport: self.arrival,
        }
    }

    /// Returns whether that packet came by the route in use.
    #[inline]
    pub(super) fn is_current(&self, meta: &Meta) -> bool {
        meta.from == self.current.remote && self.arrival == self.current.transport
    }

    /// Handles the source address of a valid packet. `pto` is how long a response may take.
    pub(super) fn on_packet(
        &mut self,
        now: Time,
        meta: &Meta,
        info: PacketInfo,
        pto: Duration,
        nonce: impl FnOnce() -> u64,
    ) -> PathAction {
        let from = self.source(meta);
        if let Some(change) = &mut self.change {
            if from.has_peer_of(&change.candidate) {
                change.received = change.received.saturating_add(info.len);
                return PathAction::Keep;
            }
            if from.has_peer_of(&change.old) {
                return self.on_old_path_packet(now, info.is_newest);
            }
        }
        if info.is_newest && !self.is_current(meta) && self.may_begin(now) {
            return self.begin_change(from, info.len, nonce(), now + pto);
        }
        PathAction::Keep
    }

    /// Handles a packet from the old, validated address, which normally cancels the path change.
    /// However, a new port that is already in use is kept for at least one PTO. Otherwise, with
    /// alternating ports, every switch would retransmit the whole flight.
    ///
    /// A change of transport outlasts the old one's backlog, and always sends its first challenge.
    fn on_old_path_packet(&mut self, now: Time, is_newest: bool) -> PathAction {
        let in_use = |change: &Change| change.kind == ChangeKind::Rebound;
        let stays = |change: &Change| match change.candidate.transport == change.old.transport {
            true => in_use(change) && !(is_newest && change.old_until <= now),
            false => !is_newest || change.challenges == 0,
        };
        match self.change.take_if(|change| !stays(change)) {
            Some(change) if in_use(&change) => {
                self.current = change.old;
                PathAction::Rebound
            }
            _ => PathAction::Keep,
        }
    }

    /// Returns whether a new validation may start. At most one starts per PTO, so that alternating
    /// addresses trigger no more challenges than a single one.
    fn may_begin(&self, now: Time) -> bool {
        let wait = match self.credit {
            CHANGE_COST.. => Duration::ZERO,
            _ => THROTTLED_INTERVAL,
        };
        now >= self.next_change + wait
    }

    /// Returns whether `candidate` has the same IP address and transport as the current path.
    fn is_other_port(&self, candidate: Route) -> bool {
        candidate.remote.ip() == self.current.remote.ip()
            && candidate.transport == self.current.transport
    }

    fn begin_change(
        &mut self,
        candidate: Route,
        received: u64,
        nonce: u64,
        due: Time,
    ) -> PathAction {
        // Fall back to the last validated address, never to an unvalidated candidate.
        let validated = self.unvalidated().map_or(self.current, |change| change.old);
        let (kind, action) = if self.is_other_port(candidate) {
            self.current = candidate;
            (ChangeKind::Rebound, PathAction::Rebound)
        } else {
            self.current = validated;
            match self.credit {
                CHANGE_COST.. => (ChangeKind::Moving, PathAction::ProbeOld),
                _ => (ChangeKind::Moving, PathAction::AbandonAndProbeOld),
            }
        };
        self.credit = self.credit.saturating_sub(CHANGE_COST);
        self.next_change = due;
        let nonce = self.abandoned_nonce(&candidate).unwrap_or(nonce);
        self.change = Some(Box::new(Change {
            candidate,
            old: validated,
            kind,
            nonce,
            challenges: 0,
            challenge_due: true,
            due,
            old_until: due,
            received,
            sent: 0,
        }));
        action
    }

    fn abandoned_nonce(&self, route: &Route) -> Option<u64> {
        let abandoned = self.abandoned.as_ref()?;
        (abandoned.candidate.has_peer_of(route)).then_some(abandoned.nonce)
    }

    /// Stops waiting for the last candidate address. [`UNACKED_MAX`] still applies.
    fn end_pause(&mut self, now: Time) {
        self.next_change = self.next_change.min(now);
    }

    /// Returns whether the peer has appeared at a new address within `time` before `now`.
    pub(super) fn has_changed_within(&self, now: Time, time: Duration) -> bool {
        self.next_change > Time::ZERO && now < self.next_change + time
    }

    /// Handles a PATH packet from `meta.from`.
    pub(super) fn on_message(
        &mut self,
        now: Time,
        meta: &Meta,
        message: PathMessage,
    ) -> PathAction {
        match message {
            PathMessage::Challenge(nonce) => {
                let back = self.source(meta);
                if self.responses.len() < RESPONSES_MAX && self.spend_credit() {
                    self.responses.push((back, nonce));
                }
                PathAction::Keep
            }
            PathMessage::Response(nonce) => self.on_response(now, self.source(meta), nonce),
        }
    }

    fn on_response(&mut self, now: Time, from: Route, nonce: u64) -> PathAction {
        let was_sent_before = self.abandoned_nonce(&from) == Some(nonce);
        let Some(change) = &mut self.change else {
            return PathAction::Keep;
        };
        let was_sent = change.challenges > 0 || was_sent_before;
        let is_valid = nonce == change.nonce && from.has_peer_of(&change.candidate) && was_sent;
        if is_valid {
            (self.unanswered, self.abandoned) = (0, None);
        }
        match change.kind {
            ChangeKind::Rebound if is_valid => {
                self.change = None;
                self.refund();
                PathAction::Keep
            }
            ChangeKind::Moving if is_valid => {
                change.kind = ChangeKind::Responded;
                change.challenge_due = false;
                change.due = change.old_until;
                self.move_if_old_is_silent(now)
            }
            _ => PathAction::Keep,
        }
    }

    /// Switches to the validated candidate address, if the old path has missed its deadline to
    /// respond.
    fn move_if_old_is_silent(&mut self, now: Time) -> PathAction {
        let Some(change) = self.change.take_if(|change| change.old_until <= now) else {
            return PathAction::Keep;
        };
        self.current = change.candidate;
        self.refund();
        PathAction::Moved
    }

    /// After a successful path change, stops counting its packets against the limit on packets that
    /// the peer may trigger. They no longer take memory, because the flight on the old path was
    /// abandoned.
    fn refund(&mut self) {
        self.credit = self.credit.saturating_add(CHANGE_COST).min(UNACKED_MAX);
    }

    /// Handles the path timer: repeats the challenge, completes the change, or abandons the
    /// candidate.
    pub(super) fn on_timer(&mut self, now: Time, pto: Duration) -> PathAction {
        let challenge_timeout = self.challenge_timeout(pto);
        let Some(change) = &mut self.change else {
            return PathAction::Keep;
        };
        if change.kind == ChangeKind::Responded {
            return self.move_if_old_is_silent(now);
        }
        if change.challenges < CHALLENGES_MAX {
            change.challenge_due = true;
            change.due = now + challenge_timeout;
            return PathAction::Keep;
        }
        let in_use = change.kind == ChangeKind::Rebound;
        let (candidate, nonce) = (change.candidate, change.nonce);
        self.abandoned = Some(Box::new(Abandoned { candidate, nonce }));
        self.current = change.old;
        self.unanswered = self.unanswered.saturating_add(1);
        self.change = None;
        // `Rebound` discards the packets in flight to the abandoned port, so that their loss does
        // not count as congestion.
        if in_use {
            PathAction::Rebound
        } else {
            PathAction::Keep
        }
    }

    /// Returns the deadline of the path timer.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.change.as_ref().map(|change| change.due)
    }

    /// Returns whether a path validation is in progress.
    pub(super) fn is_changing(&self) -> bool {
        self.change.is_some()
    }

    /// Returns whether a PATH packet is queued.
    pub(super) fn has_message(&self) -> bool {
        !self.responses.is_empty()
            || self
                .change
                .as_ref()
                .is_some_and(|change| change.challenge_due)
    }

    /// Takes the next PATH message and its route. Taking a challenge restarts the path timer.
    pub(super) fn take_message(
        &mut self,
        now: Time,
        pto: Duration,
    ) -> Option<(Route, PathMessage)> {
        if let Some((route, nonce)) = self.responses.pop() {
            return Some((route, PathMessage::Response(nonce)));
        }
        let challenge_timeout = self.challenge_timeout(pto);
        let change = self.change.as_mut().filter(|change| change.challenge_due)?;
        change.challenge_due = false;
        change.challenges += 1;
        change.due = now + challenge_timeout;
        Some((change.candidate, PathMessage::Challenge(change.nonce)))
    }

    /// Returns whether `len` more bytes may be sent to the current address. Until it is validated,
    /// the limit is three times the bytes received from it, less a reserve for the remaining
    /// challenges, each of `challenge_bytes`.
    pub(super) fn may_send(&self, len: u64, challenge_bytes: u64) -> bool {
        self.unvalidated().is_none_or(|change| {
            let challenges = u64::from(CHALLENGES_MAX.saturating_sub(change.challenges));
            let wanted = len.saturating_add(challenges * challenge_bytes);
            change.sent.saturating_add(wanted) <= change.received.saturating_mul(AMPLIFICATION_MAX)
        })
    }

    /// Returns the route for a reset of `len` bytes. That is the last validated one if the
    /// anti-amplification limit rules out the current one.
    pub(super) fn route_for_reset(&self, len: u64) -> Route {
        let limited = self.unvalidated().filter(|_| !self.may_send(len, 0));
        limited.map_or(self.current, |change| change.old)
    }

    /// Counts `len` sent bytes toward the anti-amplification limit.
    pub(super) fn on_sent(&mut self, len: u64) {
        if let Some(change) = &mut self.change {
            if change.kind == ChangeKind::Rebound {
                change.sent = change.sent.saturating_add(len);
            }
        }
    }

    /// Returns whether the address in use has yet to respond to its challenge.
    pub(super) fn is_unvalidated(&self) -> bool {
        self.unvalidated().is_some()
    }

    fn unvalidated(&self) -> Option<&Change> {
        self.change
            .as_deref()
            .filter(|change| change.kind == ChangeKind::Rebound)
    }
}

#[cfg(test)]
mod tests;
