//! Packetization-layer path MTU discovery (RFC 8899; docs/spec/WIRE.md, "Sizes").
//!
//! | State | Event | Next state |
//! |---|---|---|
//! | Base size | Enough data is queued | Searching |
//! | Searching | A probe is acknowledged | Searching, with that size in use |
//! | Searching | The last size to try is lost three times | Done |
//! | Done | 600 s pass | Searching, from the smallest failed size |
//! | Any | After a timeout, only the small probe arrives | Suspected: data uses the base size |
//! | Suspected | A packet of the old size arrives | The old size is used again |
//! | Suspected | 16 probes of the old size are lost, or 128 if data is too | Black hole: the base size for 60 s |
//!
//! A path is assumed to carry [`BASE`] bytes, until [`below_base`] finds otherwise. One probe is
//! sent at a time, and only if it is small relative to the queued data and the congestion window,
//! so short exchanges never probe. Probes carry no data, and their loss is no sign of congestion.
//!
//! The search tries the size of Ethernet or loopback, then that of jumbo frames, then the largest
//! that both sides accept. After a loss it bisects the common sizes, and then the remaining
//! interval.
//!
//! Only an ACK raises the size. The size falls only if the local host refuses a datagram, or if
//! small packets arrive while large ones do not. Loss alone never lowers it, and neither does ICMP.
//!
//! Invariant: `refused` is strictly decreasing and stays above `size`. The path MTU is at least
//! `size`, and less than the last entry of `refused`.

mod below_base;

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::reach::PathClass;
use crate::time::Time;
use crate::wire::PacketNumber;

/// The initial maximum datagram size in bytes (RFC 8899 s5.1.2, BASE_PLPMTU).
const BASE: u16 = 1_200;
/// The lowest value to which the maximum datagram size can fall (RFC 8899 s5.1.2, MIN_PLPMTU).
pub(super) const FLOOR: u16 = 548;
/// The first size to probe: Ethernet's 1,500 bytes less the IP and UDP headers.
const ETHERNET_V4: u16 = 1_472;
const ETHERNET_V6: u16 = 1_452;
/// The first size to probe on loopback. Every system supports this size. Larger datagrams cost less
/// per byte, but a local relay may forward them to a network as fragments. So larger sizes are used
/// only if the RTT is very low.
const LOOPBACK: u16 = 16_336;
/// The packet size over TCP, except on loopback. Headers then cost about 1%, and a packet still
/// crosses a slow link in time.
const OVER_TCP: u16 = 4_096;
/// Common path MTUs as UDP payloads: the IPv6 minimum, WireGuard, PPPoE and IPv6, Ethernet, and
/// jumbo frames. The Ethernet and jumbo sizes are each followed by a size [`PRECISION`] bytes
/// larger. If that larger probe is lost, the search can end without bisecting.
const COMMON_SIZES: [u16; 8] = [1_232, 1_392, 1_420, 1_452, 1_472, 1_488, 8_972, 8_988];
/// The size of a jumbo frame. Few paths carry it, so it is probed only after the first, smaller
/// probe has been acknowledged.
const JUMBO: u16 = 8_972;
/// The search ends within this many bytes of the path MTU.
const PRECISION: u16 = 16;
/// How often a size is tried before it counts as too large (RFC 8899 s5.1.2, MAX_PROBES).
const TRIES_MAX: u8 = 3;
/// A probe is worthwhile if the queued data fills this many datagrams of the probed size.
const WORTHWHILE: u64 = 4;
/// The congestion window must hold this many datagrams of the probed size, so that a probe delays
/// little data.
const WINDOW_SHARE: u64 = 8;
/// The time after which a finished search probes again for a larger MTU (RFC 8899 s5.1.1,
/// PMTU_RAISE_TIMER).
const RAISE_INTERVAL: Duration = Duration::from_mins(10);
/// This many lost MTU probes in a row confirm a suspected black hole. At 30% random loss, one in
/// 200 million suspicions is confirmed wrongly. While the probes run, data is sent in datagrams of
/// [`BASE`] bytes.
const BLACK_HOLE_PROBES: u8 = 16;
/// The same if small packets are lost too. A policer drops both, but its tokens seldom last for a
/// large one.
const LOSSY_BLACK_HOLE_PROBES: u8 = 128;
/// After this many packets larger than `BASE` are lost with none acknowledged, a probe checks
/// whether the path still carries the current MTU.
const LOST_LARGE_MAX: u8 = 16;
/// The time after an MTU black hole during which no larger MTU is probed.
const COOL_DOWN: Duration = Duration::from_secs(60);

