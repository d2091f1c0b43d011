//! Tracks received packet numbers, and decides when to send an ACK (docs/spec/WIRE.md, "When to
//! acknowledge"; RFC 9293 s3.8.6.3, RFC 9000 s13.2).
//!
//! The packet number just before the peer's first one counts as received, so the set of received
//! numbers is never empty. The replay floor is the lowest number still tracked. Numbers below it
//! always count as duplicates.

pub(super) mod imm;
mod ping_pong;
mod recent;
pub(super) mod request;
mod steady;

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::limits::{DEFAULT_ACK_DELAY, RECEIVED_RANGES_MAX};
use crate::range_set::RangeSet;
use crate::recovery::STEADY_ACK_DELAY;
use crate::time::{Nanos, Time};
use crate::wire::{Clock, Ecn, EcnCounts, PacketNumber, Transport, TruncatedNumber, len_u64};
use ping_pong::PingPong;
use recent::RecentRanges;
use steady::Steady;

/// An ACK is sent immediately once more than this many packets are unacknowledged.
const PACKETS_MAX: u32 = 64;
/// An ACK is sent immediately once more than this many bytes are unacknowledged. The value equals
/// two GSO batches. A sender on a local path starts to delay small writes at twice this many bytes
/// in flight (`outbound/coalesce.rs`).
const BYTES_MAX: u64 = 128 << 10;
/// Until this many packets have been received, every second DATA packet is acknowledged
/// immediately, because the sender's congestion window is still small and grows with each ACK.
const EAGER_PACKETS: u64 = 16;
/// If at most this many bytes are unacknowledged, an ACK that the sender asked to get immediately
/// may wait briefly, so that the application's response can carry it. More data suggests a bulk
/// sender that is blocked until the ACK arrives.
const HELD_BYTES_MAX: u64 = 1_200;
/// In a smaller receive window, a steady sender would miss the room that a held update offers.
const HELD_UPDATE_WINDOW_MIN: u64 = 32 << 10;
/// The minimum delay of a delayed ACK.
const DELAY_MIN: Nanos = Nanos::of(Duration::from_millis(1));

/// Whether a packet number has been received before.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PacketStatus {
    /// The number has not been received.
    New,
    /// The number was received before, or is too old to be tracked (below the replay floor).
    Duplicate,
}

/// The properties of a new packet, or a run of consecutive ones, that decide when to acknowledge.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReceivedPackets {
    /// The number of the first packet.
    pub number: PacketNumber,
    /// The number of packets.
    pub count: u32,
    /// The total size of the datagrams, in bytes.
    pub size: usize,
    /// Whether they are DATA packets.
    pub(crate) is_data: bool,
    /// Whether the last has PSH, so that no more data is expected now.
    pub is_pushed: bool,
    /// An immediate ACK is needed. That is the case for the IMM (immediate ACK) and FIN flags, for
    /// PROBE and PATH packets, and for data that opens or fills a gap in the stream.
    pub ack_immediately: bool,
    /// It is a repair packet that restored nothing, whose ACK can wait for an outgoing packet.
    pub may_wait: bool,
    /// The ECN codepoint that all of the packets carry.
    pub ecn: Option<Ecn>,
}

/// The received packet numbers, and the state of the pending ACK.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Acks {
    received: RangeSet,
    recent: RecentRanges,
    floor: PacketNumber,
    largest: PacketNumber,
    largest_at: Time,
    packets: u64,
    unacked_packets: u32,
    unacked_data: u32,
    unacked_bytes: u64,
    /// The last packet had a congestion mark (CE).
    marked: bool,
    /// The ECN counts to report to the sender.
    ecn: EcnCounts,
    pending: PendingAck,
    ping_pong: PingPong,
    /// `None` if the peer does not request the ACKs of a steady transfer.
    steady: Option<Steady>,
    max_delay: Nanos,
    next_ack_number: u64,
    dropped: bool,
}

/// When the pending ACK must be sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum PendingAck {
    Nothing,
    By(Time),
    /// Like `By`, but the next packet of a steady transfer may postpone it.
    UnlessMore(Time),
    /// The sender needs an immediate ACK, but [`Acks::hold`] may delay it.
    Requested,
    Now,
}

