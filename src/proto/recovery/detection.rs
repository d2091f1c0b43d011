//! Loss detection and the probe timeout: declares packets lost and informs congestion control.

use std::time::Duration;

use super::Recovery;
use super::loss::{self, LossStatus};
use super::period::RecoveryPeriod;
use super::sent_packets::{Oldest, Resolved};
use super::types::Contents;
use super::types::Outcome;
use crate::congestion::{Cause, Congested, Congestion, Controller, DATA_CENTER_RTT, LostPacket};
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
            self.detect_losses(now, self.bytes_in_flight, out);
            self.probe_timer.on_lost_by_age(now);
        } else if self.probe_timer.is_small_probe_next() {
            self.probe_timer.on_small_probe(now);
        } else {
            self.probe_timer.on_fired(now);
            if self.may_be_in_burst(self.probe_timer.count()) {
                self.probe_timer.divide();
            }
            let probes = self.sent.in_flight().min(PROBES_MAX);
            out.probes = u8::try_from(probes).unwrap_or(u8::MAX);
        }
        self.after_event(now);
    }

    /// Returns whether a burst of random loss may have taken the whole window, at the `count`th
    /// probe timeout in a row. Without evidence of such loss, the first timeouts are left to show
    /// congestion, and so are all timeouts behind a long queue.
    fn may_be_in_burst(&self, count: u32) -> bool {
        let is_far = self.rtt.min_rtt().is_none_or(|it| it >= DATA_CENTER_RTT);
        let is_auto = matches!(self.choice, Congestion::Auto) && is_far;
        let is_stalled = count >= STALLED_TIMEOUTS && self.rtt.srtt() < Some(CROWDED_RTT);
        let is_likely = self.controller.is_path_lossy() || is_auto && is_stalled;
        is_likely && self.is_window_full()
    }

    /// Returns whether the next `on_timeout` calls for a PROBE, between two probe timeouts.
    pub(crate) fn is_small_probe_next(&self) -> bool {
        self.probe_timer.is_small_probe_next()
    }

    /// Records an ACK-only packet, and how many such packets are missing just before it. `None`
    /// means that it arrived late.
    pub(crate) fn on_ack_packet(&mut self, missing: Option<u64>) {
        self.controller.on_ack_packet(missing);
    }

    /// Returns when `on_timeout` must be called, or `None` exactly when no ack-eliciting packet is
    /// in flight.
    #[inline]
    pub(crate) fn deadline(&self) -> Option<Deadline> {
        self.has_packets_in_flight()
            .then(|| self.flight_deadline())?
    }

    fn flight_deadline(&self) -> Option<Deadline> {
        let oldest = self.sent.oldest_in_flight()?;
        let age = || self.reordering.threshold(&self.rtt).age;
        Some(
            match loss::lost_at(oldest, self.overtaken_by(oldest), age) {
                Some(at) => Deadline {
                    at,
                    why: Timer::Loss,
                },
                None => Deadline {
                    at: self.after_wait(self.probe_timer.deadline(
                        &self.rtt,
                        self.ack_delay_limit(),
                        oldest.sent_at,
                    )),
                    why: Timer::Probe,
                },
            },
        )
    }

    /// Returns and resets the count of lost packets that were larger than `DATAGRAM_FLOOR` and at
    /// most `DATAGRAM_MIN` bytes. Their loss may indicate an unusually small path MTU.
    pub(crate) fn take_lost_above_floor(&mut self) -> u8 {
        std::mem::take(&mut self.lost_above_floor)
    }

    /// Returns how many packets the largest acknowledged one is ahead of `packet`, not counting
    /// skipped numbers.
    fn overtaken_by(&self, packet: Oldest) -> u64 {
        let later = self.largest_acked.filter(|it| *it > packet.number);
        later.map_or(0, |largest| {
            let skipped = self.skips.between(packet.number, largest);
            largest.since(packet.number) - skipped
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
        let inflight = self.bytes_in_flight;
        let threshold = self.reordering.threshold(&self.rtt);
        let mut newly = NewlyLost::default();
        let (mut tally, mut persistent) = (LossTally::default(), false);
        let mut is_outage = std::mem::take(&mut self.loss_rate.has_outage_gap);
        while let Some(packet) = self.sent.oldest_in_flight() {
            let overtaken_by = self.overtaken_by(packet);
            if loss::check(now, packet, overtaken_by, threshold) != LossStatus::Lost {
                self.loss_rate.has_outage_gap = is_outage && overtaken_by > 0;
                break;
            }
            let Some(lost) = self.sent.lose_oldest(now) else {
                break;
            };
            self.log.record(now, || Event::Lost {
                number: packet.number,
                trigger: loss::trigger(overtaken_by, threshold),
            });
            if lost.contents.marked {
                self.ecn.on_marked_lost(packet.number, self.next_number());
            }
            let is_current_path = packet.number >= self.path_from;
            is_outage |= now - packet.sent_at > OUTAGE_MIN.max(self.pto() * OUTAGE_TIMEOUTS);
            if is_current_path && !lost.contents.is_probe() {
                self.update_loss_rate(&lost.contents, is_outage);
                let size = usize::from(lost.size);
                if size > DATAGRAM_MIN {
                    out.lost_large += 1;
                } else if size > DATAGRAM_FLOOR {
                    self.lost_above_floor = self.lost_above_floor.saturating_add(1);
                }
            }
            newly.any = true;
            newly.bytes += self.count_loss(now, packet.number, &lost);
            if lost.contents.is_probe() {
                self.lost_run.skip_over(packet.number);
            } else {
                tally.add(&self.period, packet.number, lost.contents.repair);
                persistent |= self.is_persistent(packet);
            }
            out.lost
                .push(drop_stale_mtu_probe(lost.contents, is_current_path));
        }
        let tally = tally.with_persistence(persistent);
        newly.is_congestion = tally.first_new.is_some() || persistent;
        if let Some(first) = tally.first_new {
            self.begin_recovery_period(Cause::Loss, first);
            self.notify_congestion(now, Cause::Loss, inflight);
            self.begin_reduction(flight);
            self.reconsider_on_loss();
        } else if tally.early.is_some() {
            self.period.forbid_undo();
        }
        self.period.on_lost(tally.in_period);
        if persistent {
            self.lost_run.clear();
            self.rtt.forget_min_rtt();
            self.notify_congestion(now, Cause::Persistent, inflight);
            self.reduction = None;
        }
        newly
    }

    /// Counts the gaps that are left at the close as losses, for the path cache. A repair packet can
    /// complete the stream before the packet that it replaces has been declared lost.
    #[cold]
    pub(crate) fn count_final_losses(&mut self, now: Time) {
        self.commit_batch();
        while let Some(packet) = self
            .sent
            .oldest_in_flight()
            .filter(|it| self.overtaken_by(*it) > 0)
        {
            let Some(lost) = self.sent.lose_oldest(now) else {
                break;
            };
            if packet.number >= self.path_from && !lost.contents.is_probe() {
                self.update_loss_rate(&lost.contents, false);
            }
        }
    }

    /// Counts a loss for FEC, which helps against neither a full queue nor an outage.
    fn update_loss_rate(&mut self, contents: &Contents, is_outage: bool) {
        if self.rtt.has_standing_queue() {
            self.loss_rate.on_congestion();
        } else if is_outage {
            self.loss_rate.on_outage();
        } else {
            self.loss_rate.on_lost(contents);
        }
    }

    /// Updates the counters and the controller for a lost packet. Returns its size, or 0 if it was
    /// a probe or was sent on an earlier path.
    fn count_loss(&mut self, now: Time, number: PacketNumber, packet: &Resolved) -> u64 {
        let size = u64::from(packet.size);
        self.counts.lost += 1;
        self.counts.bytes_lost += size;
        if number < self.path_from {
            return 0;
        }
        self.bytes_in_flight -= size;
        if packet.contents.is_probe() {
            return 0;
        }
        let sent = &packet.sent;
        self.delivery.on_lost(size);
        self.controller.on_lost(&LostPacket {
            now,
            number,
            size,
            sent_at: sent.sent_at,
            prior_delivered: sent.delivered,
            tx_in_flight: sent.tx_in_flight,
            lost: self.delivery.lost() - sent.lost,
            app_limited: sent.app_limited,
        });
        size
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
        let is_after_reduction = self.period.is_after_reduction(largest);
        if is_after_reduction {
            self.begin_recovery_period(Cause::Mark, largest);
            self.notify_congestion(now, Cause::Mark, inflight);
            self.begin_reduction(flight);
        } else {
            self.period.forbid_undo();
        }
        is_after_reduction
    }

    fn notify_congestion(&mut self, now: Time, cause: Cause, inflight: u64) {
        self.log.record(now, || {
            Event::Congested(match cause {
                Cause::Loss => "loss",
                Cause::Mark => "mark",
                Cause::Persistent => "persistent",
            })
        });
        self.controller.on_congestion(&Congested {
            now,
            cause,
            inflight,
        });
    }

    /// Adds a packet to the run of consecutive lost packets, and returns whether that run now lasts
    /// long enough to be persistent congestion (RFC 9002 s7.6.2).
    fn is_persistent(&mut self, packet: Oldest) -> bool {
        let counts_from = self
            .sampled_from
            .map(|from| PacketNumber::new(from.get() - 1).max(self.path_from));
        if counts_from.is_none_or(|from| packet.number < from) {
            return false;
        }
        if let Some(skipped) = self.skips.skipped() {
            self.lost_run.skip_over(skipped);
        }
        self.lost_run.on_lost(packet) > self.pto() * PERSISTENT_TIMEOUTS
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
