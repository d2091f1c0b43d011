//! Loss detection and the probe timeout: declares packets lost and informs congestion control.

use std::time::Duration;

use super::Recovery;
use super::loss::{self, LossStatus};
use super::period::RecoveryPeriod;
use super::sent_packets::Oldest;
use super::types::{Contents, Outcome};
use crate::congestion::{Cause, Congested, Congestion, DATA_CENTER_RTT};
use crate::limits::{DATAGRAM_FLOOR, DATAGRAM_MIN};
use crate::time::{Deadline, Time, Timer};
use crate::trace::Event;
use crate::wire::PacketNumber;

/// The most probes sent per probe timeout (RFC 9002 s6.2.4).
const PROBES_MAX: usize = 2;
/// A run of losses is persistent congestion if it spans more than this many PTOs (RFC 9002 s7.6.1).
const PERSISTENT_TIMEOUTS: u32 = 3;
/// Without evidence of random loss, small probes start after this many probe timeouts in a row.
const STALLED_TIMEOUTS: u32 = 3;
/// A smoothed RTT this long shows a full queue, even on a satellite link. The backoff then doubles
/// the wait at most once, so small probes could gain little.
///
/// They would also fill a slow link that many connections share.
///
/// Test: `probes_for_a_burst_of_loss_do_not_keep_a_slow_link_full`.
const CROWDED_RTT: Duration = Duration::from_secs(1);
/// A loss that takes this many PTOs to show, and at least [`OUTAGE_MIN`], is due to an outage. Two
/// random losses in a row show sooner.
const OUTAGE_TIMEOUTS: u32 = 4;
const OUTAGE_MIN: Duration = Duration::from_secs(1);

/// The result of one pass of loss detection.
#[derive(Debug, Default)]
pub(super) struct NewlyLost {
    /// Whether any packet was lost, on any path.
    pub(super) any: bool,
    /// Bytes lost on the current path, excluding MTU and path probes.
    pub(super) bytes: u64,
    /// Whether the window was reduced.
    pub(super) is_congestion: bool,
}

/// Classifies the losses found in one pass of loss detection by whether they require a congestion
/// window reduction.
#[derive(Debug, Default)]
struct LossTally {
    /// The first loss that starts a new recovery period.
    first_new: Option<PacketNumber>,
    /// The losses that belong to the new recovery period, or to the current one if none starts.
    in_period: u32,
    /// The first lost retransmission that was sent before the last reduction could take effect.
    /// Such an early loss does not start a new recovery period.
    early: Option<PacketNumber>,
    too_early: u32,
}

impl LossTally {
    fn add(&mut self, period: &RecoveryPeriod, number: PacketNumber, is_repair: bool) {
        if self.first_new.is_none() && period.is_after_reduction(number) {
            if is_repair && period.is_too_early(number) {
                self.early.get_or_insert(number);
                self.too_early += 1;
                return;
            }
            self.first_new = Some(number);
            self.in_period = 0;
        }
        self.in_period += 1;
    }

    /// On persistent congestion, starts a recovery period even if the only new losses are
    /// retransmissions sent before the last window reduction took effect (`too_early`). Without a
    /// recovery period, the window collapse could not be undone.
    fn with_persistence(self, persistent: bool) -> Self {
        if !persistent || self.first_new.is_some() || self.early.is_none() {
            return self;
        }
        LossTally {
            first_new: self.early,
            in_period: self.too_early,
            ..self
        }
    }
}

impl Recovery {
    /// Handles the deadline by declaring packets lost or by requesting probes. Does nothing before
    /// the deadline.
    pub(crate) fn on_timeout(&mut self, now: Time, out: &mut Outcome) {
        out.probes = 0;
        out.largest_newly_acked = None;
        let Some(deadline) = self.deadline().filter(|deadline| deadline.at <= now) else {
            return;
        };
        self.commit_batch();
        if deadline.why == Timer::Loss {
            self.detect_losses(now, self.in_flight.bytes(), out);
            self.timing.on_lost_by_age(now);
        } else if self.timing.on_probe_deadline(now) {
            if self.may_be_in_burst(self.pto_count()) {
                self.timing.divide_timeout();
            }
            let probes = self.in_flight.packets().min(PROBES_MAX);
            out.probes = u8::try_from(probes).unwrap_or(u8::MAX);
        }
        self.after_event(now);
    }