impl Acks {
    /// Creates the initial state, given the peer's first packet number.
    pub(super) fn new(first: PacketNumber, max_delay: Duration) -> Self {
        let mut received = RangeSet::new();
        received.insert(first.prev().get()..first.get());
        Acks {
            received,
            recent: RecentRanges::default(),
            floor: first.prev(),
            largest: first.prev(),
            largest_at: Time::ZERO,
            packets: 0,
            unacked_packets: 0,
            unacked_data: 0,
            unacked_bytes: 0,
            marked: false,
            ecn: EcnCounts::default(),
            pending: PendingAck::Nothing,
            ping_pong: PingPong::default(),
            steady: None,
            max_delay: Nanos::of(max_delay),
            next_ack_number: 1,
            dropped: false,
        }
    }

    /// Records that the peer has negotiated the ACKs of steady transfers.
    pub(super) fn allow_steady(&mut self) {
        self.steady = Some(Steady::default());
    }

    /// Returns the largest packet number received. Before any packet has arrived, this is the
    /// peer's first packet number minus one.
    pub(super) fn largest(&self) -> PacketNumber {
        self.largest
    }

    /// Expands a truncated packet number relative to the largest one received (RFC 9000 A.3).
    pub(super) fn expand(&self, number: TruncatedNumber) -> PacketNumber {
        number.expand(self.largest().next())
    }

    /// Returns whether this packet number is new or a duplicate.
    pub(super) fn status(&self, number: PacketNumber) -> PacketStatus {
        let is_old = number <= self.largest()
            && (number < self.floor || self.received.contains(number.get()));
        match is_old {
            true => PacketStatus::Duplicate,
            false => PacketStatus::New,
        }
    }

    /// Returns whether the connection is in its initial phase, in which every second DATA packet is
    /// acknowledged immediately. During that phase, packets must be recorded one at a time.
    pub(super) fn is_eager(&self) -> bool {
        self.packets < EAGER_PACKETS
    }

    /// Records new packets whose contents were fully accepted, and schedules their ACK.
    ///
    /// A short `srtt` shortens the ACK delay. `window` is this side's receive window in bytes.
    #[inline(always)]
    pub(super) fn on_received(
        &mut self,
        now: Time,
        received: ReceivedPackets,
        srtt: Option<Nanos>,
        window: u64,
    ) {
        let largest = self.largest();
        let in_order = received.number == largest.next();
        if let Some(steady) = self.steady.as_mut().filter(|_| received.is_data) {
            match received.is_pushed {
                true => steady.is_flowing = false,
                false => steady.on_packet(
                    now,
                    in_order.then(|| now.since(self.largest_at)),
                    self.unacked_packets == 0,
                ),
            }
        }
        if received.number > largest {
            self.largest_at = now;
        }
        let count = u64::from(received.count);
        let end = received.number.get() + count;
        self.received.insert(received.number.get()..end);
        self.largest = largest.max(PacketNumber::new(end - 1));
        if !in_order {
            self.on_out_of_order(received.number.get()..end);
        }
        self.packets += count;
        self.unacked_packets += received.count;
        self.unacked_data += if received.is_data { received.count } else { 0 };
        self.unacked_bytes += len_u64(received.size);
        self.ecn.add(received.ecn, received.count);
        let first_ce = self.is_first_mark(received.ecn);
        let many = self.unacked_packets > PACKETS_MAX
            || self.unacked_bytes > BYTES_MAX.min(window / 4)
            || (self.packets <= EAGER_PACKETS && self.unacked_data >= 2);
        let expects_response = received.is_data && self.ping_pong.on_received(now);
        if first_ce || many {
            self.schedule_now();
        } else if received.ack_immediately || !in_order {
            self.on_ack_requested();
        } else if expects_response && self.unacked_bytes <= HELD_BYTES_MAX {
            self.schedule_by(now.plus(self.longest_delay().max(self.delay(srtt))));
        } else if let Some(steady) = self.holding().filter(|_| received.is_data) {
            self.schedule_unless_more(steady.deadline(now, self.delay(srtt)));
        } else if received.may_wait && self.max_delay == Nanos::of(DEFAULT_ACK_DELAY) {
            // The ACK of the data restarts the sender's probe timer, which leaves this much time.
            let third = srtt.map_or(Nanos::ZERO, |it| it / 3).min(STEADY_ACK_DELAY);
            self.schedule_by(now.plus(third.max(self.delay(srtt))));
        } else {
            self.schedule_by(now.plus(self.delay(srtt)));
        }
    }

    /// Returns the steady transfer for which ACKs wait. They never do if the application has chosen
    /// a shorter or longer ACK delay.
    fn holding(&self) -> Option<&Steady> {
        self.steady
            .as_ref()
            .filter(|it| it.is_flowing && self.max_delay == Nanos::of(DEFAULT_ACK_DELAY))
    }

