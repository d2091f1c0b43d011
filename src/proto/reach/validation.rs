//! Tracks the peer's address, and validates changes to it (docs/spec/WIRE.md, "Address changes").
//!
//! A packet from a new address may be a replay by an attacker, or a trial whose socket has long been
//! closed. So the address is used only once it has responded to a challenge. For a new IP address
//! or transport, the old path must also have failed to respond to a probe.
//!
//! The exception is NAT rebinding: ordinary traffic from a new port shows that the peer has left
//! the old one. That port is used immediately. Until it is validated, this side sends at most three
//! times as many bytes as it has received from there.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::progress::Acked;
use super::route::Route;
use crate::limits::DATAGRAM_MIN;
use crate::time::Time;
use crate::wire::{PathMessage, Transport, len_u64};

/// The number of challenges after which a candidate address is abandoned.
const CHALLENGES_MAX: u8 = 3;
/// The path challenge timeout doubles with each candidate address that fails to respond, up to this
/// limit. Without the doubling, a path whose RTT has grown far beyond the estimate could never be
/// validated. RFC 9002 s6.2.2 starts new paths with a timeout equal to this limit.
const CHALLENGE_TIMEOUT_MAX: Duration = Duration::from_secs(1);
/// The anti-amplification limit: bytes sent to an unvalidated address per byte received from it.
const AMPLIFICATION_MAX: u64 = 3;
/// What that limit allows in return for the smallest packet.
pub(crate) const PATH_BYTES_MAX: usize = 96;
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
/// cannot acknowledge anything, but must still be reachable when its path recovers. It is short
/// enough that a client's failover trials, four or more seconds apart, are not refused.
const THROTTLED_INTERVAL: Duration = Duration::from_secs(2);
/// After the peer has appeared at a new address, a closed port is no proof for this long. The peer
/// may have closed an earlier socket, while its packets from the latest are being lost.
const AFTER_ADDRESS_CHANGE: Duration = Duration::from_secs(30);

/// The path in use, and any new path that is being validated.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Path {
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
    /// The last candidate address that was abandoned, and its nonce. Its response still counts,
    /// because that can take longer than one validation lasts.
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
    /// If a probing packet has started the validation, the number of packets from the candidate.
    /// Each pays for one challenge with an ACK block.
    paid: Option<u8>,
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
    /// An address that is not in use, and has not responded yet.
    Moving,
    /// A new IP address that has responded. The old path may still respond to its probe.
    Responded,
}

