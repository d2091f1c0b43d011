//! ACK processing, in four steps:
//!
//! 1. Remove the newly acknowledged packets from flight, and count their bytes as delivered.
//! 2. Take an RTT sample, if the largest number in the ACK block is newly acknowledged.
//! 3. Detect losses. The controller is notified of each, and then of one congestion event.
//! 4. Pass a summary of all this to `Controller::on_ack`.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::detection::drop_stale_mtu_probe;
use super::ecn::EcnReport;
use super::rtt::INITIAL_RTT;
use super::sent_packets::{Resolved, Snapshot};
use super::types::{AckOfUnsent, Outcome};
use super::{Recovery, STEADY_ACK_DELAY, detection::NewlyLost};
use crate::congestion::{AckSample, Controller, minimum_window};
use crate::time::{Nanos, Time};
use crate::wire::{AckFields, EcnCounts, PacketNumber, low_u32};

/// An ACK that is this much later than the probe timeout has met a pause of the path or the peer.
const PAUSE_MIN: Nanos = Nanos::of(Duration::from_millis(500));

/// The packets that one ACK block newly acknowledges.
#[derive(Debug, Default)]
struct NewlyAcked {
    /// The largest packet number, with its send time if it can give an RTT sample.
    largest: Option<(PacketNumber, Option<Time>)>,
    /// Whether that packet had no data.
    is_largest_empty: bool,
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
    /// Packets newly reported as CE-marked.
    congested: u64,
}

/// The bytes in flight and the total bytes delivered, before the ACK block was processed.
#[derive(Clone, Copy, Debug)]
struct BeforeAck {
    inflight: u64,
    delivered: u64,
}

impl Recovery {
    /// Processes an ACK block with its `ranges`, highest first, and its ECN `counts`, if any. The
    /// cost is proportional to the number of packets newly acknowledged or lost.
    ///
    /// # Errors
    /// Returns [`AckOfUnsent`] if a range covers a packet that was never sent. The state is then
    /// unchanged.
    pub(crate) fn on_ack(
        &mut self,
        now: Time,
        ranges: impl Iterator<Item = RangeInclusive<PacketNumber>> + Clone,
        delay: Duration,
        counts: Option<EcnCounts>,
        out: &mut Outcome,
    ) -> Result<(), AckOfUnsent> {
        let next = self.next_number();
        let covers_unsent =
            |range: RangeInclusive<PacketNumber>| *range.end() >= next || self.skips.is_in(&range);
        if ranges.clone().any(covers_unsent) {
            return Err(AckOfUnsent);
        }
        self.commit_batch();
        let largest_in_block = ranges.clone().next().map(|range| *range.end());
        let pto = self.pto_nanos();
        if self.was_suspended(now, pto) {
            self.resumed_from = next;
        }
        let before = BeforeAck {
            inflight: self.bytes_in_flight,
            delivered: self.delivery.delivered(),
        };
        let mut newly = self.remove_acked(now, ranges, out);
        out.probes = 0;
        out.largest_size = newly.largest_size;
        out.largest_newly_acked = newly.largest.map(|(largest, _)| largest);
        let Some((largest, sent_at)) = newly.largest else {
            return Ok(());
        };
        newly.congested = self.ecn.on_ack(&EcnReport {
            counts,
            newly_acked: newly.marked,
            is_newest: largest_in_block > self.largest_acked,
            next,
        });
        let is_minimum = self.controller.cwnd() <= minimum_window(self.mtu);
        self.ecn.on_window(is_minimum);
        self.largest_acked = self.largest_acked.max(Some(largest));
        self.has_ack_clock = self.probe_timer.count() == 0;
        self.sharing.on_acked(newly.sent_at);
        let (sent_at, delay) = match newly.is_largest_empty {
            true => self.without_repair_wait(now, sent_at, Nanos::of(delay)),
            false => (sent_at, Nanos::of(delay)),
        };
        let allowed_delay = delay.min(self.probe_timer.ack_delay_max(self.ack_delay_limit()));
        self.probe_timer.on_newly_acked(now, allowed_delay);
        if self.has_recent_loss() && sent_at.is_some_and(|at| self.is_late(now.since(at) - delay)) {
            self.loss_rate.on_late();
        }
        // The block's ACK delay applies only to its largest packet number (RFC 9002 s5.1).
        let rtt = sent_at
            .filter(|_| largest_in_block == Some(largest) && largest >= self.path_from)
            .filter(|_| largest >= self.resumed_from && !is_repeated_ack(delay, pto))
            .map(|sent_at| now.since(sent_at));
        if let Some(rtt) = rtt {
            self.track_pause(largest, rtt, pto);
            self.rtt.advance(now);
            self.sample_rtt(rtt, allowed_delay);
        }
        if newly.all_spurious {
            self.undo(now);
        }
        if self.period.on_acked(largest, next) {
            self.reordering.on_recovered();
        }
        let inflight = self.bytes_in_flight;
        let mut lost = self.detect_losses(now, before.inflight, out);
        if newly.congested > 0 {
            lost.is_congestion |= self.on_ce_marks(now, largest, inflight, before.inflight);
        }
        self.update_prr(newly.bytes, largest, !lost.any);
        self.notify_ack(now, before, &newly, &lost, rtt.map(Nanos::duration));
        if !lost.any {
            self.sent.quiet();
        }
        self.after_event(now);
        Ok(())
    }