    fn schedule_unless_more(&mut self, at: Time) {
        if let PendingAck::Nothing | PendingAck::UnlessMore(_) = self.pending {
            self.pending = PendingAck::UnlessMore(at);
        }
    }

    /// Schedules an ACK that tells the peer what the application has read. `window` is this side's
    /// receive window in bytes.
    pub(super) fn schedule_update(&mut self, now: Time, window: u64) {
        match self.holding().filter(|_| window >= HELD_UPDATE_WINDOW_MIN) {
            Some(_) if self.is_pending() => {}
            Some(steady) => {
                self.schedule_unless_more(now.plus(steady.pause_max().max(self.max_delay)))
            }
            None => self.schedule_by(now.plus(self.max_delay)),
        }
    }

    /// Returns the longest pause that is normal for the incoming data.
    pub(super) fn pause_max(&self) -> Duration {
        self.steady
            .as_ref()
            .map_or(Duration::ZERO, |it| it.pause_max().duration())
    }

    /// Returns when the largest number arrived, if that is to be reported.
    #[inline]
    pub(super) fn arrival(&self) -> Option<Clock> {
        self.is_steady().then(|| Clock::at(self.largest_at))
    }

    /// Returns whether the next packet is the third after a gap, which its sender needs in order to
    /// declare a loss (RFC 9002 s6.1.1).
    pub(super) fn next_proves_loss(&self) -> bool {
        self.ranges()
            .next()
            .is_some_and(|it| it.end().since(*it.start()) == 1)
    }

    /// Returns whether the peer has announced more data, and requests the ACKs that it needs.
    #[inline]
    pub(super) fn is_steady(&self) -> bool {
        self.steady.as_ref().is_some_and(|it| it.is_flowing)
    }

    /// Records that this side sent data, in order to detect request-response traffic.
    pub(super) fn on_data_sent(&mut self, now: Time) {
        self.ping_pong.on_sent(now, self.longest_delay());
    }

    /// Returns the ACK delay for request-response traffic: the announced maximum, less a quarter in
    /// case the timer fires late.
    fn longest_delay(&self) -> Nanos {
        self.max_delay - self.max_delay / 4
    }

    /// Returns the usual ACK delay: a quarter of the RTT, within the minimum and maximum.
    fn delay(&self, srtt: Option<Nanos>) -> Nanos {
        let quarter = srtt.map_or(self.max_delay, |srtt| srtt / 4);
        self.max_delay.min(quarter.max(DELAY_MIN))
    }

    /// Returns whether this packet has an ECN congestion mark (CE) and the previous packet did not
    /// (RFC 9000 s13.2.1).
    fn is_first_mark(&mut self, ecn: Option<Ecn>) -> bool {
        let marked = ecn == Some(Ecn::Ce);
        let first = marked && !self.marked;
        self.marked = marked;
        first
    }

    /// Handles numbers that were just inserted, and did not directly follow the largest one.
    #[cold]
    fn on_out_of_order(&mut self, numbers: Range<u64>) {
        let is_own = |(_, it): &(usize, Range<u64>)| it.start <= numbers.start;
        if let Some((depth, range)) = self.received.iter().rev().enumerate().find(is_own) {
            if range == numbers {
                self.recent.on_new_range();
            }
            self.recent.on_reordered(depth);
        }
        self.forget_oldest_range();
    }

    /// Drops the oldest ranges of received numbers if there are too many. The replay floor rises
    /// past them, so that a dropped number never counts as new.
    fn forget_oldest_range(&mut self) {
        while self.received.len() > RECEIVED_RANGES_MAX {
            if let Some(range) = self.received.pop_first() {
                self.floor = self.floor.max(PacketNumber::new(range.end));
            }
        }
    }

    /// Drops the received packet numbers below `oldest`, because the sender no longer tracks those
    /// packets (docs/spec/WIRE.md, DATA `aux`).
    #[inline]
    pub(super) fn raise_floor(&mut self, oldest: PacketNumber) {
        let floor = oldest.min(self.largest());
        if floor > self.floor {
            self.floor = floor;
            self.received.remove_below(floor.get());
        }
    }

    /// Schedules an immediate ACK to tell the peer that data was dropped for lack of buffer space.
    pub(super) fn on_dropped(&mut self) {
        self.dropped = true;
        self.schedule_now();
    }

    /// Handles the sender's request for an immediate ACK.
    fn on_ack_requested(&mut self) {
        if self.pending != PendingAck::Now {
            self.pending = PendingAck::Requested;
        }
    }