/// The properties of a valid received packet that matter for path validation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PacketInfo {
    /// The size of the datagram in bytes.
    pub len: u64,
    /// The packet has the highest number received so far.
    pub is_newest: bool,
    /// The packet only tests its route, which the peer may not be using (RFC 9000 s9.1).
    pub is_probing: bool,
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
    /// A new port gets a challenge, and nothing else.
    Challenge,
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
    fn on_acknowledged(&mut self, packets: u64) {
        let more = u8::try_from(packets).unwrap_or(UNACKED_MAX);
        self.credit = self.credit.saturating_add(more).min(UNACKED_MAX);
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

    /// Sends on another route, which a trial or a TCP handshake has validated.
    pub(super) fn move_to(&mut self, remote: SocketAddr, transport: Transport) {
        (self.current.remote, self.current.transport) = (remote, transport);
        (self.change, self.abandoned) = (None, None);
    }

    /// Returns whether the candidate has sent only one packet, to check whether UDP works again. The
    /// challenges to it are then as large as that packet, so that the check covers both directions.
    pub(crate) fn is_answering_udp_check(&self) -> bool {
        self.change.as_ref().is_some_and(|it| {
            let transports = (self.current.transport, it.candidate.transport);
            transports == (Transport::Tcp, Transport::Udp)
                && it.paid.is_none()
                && it.received == len_u64(DATAGRAM_MIN)
        })
    }

    /// Returns whether a PATH packet carries an ACK block, which spares a peer that moves from
    /// retransmitting what has arrived. The packet must then fit into [`PATH_BYTES_MAX`].
    pub(crate) fn carries_ack(&self, to: Route, message: PathMessage) -> bool {
        match message {
            PathMessage::Challenge(_) => self.change.as_ref().is_some_and(|it| it.paid.is_some()),
            PathMessage::Response(_) => to.has_peer_of(&self.current) && !self.is_unvalidated(),
        }
    }

    /// Without a flight, the credit is full, because no packet that the peer triggered is tracked.
    #[inline]
    pub(super) fn on_ack(&mut self, acked: Acked) {
        match acked.has_flight {
            true => self.on_acknowledged(len_u64(acked.packets)),
            false => self.credit = UNACKED_MAX,
        }
    }

    /// Returns whether packets may have to be sent over TCP to `remote`.
    pub(crate) fn has_tcp_route(&self, remote: SocketAddr) -> bool {
        let changing = self.change.iter().flat_map(|it| [it.candidate, it.old]);
        let mut routes = changing.chain([self.current]);
        routes.any(|it| (it.remote, it.transport) == (remote, Transport::Tcp))
    }

    /// Handles the source address of a valid packet. `pto` is how long a response may take.
    pub(super) fn on_packet(
        &mut self,
        now: Time,
        from: Route,
        info: PacketInfo,
        pto: Duration,
        nonce: impl FnOnce() -> u64,
    ) -> PathAction {
        if let Some(change) = &mut self.change {
            if from.has_peer_of(&change.candidate) {
                change.received = change.received.saturating_add(info.len);
                if let Some(paid) = change.paid.as_mut().filter(|it| **it < CHALLENGES_MAX) {
                    *paid += 1;
                    change.challenge_due = change.kind == ChangeKind::Moving;
                }
                return PathAction::Keep;
            }
            if from.has_peer_of(&change.old) {
                return self.on_old_path_packet(now, info.is_newest);
            }
        }
        if info.is_newest && !from.has_peer_of(&self.current) && self.may_begin(now) {
            return self.begin_change(from, info, nonce(), now + pto);
        }
        PathAction::Keep
    }

    /// Handles a packet from the old, validated address, which normally cancels the path change.
    /// However, a new port that is already in use is kept for at least one PTO. Otherwise, with
    /// alternating ports, every switch would retransmit the whole flight.
    ///
    /// A candidate at the same IP address or on the other transport outlasts the old route's
    /// backlog, and always gets its first challenge.
    fn on_old_path_packet(&mut self, now: Time, is_newest: bool) -> PathAction {
        let stays = self.change.as_ref().is_some_and(|it| {
            let is_other_host =
                it.candidate.transport == it.old.transport && !it.candidate.has_path_of(&it.old);
            match it.kind {
                ChangeKind::Rebound => !is_newest || now < it.old_until,
                _ => !is_other_host && (!is_newest || it.challenges == 0),
            }
        });
        if stays {
            PathAction::Keep
        } else {
            self.abandon()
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

    fn begin_change(
        &mut self,
        candidate: Route,
        info: PacketInfo,
        nonce: u64,
        due: Time,
    ) -> PathAction {
        let nonce = self.abandoned_nonce(&candidate).unwrap_or(nonce);
        self.abandon();
        let old = self.current;
        let (kind, action) = match candidate.has_path_of(&old) {
            true if info.is_probing => (ChangeKind::Moving, PathAction::Challenge),
            true => (ChangeKind::Rebound, PathAction::Rebound),
            false => (ChangeKind::Moving, PathAction::ProbeOld),
        };
        if kind == ChangeKind::Rebound {
            self.current = candidate;
        }
        self.credit = self.credit.saturating_sub(CHANGE_COST);
        self.next_change = due;
        self.change = Some(Box::new(Change {
            candidate,
            old,
            kind,
            nonce,
            challenges: 0,
            paid: info.is_probing.then_some(1),
            challenge_due: true,
            due,
            old_until: due,
            received: info.len,
            sent: 0,
        }));
        action
    }

    /// Ends the validation, and returns to the last validated address. `Rebound` discards the
    /// packets in flight to the abandoned port, so that their loss does not count as congestion.
    fn abandon(&mut self) -> PathAction {
        let Some(change) = self.change.take() else {
            return PathAction::Keep;
        };
        if change.challenges > 0 {
            let (candidate, nonce) = (change.candidate, change.nonce);
            self.abandoned = Some(Box::new(Abandoned { candidate, nonce }));
        }
        self.current = change.old;
        match change.kind {
            ChangeKind::Rebound => PathAction::Rebound,
            ChangeKind::Moving | ChangeKind::Responded => PathAction::Keep,
        }
    }

    fn abandoned_nonce(&self, route: &Route) -> Option<u64> {
        let abandoned = self.abandoned.as_ref()?;
        (abandoned.candidate.has_peer_of(route)).then_some(abandoned.nonce)
    }

    /// Stops waiting for the last candidate address. [`UNACKED_MAX`] still applies.
    pub(super) fn end_pause(&mut self, now: Time) {
        self.next_change = self.next_change.min(now);
    }

    /// Returns whether the peer has recently appeared at a new address.
    pub(super) fn has_just_changed(&self, now: Time) -> bool {
        self.next_change > Time::ZERO && now < self.next_change + AFTER_ADDRESS_CHANGE
    }

    /// Handles a PATH packet.
    pub(super) fn on_message(
        &mut self,
        now: Time,
        from: Route,
        message: PathMessage,
    ) -> PathAction {
        match message {
            PathMessage::Challenge(nonce) => {
                if self.responses.len() < RESPONSES_MAX && self.spend_credit() {
                    self.responses.push((from, nonce));
                }
                PathAction::Keep
            }
            PathMessage::Response(nonce) => self.on_response(now, from, nonce),
        }
    }

    fn on_response(&mut self, now: Time, from: Route, nonce: u64) -> PathAction {
        let is_late = self.abandoned_nonce(&from) == Some(nonce);
        let change = (self.change.as_mut()).filter(|it| from.has_peer_of(&it.candidate));
        if !is_late
            && !change
                .as_ref()
                .is_some_and(|it| it.nonce == nonce && it.challenges > 0)
        {
            return PathAction::Keep;
        }
        self.abandoned = None;
        if from.has_path_of(&self.current) {
            let old = std::mem::replace(&mut self.current, from);
            (self.change, self.unanswered) = (None, 0);
            self.refund();
            return if old.has_peer_of(&from) {
                PathAction::Keep
            } else {
                PathAction::Rebound
            };
        }
        let Some(change) = change else {
            // The old path must be probed again, and this packet may start that. The backoff stays,
            // or the next response would be late too.
            self.end_pause(now);
            return PathAction::Keep;
        };
        (change.kind, self.unanswered) = (ChangeKind::Responded, 0);
        (change.challenge_due, change.due) = (false, change.old_until);
        self.move_if_old_is_silent(now)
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
        if change.challenges < change.paid.unwrap_or(CHALLENGES_MAX) {
            change.challenge_due = true;
            change.due = now + challenge_timeout;
            return PathAction::Keep;
        }
        self.unanswered = self.unanswered.saturating_add(1);
        self.abandon()
    }

    /// Returns the deadline of the path timer.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.change.as_ref().map(|change| change.due)
    }

    /// Returns whether a path validation is in progress.
    pub(crate) fn is_changing(&self) -> bool {
        self.change.is_some()
    }

    /// Returns whether a PATH packet is queued.
    pub(crate) fn has_message(&self) -> bool {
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
    pub(crate) fn may_send(&self, len: u64, challenge_bytes: u64) -> bool {
        self.unvalidated().is_none_or(|change| {
            let challenges = u64::from(CHALLENGES_MAX.saturating_sub(change.challenges));
            let wanted = len.saturating_add(challenges * challenge_bytes);
            change.sent.saturating_add(wanted) <= change.received.saturating_mul(AMPLIFICATION_MAX)
        })
    }

    /// Returns the route for a reset of `len` bytes. That is the last validated one if the
    /// anti-amplification limit rules out the current one.
    pub(crate) fn route_for_reset(&self, len: u64) -> Route {
        let limited = self.unvalidated().filter(|_| !self.may_send(len, 0));
        limited.map_or(self.current, |change| change.old)
    }

    /// Counts `len` sent bytes toward the anti-amplification limit.
    pub(super) fn on_sent(&mut self, len: u64) {
        if let Some(change) = &mut self.change
            && change.kind == ChangeKind::Rebound
        {
            change.sent = change.sent.saturating_add(len);
        }
    }

    /// Returns whether the address in use has yet to respond to its challenge.
    pub(crate) fn is_unvalidated(&self) -> bool {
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