    /// Returns whether a burst of random loss may have taken the whole window, at the `count`th
    /// probe timeout in a row. Without evidence of such loss, the first timeouts are left to show
    /// congestion, and so are all timeouts behind a long queue.
    fn may_be_in_burst(&self, count: u32) -> bool {
        let is_far = self.rtt().min_rtt().is_none_or(|it| it >= DATA_CENTER_RTT);
        let may_use_bbr = matches!(self.control.choice(), Congestion::Auto | Congestion::Bbr);
        let is_stalled = count >= STALLED_TIMEOUTS && self.rtt().srtt() < Some(CROWDED_RTT);
        let is_likely =
            self.control.controller().is_path_lossy() || may_use_bbr && is_far && is_stalled;
        is_likely && self.control.is_window_full(self.in_flight.bytes())
    }

    /// Returns whether the next `on_timeout` calls for a PROBE, between two probe timeouts.
    pub(crate) fn is_small_probe_next(&self) -> bool {
        self.timing.probe_timer().is_small_probe_next()
    }

    /// Records an ACK-only packet, and how many such packets are missing just before it. `None`
    /// means that it arrived late.
    pub(crate) fn on_ack_packet(&mut self, missing: Option<u64>) {
        self.control.on_ack_packet(missing);
    }

    /// Returns when `on_timeout` must be called, or `None` exactly when no ack-eliciting packet is
    /// in flight.
    #[inline]
    pub(crate) fn deadline(&self) -> Option<Deadline> {
        self.has_packets_in_flight()
            .then(|| self.flight_deadline())?
    }

    fn flight_deadline(&self) -> Option<Deadline> {
        let oldest = self.in_flight.oldest()?;
        let age = || self.control.reordering().threshold(self.rtt()).age;
        if let Some(at) = loss::lost_at(oldest, self.in_flight.overtaken_by(oldest), age) {
            return Some(Deadline {
                at,
                why: Timer::Loss,
            });
        }
        let at = self.timing.probe_deadline(oldest.sent_at);
        Some(Deadline {
            at: self.sharing.after_wait(at, self.pto_count()),
            why: Timer::Probe,
        })
    }

    /// Declares lost every packet that has passed the packet or time threshold. The controller is
    /// notified of each loss, and of at most one congestion event per round trip (RFC 9002 s7.3.2).
    /// `flight` is the bytes in flight before the ACK or timeout.
    #[inline]
    pub(super) fn detect_losses(&mut self, now: Time, flight: u64, out: &mut Outcome) -> NewlyLost {
        match self.has_packets_in_flight() {
            true => self.check_flight(now, flight, out),
            false => NewlyLost::default(),
        }
    }

    fn check_flight(&mut self, now: Time, flight: u64, out: &mut Outcome) -> NewlyLost {
        let inflight = self.in_flight.bytes();
        let threshold = self.control.reordering().threshold(self.rtt());
        let mut newly = NewlyLost::default();
        let (mut tally, mut persistent) = (LossTally::default(), false);
        let (mut is_outage, mut has_gap) = (self.losses.has_outage_gap(), false);
        while let Some(packet) = self.in_flight.oldest() {
            let overtaken_by = self.in_flight.overtaken_by(packet);
            if loss::check(now, packet, overtaken_by, threshold) != LossStatus::Lost {
                has_gap = overtaken_by > 0;
                break;
            }
            let Some(lost) = self.in_flight.lose_oldest(now) else {
                break;
            };
            self.log.record(now, || Event::Lost {
                number: packet.number,
                trigger: loss::trigger(overtaken_by, threshold),
            });
            if lost.contents.marked {
                self.ecn.on_marked_lost(packet.number, self.next_number());
            }
            let is_current_path = self.in_flight.is_on_current_path(packet.number);
            is_outage |= now - packet.sent_at > OUTAGE_MIN.max(self.pto() * OUTAGE_TIMEOUTS);
            if is_current_path && !lost.contents.is_probe() {
                self.losses
                    .on_lost(&lost.contents, self.is_loss_congestive(), is_outage);
                self.control.on_lost(now, packet.number, &lost);
                newly.bytes += u64::from(lost.size);
                let size = usize::from(lost.size);
                if size > DATAGRAM_MIN {
                    out.lost_large += 1;
                } else if size > DATAGRAM_FLOOR {
                    out.lost_above_floor = out.lost_above_floor.saturating_add(1);
                }
            }
            newly.any = true;
            if lost.contents.is_probe() {
                self.losses.skip_over(packet.number);
            } else {
                tally.add(self.control.period(), packet.number, lost.contents.repair);
                persistent |= is_current_path && self.is_persistent(packet);
            }
            out.lost
                .push(drop_stale_mtu_probe(lost.contents, is_current_path));
        }
        self.losses.set_outage_gap(is_outage && has_gap);
        let tally = tally.with_persistence(persistent);
        newly.is_congestion = tally.first_new.is_some() || persistent;
        if let Some(first) = tally.first_new {
            let event = self.log_congestion(now, Cause::Loss, inflight);
            self.reduce_window(&event, first, flight);
            let (rtt, counts) = (self.timing.rtt(), self.in_flight.counts());
            if self.control.reconsider_on_loss(rtt, counts) {
                self.ecn.stop();
            }
        } else if tally.early.is_some() {
            self.control.forbid_undo();
        }
        self.control.on_lost_in_period(tally.in_period);
        if persistent {
            self.losses.end_run();
            self.timing.on_persistent_congestion();
            let event = self.log_congestion(now, Cause::Persistent, inflight);
            self.control.on_persistent_congestion(&event);
        }
        newly
    }

