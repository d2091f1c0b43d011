//! ACK processing, in four steps:
//!
//! 1. Remove the newly acknowledged packets from flight, and count their bytes as delivered.
//! 2. Take an RTT sample, if the largest number in the ACK block is newly acknowledged.
//! 3. Detect losses. The controller is notified of each, and then of one congestion event.
//! 4. Pass a summary of all this to `Controller::on_ack`.

use std::ops::RangeInclusive;

use super::Recovery;
use super::control::AckSummary;
use super::detection::drop_stale_mtu_probe;
use super::ecn::EcnReport;
use super::pto::STEADY_ACK_DELAY;
use super::sent_packets::{Resolved, Snapshot};
use super::timing::LargestAcked;
use super::types::{AckOfUnsent, AckReport, Outcome};
use crate::congestion::{PeerTiming, minimum_window};
use crate::time::{Nanos, Time};
use crate::trace::Event;
use crate::wire::PacketNumber;

/// The packets that one ACK block newly acknowledges.
#[derive(Debug, Default)]
struct NewlyAcked {
    largest: Option<LargestAcked>,
    /// The newest packet that was still in flight on the current path, and its delivery state.
    newest: Option<(PacketNumber, Snapshot)>,
    /// The latest send time of the packets that were still in flight.
    sent_at: Time,
    /// The size in bytes of the largest newly acknowledged datagram sent on the current path.
    largest_size: u16,
    /// Bytes acknowledged on the current path.
    bytes: u64,
    /// The part of the newly acknowledged `bytes` that may grow the congestion window.
    growth: u64,
    /// Whether, with this ACK, every loss of the recovery period has proved spurious.
    all_spurious: bool,
    /// Packets on the current path that were sent with ECT(0).
    marked: u64,
}

impl Recovery {
    /// Lends an empty [`Outcome`] for one event. Returning it saves the next event an allocation.
    #[inline]
    pub(crate) fn lend_outcome(&mut self) -> Box<Outcome> {
        self.spare_outcome.take().unwrap_or_default()
    }

    /// Takes back an outcome that its borrower has drained.
    #[inline]
    pub(crate) fn return_outcome(&mut self, outcome: Box<Outcome>) {
        self.spare_outcome = Some(outcome);
    }

    /// Processes an ACK block with its `ranges`, highest first. The cost is proportional to the
    /// number of packets newly acknowledged or lost.
    ///
    /// # Errors
    /// Returns [`AckOfUnsent`] if a range covers a packet that was never sent. The state is then
    /// unchanged.
    pub(crate) fn on_ack(
        &mut self,
        now: Time,
        ranges: impl Iterator<Item = RangeInclusive<PacketNumber>> + Clone,
        report: AckReport,
        out: &mut Outcome,
    ) -> Result<(), AckOfUnsent> {
        if ranges
            .clone()
            .any(|range| self.in_flight.covers_unsent(&range))
        {
            return Err(AckOfUnsent);
        }
        self.commit_batch();
        let (next, inflight_before) = (self.next_number(), self.in_flight.bytes());
        let largest_in_block = ranges.clone().next().map(|range| *range.end());
        // Only BBR uses timestamps. With `Auto`, it does from the ACK after the one that has chosen it.
        let peer = PeerTiming {
            arrival: report.arrival.filter(|_| self.control.uses_bbr()),
            delay: report.delay.min(STEADY_ACK_DELAY.duration()),
        };
        if self.was_suspended(now) {
            self.timing.on_resumed(next);
        }
        let newly = self.remove_acked(now, ranges, out);
        out.probes = 0;
        out.largest_size = newly.largest_size;
        out.largest_newly_acked = newly.largest.map(|largest| largest.number);
        let Some(largest) = newly.largest else {
            return Ok(());
        };
        let congested = self.ecn.on_ack(&EcnReport {
            counts: report.counts,
            newly_acked: newly.marked,
            is_newest: largest_in_block > self.in_flight.largest_acked(),
            next,
        });
        let is_minimum = self.control.cwnd() <= minimum_window(self.control.mtu());
        self.ecn.on_window(is_minimum);
        self.in_flight.on_largest_acked(largest.number);
        self.sharing.on_acked(newly.sent_at);
        let rtt = self.measure(now, largest, largest_in_block, Nanos::of(report.delay));
        if newly.all_spurious {
            self.log.record(now, || Event::Undone);
            self.control.undo(now);
        }
        self.control.on_largest_acked(largest.number, next);
        let inflight = self.in_flight.bytes();
        let mut lost = self.detect_losses(now, inflight_before, out);
        if congested > 0 {
            lost.is_congestion |= self.on_ce_marks(now, largest.number, inflight, inflight_before);
        }
        self.control
            .update_prr(newly.bytes, largest.number, !lost.any, &self.in_flight);
        let summary = AckSummary {
            newest: newly.newest.as_ref(),
            acked: newly.bytes,
            growth: if lost.is_congestion { 0 } else { newly.growth },
            lost: lost.bytes,
            congested,
            inflight_before,
            inflight: self.in_flight.bytes(),
            rtt,
            peer,
            next,
        };
        self.notify_ack(now, summary);
        if !lost.any {
            self.in_flight.on_clean_ack();
        }
        if self.control.is_outdated() {
            self.replace_controller();
        }
        self.after_event(now);
        Ok(())
    }