/// The datagram size in use, and the state of the search for a larger one.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Mtu {
    size: u16,
    /// The size to fall back to: [`BASE`], or [`FLOOR`] on a path that does not carry [`BASE`].
    base: u16,
    /// The number of lost packets with a size above [`FLOOR`] and up to [`BASE`]. The ACK of any
    /// packet larger than [`FLOOR`] resets it.
    lost_above_floor: u8,
    /// Whether this path has been suspected of not carrying [`BASE`] before.
    was_base_suspected: bool,
    /// The first size to probe.
    likely: u16,
    /// The largest size that both sides allow.
    ceiling: u16,
    /// Loopback loses no packets, so probes there need no spare congestion window.
    is_loopback: bool,
    /// The sizes that were lost or refused by the local host, in decreasing order.
    refused: Vec<Refused>,
    /// The size of the probe in flight.
    in_flight: Option<u16>,
    /// The search sends no probe before this time.
    next_search_at: Time,
    suspicion: Suspicion,
    /// The number of the newest packet larger than [`BASE`], excluding MTU probes. It is cleared
    /// when that packet, or a later large one, is acknowledged.
    newest_large: Option<PacketNumber>,
    /// The number of lost packets larger than [`BASE`]. The ACK of such a packet resets it.
    lost_large: u8,
    /// Whether a packet of the base size has been lost during the test of a larger size.
    loses_small: bool,
    black_holes: u64,
    /// The application has a datagram that exceeds the current size, so probes are sent regardless
    /// of their cost.
    is_wanted: bool,
}

/// A datagram size that was lost or refused by the local host, and how many times it was tried.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Refused {
    size: u16,
    tries: u8,
}

/// The state of detecting whether the path has stopped carrying datagrams of the current MTU.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Suspicion {
    None,
    /// A probe timeout has expired since a full-size packet was last acknowledged. `from` is the
    /// number of the first packet sent after that timeout.
    Stalled {
        from: PacketNumber,
    },
    /// Smaller packets arrive, but that does not yet show that full-size packets are dropped. One
    /// probe checks the current MTU.
    Checking,
    /// Only small packets have arrived. Data uses the base size, while probes test the previous
    /// `size`.
    Testing {
        size: u16,
        lost: u8,
    },
}

/// The sender's state, from which to decide whether a probe is worth its cost.
#[derive(Clone, Copy, Debug)]
pub(super) struct SenderState {
    /// The bytes queued and not yet sent.
    pub waiting: u64,
    /// The congestion window in bytes.
    pub cwnd: u64,
    /// The peer's RTT is as low as on loopback.
    pub is_near: bool,
}

impl Mtu {
    /// Creates the state for the peer at `remote`. `peer_max` is the largest datagram that the peer
    /// accepts, and `own_max` the largest that this side sends.
    pub(super) fn new(remote: SocketAddr, peer_max: u16, own_max: u16) -> Self {
        let class = PathClass::of(remote);
        let ceiling = peer_max.min(own_max).max(BASE);
        let likely = match class {
            PathClass::Loopback => LOOPBACK,
            PathClass::Ipv4 => ETHERNET_V4,
            PathClass::Ipv6 => ETHERNET_V6,
        };
        Mtu {
            size: BASE,
            base: BASE,
            lost_above_floor: 0,
            was_base_suspected: false,
            likely,
            ceiling,
            is_loopback: class.is_loopback(),
            refused: Vec::new(),
            in_flight: None,
            next_search_at: Time::ZERO,
            suspicion: Suspicion::None,
            newest_large: None,
            lost_large: 0,
            loses_small: false,
            black_holes: 0,
            is_wanted: false,
        }
    }

    /// Returns the current maximum size of a data packet.
    pub(super) fn size(&self) -> u16 {
        self.size
    }