    /// Returns whether a packet's round trip took more than twice the minimum RTT.
    fn is_late(&self, rtt: Nanos) -> bool {
        self.rtt.min_nanos().is_some_and(|min| rtt / 2 > min)
    }

    /// Returns the send time and the ACK delay of a repair packet as if the peer had not held its ACK.
    /// BBR would take that wait for a queue. The peer cannot lower the minimum RTT this way.
    #[cold]
    fn without_repair_wait(
        &self,
        now: Time,
        sent_at: Option<Time>,
        delay: Nanos,
    ) -> (Option<Time>, Nanos) {
        match (sent_at, self.rtt.min_nanos()) {
            (Some(at), Some(min_rtt)) if self.probe_timer.peer_holds_repair_acks => {
                let wait = delay.min(STEADY_ACK_DELAY).min(now.since(at) - min_rtt);
                (Some(at.plus(wait)), delay - wait)
            }
            _ => (sent_at, delay),
        }
    }

    /// Returns whether the event loop has missed the recovery deadline by more than a PTO. The
    /// process was then probably suspended, and an RTT sample would include the time that the ACK
    /// spent in the socket buffer.
    #[inline(always)]
    fn was_suspended(&self, now: Time, pto: Nanos) -> bool {
        // Before the first timeout, the deadline is later than the oldest tracked packet.
        let is_recent = |sent_at| now.since(sent_at) <= pto;
        if self.pto_count() == 0 && self.sent.oldest_sent_at().is_none_or(is_recent) {
            return false;
        }
        self.deadline()
            .is_some_and(|due| due.at < now && now.since(due.at) > pto)
    }

    /// Restarts the RTT estimate at the first timely sample after a pause.
    ///
    /// Until then, the late samples must lengthen the timers. The pause has left a queue, and
    /// connections that kept timing out would refill it with their probes.
    #[inline(always)]
    fn track_pause(&mut self, number: PacketNumber, rtt: Nanos, pto: Nanos) {
        match self.pto_before_pause {
            Some(before) if rtt <= Nanos(before.get().into()) && self.is_after_pause(number) => {
                self.pto_before_pause = None;
                self.rtt.restart();
            }
            before if rtt > pto + PAUSE_MIN => {
                self.first_after_pause = low_u32(self.next_number().get());
                let pto = NonZeroU32::new(pto.0.try_into().unwrap_or(u32::MAX));
                self.pto_before_pause = before.or(pto);
            }
            _ => {}
        }
    }

    /// Returns whether this packet was sent after the latest pause was measured.
    fn is_after_pause(&self, number: PacketNumber) -> bool {
        low_u32(number.get()).wrapping_sub(self.first_after_pause) < 1 << 31
    }

    /// Returns whether the peer has acknowledged a packet that was sent after the latest pause. If
    /// the RTT is still high then, its cause is a queue or a longer route.
    pub(crate) fn has_ack_after_pause(&self) -> bool {
        self.largest_acked.is_some_and(|it| self.is_after_pause(it))
    }

    /// Returns whether the timers are still lengthened by a pause.
    pub(crate) fn has_measured_pause(&self) -> bool {
        self.pto_before_pause.is_some()
    }

    /// Returns whether small probes are scheduled, but none has been sent yet.
    pub(crate) fn is_in_first_step(&self) -> bool {
        self.probe_timer.is_in_first_step()
    }

    /// Sends small probes until the next ACK. The first probe after a pause often finds the peer's
    /// socket still full, and the next timeout is as long as the pause.
    pub(crate) fn repeat_pause_probe(&mut self) {
        self.probe_timer.divide();
    }