    /// Times the round trip of the `largest` packet, and returns the RTT sample if it gives one.
    #[inline(always)]
    fn measure(
        &mut self,
        now: Time,
        largest: LargestAcked,
        largest_in_block: Option<PacketNumber>,
        delay: Nanos,
    ) -> Option<Nanos> {
        let trip = self.timing.on_newly_acked(now, largest, delay)?;
        if self.has_recent_loss() && self.timing.is_late(trip) {
            self.losses.on_late();
        }
        // The block's ACK delay applies only to its largest packet number (RFC 9002 s5.1).
        let number = largest.number;
        if largest_in_block != Some(number) || !self.in_flight.is_on_current_path(number) {
            return None;
        }
        self.timing.sample_round_trip(now, trip, self.next_number())
    }

    /// Returns whether the event loop has missed the recovery deadline by more than a PTO. The
    /// process was then probably suspended, and an RTT sample would include the time that the ACK
    /// spent in the socket buffer.
    #[inline(always)]
    fn was_suspended(&self, now: Time) -> bool {
        let pto = self.timing.pto();
        // Before the first timeout, the deadline is later than the oldest tracked packet.
        let is_recent = |sent_at| now.since(sent_at) <= pto;
        if self.pto_count() == 0 && self.in_flight.sent().oldest_sent_at().is_none_or(is_recent) {
            return false;
        }
        self.deadline()
            .is_some_and(|due| due.at < now && now.since(due.at) > pto)
    }

    /// Returns whether the peer has acknowledged a packet that was sent after the latest pause. If
    /// the RTT is still high then, its cause is a queue or a longer route.
    pub(crate) fn has_ack_after_pause(&self) -> bool {
        let largest = self.in_flight.largest_acked();
        largest.is_some_and(|it| self.timing.is_after_pause(it))
    }

    /// Returns whether the timers are still lengthened by a pause.
    pub(crate) fn has_measured_pause(&self) -> bool {
        self.timing.has_measured_pause()
    }

    /// Returns whether small probes are scheduled, but none has been sent yet.
    pub(crate) fn is_in_first_step(&self) -> bool {
        self.timing.probe_timer().is_in_first_step()
    }

    /// Sends small probes until the next ACK. The first probe after a pause often finds the peer's
    /// socket still full, and the next timeout is as long as the pause.
    pub(crate) fn repeat_pause_probe(&mut self) {
        self.timing.divide_timeout();
    }

    /// Removes the packets in `ranges` from flight and returns their totals.
    fn remove_acked(
        &mut self,
        now: Time,
        ranges: impl Iterator<Item = RangeInclusive<PacketNumber>>,
        out: &mut Outcome,
    ) -> NewlyAcked {
        let mut newly = NewlyAcked::default();
        let (overtaking, next) = (self.in_flight.largest_acked(), self.next_number());
        let is_single = ranges.size_hint() == (1, Some(1));
        for range in ranges {
            self.in_flight.acknowledge(
                range,
                is_single,
                #[inline(always)]
                |number, packet, is_current_path| {
                    self.log.record_acked(now, number, packet.was_lost);
                    newly.add(number, &packet, is_current_path);
                    if packet.was_lost {
                        let is_probe = packet.contents.is_probe();
                        self.losses
                            .on_spurious(number, is_current_path && !is_probe);
                        if is_current_path {
                            newly.all_spurious |= self.control.on_spurious(number, is_probe, next);
                        }
                    } else if is_current_path {
                        if Some(number) < overtaking {
                            self.control.on_overtaken();
                        }
                        self.losses.on_acked(&packet.contents);
                        if self.control.may_grow(number) {
                            newly.growth += u64::from(packet.size);
                        }
                    }
                    out.acked
                        .push(drop_stale_mtu_probe(packet.contents, is_current_path));
                },
            );
        }
        if newly.bytes > 0 {
            self.control.on_delivered(now, newly.bytes);
        }
        newly
    }

    /// Passes an ACK to congestion control, unless no bytes were acknowledged or lost on the current
    /// path.
    #[inline(always)]
    fn notify_ack(&mut self, now: Time, ack: AckSummary<'_>) {
        if ack.acked == 0 && ack.lost == 0 {
            return;
        }
        let is_revised = self.control.on_ack(now, ack, self.timing.rtt());
        if is_revised {
            self.ecn.stop();
        }
        self.begin_marking();
    }
}

impl NewlyAcked {
    #[inline(always)]
    fn add(&mut self, number: PacketNumber, packet: &Resolved, is_current_path: bool) {
        let is_sample = !packet.was_lost && !packet.contents.path_probe;
        if self.largest.is_none_or(|largest| number > largest.number) {
            self.largest = Some(LargestAcked {
                number,
                sent_at: is_sample.then_some(packet.sent.sent_at),
                is_empty: packet.contents.is_empty(),
            });
        }
        if !packet.was_lost {
            self.sent_at = self.sent_at.max(packet.sent.sent_at);
        }
        if !is_current_path {
            return;
        }
        self.largest_size = self.largest_size.max(packet.size);
        self.bytes += u64::from(packet.size);
        self.marked += u64::from(packet.contents.marked);
        if is_sample && self.newest.is_none_or(|(newest, _)| number > newest) {
            self.newest = Some((number, packet.sent));
        }
    }
}