    /// Returns the number of confirmed black holes.
    pub(super) fn black_holes(&self) -> u64 {
        self.black_holes
    }

    /// Returns the size of the next packet after `timeouts` consecutive probe timeouts.
    ///
    /// The first timeout sends one full packet and one of the base size, whose ACKs show which
    /// sizes still pass. Later timeouts use only the base size, because the path may deliver only
    /// one packet, which must then not be too large.
    pub(super) fn timeout_probe_size(&self, timeouts: u32) -> u16 {
        match self.suspicion {
            _ if timeouts > 1 => self.base,
            Suspicion::Stalled { from } if self.newest_large >= Some(from) => self.base,
            _ => self.size,
        }
    }

    /// Returns whether the next probe tests for a black hole, rather than for a larger size.
    pub(super) fn is_size_suspect(&self) -> bool {
        matches!(
            self.suspicion,
            Suspicion::Testing { .. } | Suspicion::Checking
        )
    }

    // --- the search for a larger MTU ---

    /// Makes the search for a larger MTU run to its end regardless of cost. This is used when the
    /// application has a datagram that is within the peer's limit, but exceeds the current MTU.
    pub(super) fn want_larger(&mut self) {
        self.is_wanted = true;
    }

    /// Returns false if [`Mtu::next_probe`] has no reason to probe, with `waiting` unsent bytes.
    #[inline]
    pub(super) fn may_probe(&self, waiting: u64) -> bool {
        self.is_wanted
            || self.suspicion != Suspicion::None
            || waiting >= WORTHWHILE * u64::from(self.size)
    }

    /// Returns the next size to probe, if a probe is worth its cost now.
    pub(super) fn next_probe(&self, now: Time, sender: SenderState) -> Option<u16> {
        if self.in_flight.is_some() {
            return None;
        }
        if let Suspicion::Testing { size, .. } = self.suspicion {
            let is_worthwhile = sender.waiting >= WORTHWHILE * u64::from(self.base);
            return (self.is_wanted || is_worthwhile || self.is_testing_base()).then_some(size);
        }
        if self.suspicion == Suspicion::Checking {
            return Some(self.size);
        }
        let is_little = sender.waiting < WORTHWHILE * u64::from(self.size) && !self.is_wanted;
        if is_little || now < self.next_search_at {
            return None;
        }
        let size = self.cap_on_loopback(self.wanted()?, sender);
        (size > self.size && self.is_affordable(size, sender)).then_some(size)
    }

    /// Caps a probe on loopback at [`LOOPBACK`]. The cap is lifted if the application needs a
    /// larger size, or if the RTT is low and the congestion window is large enough.
    fn cap_on_loopback(&self, size: u16, sender: SenderState) -> u16 {
        let fits = sender.is_near && sender.cwnd >= WORTHWHILE * u64::from(size);
        if self.is_loopback && !fits && !self.is_wanted {
            size.min(LOOPBACK)
        } else {
            size
        }
    }

    fn is_affordable(&self, size: u16, sender: SenderState) -> bool {
        if self.is_wanted {
            return true;
        }
        if self.is_loopback {
            return sender.waiting >= WORTHWHILE * u64::from(self.size);
        }
        sender.waiting >= WORTHWHILE * u64::from(size)
            && sender.cwnd >= WINDOW_SHARE * u64::from(size)
    }

    /// Returns the most informative size to probe. The search goes up until a size fails, and then
    /// bisects. Finally it retries the smallest failed size, whose loss may have been random.
    fn wanted(&self) -> Option<u16> {
        let Some(refused) = self.refused.last() else {
            let up = [self.likely, JUMBO, self.ceiling];
            let up = up.map(|size| size.min(self.ceiling));
            return up.into_iter().find(|size| *size > self.size);
        };
        if refused.size - self.size <= PRECISION {
            return Some(refused.size);
        }
        let candidates = COMMON_SIZES
            .into_iter()
            .filter(|common| self.is_between(*common, refused.size));
        let middle = candidates.clone().count() / 2;
        let halfway = self.size + (refused.size - self.size) / 2;
        Some(candidates.clone().nth(middle).unwrap_or(halfway))
    }

    fn is_between(&self, size: u16, refused: u16) -> bool {
        self.size < size && size < refused
    }