    /// Returns whether a loss comes with a standing queue, on a path without evidence of random loss.
    fn is_loss_congestive(&self) -> bool {
        self.timing.rtt().has_standing_queue() && !self.control.controller().is_path_lossy()
    }

    /// Counts the gaps that are left at the close as losses, for the path cache. A repair packet can
    /// complete the stream before the packet that it replaces has been declared lost.
    #[cold]
    pub(crate) fn count_final_losses(&mut self, now: Time) {
        self.commit_batch();
        while let Some(packet) = self.in_flight.oldest() {
            if self.in_flight.overtaken_by(packet) == 0 {
                break;
            }
            let Some(lost) = self.in_flight.discard_oldest(now) else {
                break;
            };
            if self.in_flight.is_on_current_path(packet.number) && !lost.contents.is_probe() {
                self.losses
                    .on_lost(&lost.contents, self.is_loss_congestive(), false);
            }
        }
    }

    /// Responds to CE marks as to a loss, at most once per round trip, but without retransmitting
    /// (RFC 3168 s6.1.2, RFC 9002 s7.1). Returns whether the window was reduced.
    ///
    /// `largest` is the newest packet that may have been marked. `inflight` is the bytes in flight
    /// before losses were subtracted, and `flight` is the bytes in flight before the ACK.
    pub(super) fn on_ce_marks(
        &mut self,
        now: Time,
        largest: PacketNumber,
        inflight: u64,
        flight: u64,
    ) -> bool {
        let is_after_reduction = self.control.period().is_after_reduction(largest);
        if is_after_reduction {
            let event = self.log_congestion(now, Cause::Mark, inflight);
            self.reduce_window(&event, largest, flight);
        } else {
            self.control.forbid_undo();
        }
        is_after_reduction
    }

    /// Starts a recovery period at the packet `first`, and a reduction from `flight` bytes in flight.
    fn reduce_window(&mut self, event: &Congested, first: PacketNumber, flight: u64) {
        self.control
            .begin_recovery_period(event, first, self.next_number());
        let is_clocked = self.timing.has_ack_clock() && self.in_flight.bytes() > 0;
        self.control.begin_reduction(flight, is_clocked);
    }

    /// Adds a congestion event to the trace, and returns it for the controller.
    fn log_congestion(&mut self, now: Time, cause: Cause, inflight: u64) -> Congested {
        self.log.record(now, || {
            Event::Congested(match cause {
                Cause::Loss => "loss",
                Cause::Mark => "mark",
                Cause::Persistent => "persistent",
            })
        });
        Congested {
            now,
            cause,
            inflight,
        }
    }

    /// Adds a packet of the current path to the run of consecutive lost packets, and returns whether
    /// that run now lasts long enough to be persistent congestion (RFC 9002 s7.6.2).
    fn is_persistent(&mut self, packet: Oldest) -> bool {
        self.timing.is_after_first_sample(packet.number)
            && self.losses.extend_run(packet, self.in_flight.skipped())
                > self.pto() * PERSISTENT_TIMEOUTS
    }
}

/// Clears `mtu_probe` if the packet was sent on an earlier path, because the probe's result does
/// not apply to the current path.
pub(super) fn drop_stale_mtu_probe(contents: Contents, is_current_path: bool) -> Contents {
    Contents {
        mtu_probe: contents.mtu_probe.filter(|_| is_current_path),
        ..contents
    }
}