    /// Briefly delays a requested ACK for a small message, so that the application's response can
    /// carry it.
    pub(super) fn hold(&mut self, now: Time) {
        if matches!(self.pending, PendingAck::Requested) && self.unacked_bytes <= HELD_BYTES_MAX {
            self.pending = PendingAck::By(now.plus(DELAY_MIN));
        }
    }

    /// Schedules an immediate ACK.
    pub(super) fn schedule_now(&mut self) {
        self.pending = PendingAck::Now;
    }

    /// Schedules an ACK for `at` at the latest.
    pub(super) fn schedule_by(&mut self, at: Time) {
        self.pending = match self.pending {
            PendingAck::Nothing => PendingAck::By(at),
            PendingAck::By(earlier) | PendingAck::UnlessMore(earlier) => {
                PendingAck::By(earlier.min(at))
            }
            PendingAck::Requested | PendingAck::Now => self.pending,
        };
    }

    /// Returns whether an ACK must be sent now, even if no other packet can carry it.
    pub(super) fn is_due(&self, now: Time) -> bool {
        match self.pending {
            PendingAck::Nothing => false,
            PendingAck::By(at) | PendingAck::UnlessMore(at) => at <= now,
            PendingAck::Requested | PendingAck::Now => true,
        }
    }

    /// Returns whether an ACK is pending, so that any outgoing packet should carry it.
    pub(super) fn is_pending(&self) -> bool {
        !matches!(self.pending, PendingAck::Nothing)
    }

    /// Returns when the delayed ACK is due.
    pub(super) fn deadline(&self) -> Option<Time> {
        match self.pending {
            PendingAck::By(at) | PendingAck::UnlessMore(at) => Some(at),
            PendingAck::Nothing | PendingAck::Requested | PendingAck::Now => None,
        }
    }

    /// Records a trial that directly follows the known numbers, so that it leaves no gap for every
    /// later ACK to describe. It is reported only once a higher number has been accepted.
    pub(super) fn on_trial(&mut self, number: PacketNumber) {
        if number > self.largest && self.received.contains(number.prev().get()) {
            self.received.insert(number.get()..number.next().get());
        }
    }

    /// Returns the ranges of packet numbers to report, highest first.
    pub(super) fn ranges(&self) -> impl Iterator<Item = RangeInclusive<PacketNumber>> + '_ {
        let ranges = self.received.iter().rev();
        ranges
            .map(|it| PacketNumber::new(it.start)..=PacketNumber::new(it.end - 1).min(self.largest))
    }

    /// Returns how many of the highest ranges the next block reports.
    pub(super) fn recent_ranges(&self, transport: Transport) -> usize {
        match transport {
            Transport::Udp => self.recent.repeated(),
            // TCP loses no ACK.
            Transport::Tcp => self.recent.unreported(),
        }
    }

    /// Returns the range to report if there is only one, as there is while no packet is missing.
    pub(super) fn only_range(&self) -> Option<RangeInclusive<PacketNumber>> {
        let first = self.received.first().filter(|_| self.received.len() == 1)?;
        Some(PacketNumber::new(first.start)..=self.largest)
    }

    /// Returns the time since the largest number was received, or zero before the first packet.
    pub(super) fn age_of_largest(&self, now: Time) -> Duration {
        if self.packets == 0 {
            Duration::ZERO
        } else {
            now - self.largest_at
        }
    }

    /// Returns whether data was dropped for lack of buffer space since the last ACK block.
    pub(super) fn has_dropped(&self) -> bool {
        self.dropped
    }

    /// Clears the pending ACK after an ACK block was sent.
    pub(super) fn on_reported(&mut self) {
        self.pending = PendingAck::Nothing;
        if std::mem::take(&mut self.unacked_packets) > 0 {
            self.recent.on_reported();
        }
        self.unacked_data = 0;
        self.unacked_bytes = 0;
        self.dropped = false;
    }

    /// Allocates the sequence number for the next ACK packet.
    pub(super) fn take_ack_number(&mut self) -> u64 {
        let number = self.next_ack_number;
        self.next_ack_number += 1;
        number
    }

    /// Returns the ECN counts, or `None` while they are all zero, which saves space in the ACK
    /// block.
    pub(super) fn ecn_counts(&self) -> Option<EcnCounts> {
        (self.ecn != EcnCounts::default()).then_some(self.ecn)
    }

    /// Returns the number of packets received, excluding duplicates.
    pub(super) fn packets(&self) -> u64 {
        self.packets
    }
}

#[cfg(test)]
mod tests;