    /// Records that a probe of this size was sent.
    pub(super) fn on_probe_sent(&mut self, size: u16) {
        self.in_flight = Some(size);
    }

    /// Handles the ACK of a probe of this size. Returns true if the MTU changed.
    pub(super) fn on_probe_acked(&mut self, size: u16) -> bool {
        self.clear_in_flight(size);
        if self.suspicion == Suspicion::Checking && size >= self.size {
            self.suspicion = Suspicion::None;
        }
        if size <= self.size || self.is_testing_above(size) {
            return false;
        }
        self.use_size(size);
        true
    }

    /// Handles the loss of a probe of this size. Returns true if the MTU changed.
    pub(super) fn on_probe_lost(&mut self, now: Time, size: u16) -> bool {
        self.clear_in_flight(size);
        let is_check = self.suspicion == Suspicion::Checking && size == self.size;
        match self.suspicion {
            _ if is_check => {
                self.suspicion = Suspicion::Testing { size, lost: 1 };
                self.size = self.base;
            }
            Suspicion::Testing { size: tested, lost } if tested == size => {
                self.suspicion = Suspicion::Testing {
                    size,
                    lost: lost + 1,
                };
                // The first probe may share its fate with the packets of an outage.
                self.loses_small &= lost > 1;
                let enough = if self.loses_small {
                    LOSSY_BLACK_HOLE_PROBES
                } else {
                    BLACK_HOLE_PROBES
                };
                if lost + 1 >= enough {
                    self.confirm_black_hole(now, size);
                }
            }
            _ => self.refuse(now, size, 1),
        }
        is_check
    }

    /// Handles the local host's refusal to send a datagram of this size, which needs no
    /// confirmation by probes. Returns true if the MTU changed.
    pub(super) fn on_local_refusal(&mut self, now: Time, size: u16) -> bool {
        self.clear_in_flight(size);
        if size <= FLOOR {
            return false;
        }
        if size <= self.base {
            self.base = FLOOR;
        }
        let falls = size <= self.size;
        if falls {
            self.size = self.base;
        }
        let settles =
            matches!(self.suspicion, Suspicion::Testing { size: tested, .. } if tested == size);
        if falls || settles {
            self.suspicion = Suspicion::None;
            self.next_search_at = Time::ZERO;
            self.refused.clear();
        }
        self.newest_large = None;
        self.refuse(now, size, TRIES_MAX);
        falls
    }

    /// Restarts discovery from the base size, because the path has changed.
    pub(super) fn on_new_path(&mut self) {
        (self.base, self.size) = (BASE, BASE);
        (self.lost_above_floor, self.was_base_suspected) = (0, false);
        self.refused.clear();
        self.in_flight = None;
        self.next_search_at = Time::ZERO;
        self.suspicion = Suspicion::None;
        self.newest_large = None;
        self.lost_large = 0;
    }

    /// Uses a fixed size on a new path, because TCP segments the packets itself.
    pub(super) fn use_tcp_size(&mut self) {
        self.size = self.likely.max(OVER_TCP).min(self.ceiling);
        self.base = self.size;
    }

    /// Forgets the packets in flight after the peer's port has changed. They went to the old port,
    /// so their loss is no evidence about the MTU.
    pub(super) fn on_rebound(&mut self) {
        self.in_flight = None;
        self.newest_large = None;
        self.lost_large = 0;
        if matches!(
            self.suspicion,
            Suspicion::Stalled { .. } | Suspicion::Checking
        ) {
            self.suspicion = Suspicion::None;
        }
    }

    fn clear_in_flight(&mut self, size: u16) {
        self.in_flight = self.in_flight.filter(|probed| *probed != size);
    }

    fn use_size(&mut self, size: u16) {
        if size >= BASE {
            self.base = BASE;
        }
        self.size = size;
        self.suspicion = Suspicion::None;
        self.next_search_at = Time::ZERO;
        while self
            .refused
            .last()
            .is_some_and(|refused| refused.size <= size)
        {
            self.refused.pop();
        }
    }