    /// Removes the packets in `ranges` from flight and returns their totals.
    fn remove_acked(
        &mut self,
        now: Time,
        ranges: impl Iterator<Item = RangeInclusive<PacketNumber>>,
        out: &mut Outcome,
    ) -> NewlyAcked {
        let mut newly = NewlyAcked::default();
        let (overtaking, next) = (self.largest_acked, self.next_number());
        let is_single = ranges.size_hint() == (1, Some(1));
        for range in ranges {
            self.sent.acknowledge(
                is_single,
                range,
                #[inline(always)]
                |number, packet| {
                    let is_current_path = number >= self.path_from;
                    let size = u64::from(packet.size);
                    let in_flight = !packet.was_lost;
                    let is_sample = in_flight && !packet.contents.path_probe;
                    let sent_at = is_sample.then_some(packet.sent.sent_at);
                    self.log.record_acked(now, number, packet.was_lost);
                    if newly.largest.is_none_or(|(largest, _)| number > largest) {
                        newly.largest = Some((number, sent_at));
                        newly.is_largest_empty = packet.contents.is_empty();
                    }
                    if in_flight {
                        self.counts.acked += 1;
                        newly.sent_at = newly.sent_at.max(packet.sent.sent_at);
                    } else {
                        self.counts.spurious += 1;
                        self.counts.bytes_spurious += size;
                        self.lost_run.on_late_ack(number);
                    }
                    if is_current_path {
                        newly.largest_size = newly.largest_size.max(packet.size);
                        newly.bytes += size;
                        newly.marked += u64::from(packet.contents.marked);
                        if !in_flight {
                            self.reordering.on_spurious(number, next);
                            let is_congestion_signal = !packet.contents.is_probe();
                            if is_congestion_signal {
                                self.loss_rate.on_spurious();
                            }
                            newly.all_spurious |=
                                is_congestion_signal && self.period.on_spurious(number);
                        } else {
                            if Some(number) < overtaking {
                                self.reordering.on_overtaken();
                            }
                            self.bytes_in_flight -= size;
                            self.loss_rate.on_acked(&packet.contents);
                            if is_sample {
                                newly.keep_newest(number, &packet);
                            }
                            if number >= self.period.first_after_reduction()
                                && self.usage.was_full_since(number)
                            {
                                newly.growth += size;
                            }
                        }
                    }
                    out.acked
                        .push(drop_stale_mtu_probe(packet.contents, is_current_path));
                },
            );
        }
        if newly.bytes > 0 {
            self.delivery.on_delivered(now, newly.bytes);
        }
        newly
    }

    /// Passes an `AckSample` to the controller, unless no bytes were acknowledged or lost on the
    /// current path.
    #[inline(always)]
    fn notify_ack(
        &mut self,
        now: Time,
        before: BeforeAck,
        newly: &NewlyAcked,
        lost: &NewlyLost,
        rtt: Option<Duration>,
    ) {
        if newly.bytes == 0 && lost.bytes == 0 {
            return;
        }
        let (delivery, min_rtt) = (&mut self.delivery, self.rtt.min_nanos());
        let rate = newly
            .newest
            .as_ref()
            .map(|(number, sent)| delivery.sample(*number, sent, min_rtt.unwrap_or(Nanos::ZERO)));
        let mut cwnd_limited = false;
        if let Some((newest, _)) = newly.newest {
            let next = self.sent.next_number();
            self.usage.on_acked(newest, next, before.delivered);
            cwnd_limited = self.usage.was_full_since(newest);
        }
        let or_initial = |rtt: Option<Nanos>| rtt.unwrap_or(Nanos::of(INITIAL_RTT)).duration();
        self.controller.on_ack(&AckSample {
            now,
            newly_acked: newly.bytes,
            growth: if lost.is_congestion { 0 } else { newly.growth },
            newly_lost: lost.bytes,
            newly_marked: newly.congested,
            inflight_before: before.inflight,
            inflight: self.bytes_in_flight,
            delivered: self.delivery.delivered(),
            lost: self.delivery.lost(),
            rtt,
            srtt: or_initial(self.rtt.smoothed_nanos()),
            min_rtt: or_initial(min_rtt),
            rate,
            cwnd_limited,
        });
        if let (true, Some((_, sent))) = (cwnd_limited, newly.newest) {
            self.reconsider_on_ack(now, &sent);
        }
        // This ACK may have switched `Auto` to BBR, just after CUBIC started PRR for a loss.
        if self.reduction.is_some() && !self.controller.uses_prr() {
            self.reduction = None;
        }
        self.begin_marking();
    }
}

/// Returns whether the ACK delay is so long that this ACK must be a repeat of a lost ACK. The peer
/// sends such a repeat after a probe timeout on either side.
///
/// An RTT sample would then measure the outage. RFC 9002 s5.3 subtracts at most the peer's maximum
/// ACK delay, so a one-minute outage would raise the PTO above a minute. A delay of up to one PTO
/// counts as a slow peer, and does enter the RTT.
fn is_repeated_ack(delay: Nanos, pto: Nanos) -> bool {
    delay > pto || delay >= Nanos::of(AckFields::DELAY_MAX)
}

impl NewlyAcked {
    /// Stores the packet's delivery state if it has the highest number seen so far in this ACK.
    fn keep_newest(&mut self, number: PacketNumber, packet: &Resolved) {
        if self.newest.is_none_or(|(newest, _)| number > newest) {
            self.newest = Some((number, packet.sent));
        }
    }
}