    /// Records that datagrams of `size` bytes failed `tries` times. The MTU search pauses once the
    /// smallest failed size has been tried often enough, and is within [`PRECISION`] of the current
    /// MTU.
    fn refuse(&mut self, now: Time, size: u16, tries: u8) {
        match self.refused.last_mut() {
            Some(least) if least.size == size => least.tries = least.tries.saturating_add(tries),
            Some(least) if least.size < size => return,
            _ if size <= self.size => return,
            _ => self.refused.push(Refused { size, tries }),
        }
        let is_over = self
            .refused
            .last()
            .is_some_and(|least| least.tries >= TRIES_MAX && least.size - self.size <= PRECISION);
        if is_over {
            self.next_search_at = now + RAISE_INTERVAL;
            self.is_wanted = false;
        }
    }

    // --- black holes ---

    /// Records a sent packet of `size` bytes, other than an MTU probe.
    pub(super) fn on_sent(&mut self, number: PacketNumber, size: u16) {
        if size > self.base {
            self.newest_large = Some(number);
        }
    }

    /// Records a probe timeout. `next` is the number of the first packet sent after the timeout.
    pub(super) fn on_timeout(&mut self, next: PacketNumber) {
        if self.size <= self.base || self.newest_large.is_none() {
            return;
        }
        if self.suspicion == Suspicion::None {
            self.suspicion = Suspicion::Stalled { from: next };
        }
    }

    /// Returns whether a packet larger than the base size was lost since one was acknowledged.
    pub(super) fn has_lost_large(&self) -> bool {
        self.lost_large > 0
    }

    /// Records the loss of a packet with this many bytes of stream data.
    pub(super) fn on_data_lost(&mut self, bytes: u64) {
        self.loses_small |= (1..self.base.into()).contains(&bytes);
    }

    /// Counts lost packets larger than the base size. This detects a black hole even if ACKs of
    /// small packets keep the probe timeout from expiring.
    pub(super) fn on_lost(&mut self, packets: u32) {
        let packets = u8::try_from(packets).unwrap_or(u8::MAX);
        self.lost_large = self.lost_large.saturating_add(packets);
        let is_in_use = self.size > self.base && self.suspicion == Suspicion::None;
        if is_in_use && self.lost_large >= LOST_LARGE_MAX {
            self.suspicion = Suspicion::Checking;
        }
    }

    /// Handles an ACK. Of the packets that it acknowledges, `newest` is the highest number and
    /// `largest` is the greatest size in bytes. Returns true if the MTU changed.
    #[inline]
    pub(super) fn on_acked(&mut self, newest: PacketNumber, largest: u16) -> bool {
        if largest > self.base {
            self.lost_large = 0;
            if Some(newest) >= self.newest_large {
                self.newest_large = None;
            }
        }
        match self.suspicion {
            Suspicion::None => false,
            Suspicion::Testing { size, .. } if largest >= size => {
                self.use_size(size);
                true
            }
            Suspicion::Testing { .. } => false,
            Suspicion::Stalled { .. } | Suspicion::Checking if largest >= self.size => {
                self.suspicion = Suspicion::None;
                false
            }
            Suspicion::Checking => false,
            Suspicion::Stalled { from } => {
                let some_pass = newest >= from && self.newest_large >= Some(from);
                // The acknowledged packet is larger than the base size, but smaller than the
                // current MTU. Perhaps no larger packet was sent, so probe before lowering the MTU.
                if some_pass && largest > self.base {
                    self.suspicion = Suspicion::Checking;
                }
                let small_ones_pass = some_pass && largest <= self.base;
                if small_ones_pass {
                    self.suspicion = Suspicion::Testing {
                        size: self.size,
                        lost: 0,
                    };
                    self.size = self.base;
                }
                small_ones_pass
            }
        }
    }

    fn is_testing_above(&self, size: u16) -> bool {
        matches!(self.suspicion, Suspicion::Testing { size: tested, .. } if size < tested)
    }

    fn confirm_black_hole(&mut self, now: Time, size: u16) {
        self.suspicion = Suspicion::None;
        self.black_holes = self.black_holes.saturating_add(1);
        self.refused.clear();
        self.refuse(now, size, TRIES_MAX);
        self.next_search_at = now + COOL_DOWN;
    }
}

#[cfg(test)]
mod tests;
