//! Applies the peer's ACK blocks, and the results of loss detection.

use super::Rejected;
use crate::connection::Connection;
use crate::error::PeerFault;
use crate::limits::UNSENT_ACKS_MAX;
use crate::reach::{Acked, Carrier};
use crate::recovery::{AckReport, Contents, Outcome, Recovery};
use crate::time::{Time, Timer};
use crate::wire::{AckFields, Offset, Packet};

impl Connection {
    /// Validates and applies the packet's ACK block, if it has one.
    pub(super) fn process_ack(
        &mut self,
        now: Time,
        via: Carrier,
        packet: &Packet<'_>,
    ) -> Result<(), Rejected> {
        let Some(block) = &packet.ack else {
            return Ok(());
        };
        let next = self.recovery.next_number();
        let ranges = block
            .expand(next.prev(), self.ids.local_first())
            .map_err(|_| Rejected)?;
        if ranges.largest() >= next || block.fields.ack_offset > self.buffers.sender.sent_end() {
            return self.on_ack_of_unsent();
        }
        let AckFields { delay, ecn, .. } = block.fields;
        let report = AckReport {
            delay,
            counts: ecn,
            arrival: block.arrival,
        };
        let timeouts = self.recovery.pto_count();
        let is_in_first_step = self.recovery.is_in_first_step();
        let mut outcome = self.recovery.lend_outcome();
        let (recovery, out) = (&mut self.recovery, &mut *outcome);
        let result = match ranges.single().filter(|_| self.config.fast_paths) {
            Some(range) => recovery.on_ack(now, std::iter::once(range), report, out),
            None => recovery.on_ack(now, ranges.iter(), report, out),
        };
        if result.is_err() {
            self.recovery.return_outcome(outcome);
            return self.on_ack_of_unsent();
        }
        let packets = outcome.acked.len();
        if packets > 0 {
            self.buffers.receiver.on_rtt_sample(now);
            self.buffers.tune_sender(self.send_conditions());
            if let Some(schedule) = self.buffers.fec.active_schedule() {
                let latest = self.recovery.rtt().latest().unwrap_or_default();
                schedule.budget.on_rtt(latest.saturating_sub(delay));
            }
            if self.recovery.has_measured_pause() {
                if timeouts > 0 {
                    // Only a new RTT sample can show that the pause is over.
                    self.reach.request_probe();
                }
                // The peer may acknowledge its backlog in several parts.
                let is_backlog =
                    is_in_first_step || timeouts > 0 && !self.recovery.has_ack_after_pause();
                if is_backlog && block.fields.ack_offset < self.buffers.sender.sent_end() {
                    self.recovery.repeat_pause_probe();
                }
            }
        }
        let snd_una = self.buffers.sender.snd_una();
        let largest_size = outcome.largest_size;
        self.buffers.before_ack(|| {
            let rtt = self.recovery.rtt().expected_nanos();
            now.since(self.reach.progress().advanced_at.plus(rtt))
        });
        self.apply_outcome(&mut outcome);
        self.recovery.return_outcome(outcome);
        if self.mtu.check_base(largest_size, timeouts) {
            self.recovery.set_mtu(self.mtu.size());
        }
        self.process_cumulative(&block.fields);
        let acked = Acked {
            packets,
            has_advanced: self.buffers.sender.snd_una() > snd_una,
            is_peer_short: block.fields.dropped,
            has_unacked_data: self.buffers.sender.has_unacked(),
            has_flight: self.is_in_flight(),
        };
        self.reach.on_ack(now, via, acked);
        if acked.has_advanced {
            self.recheck_stall(now);
        }
        Ok(())
    }

    /// Rejects an ACK of something that was never sent. Too many such ACKs reset the connection.
    fn on_ack_of_unsent(&mut self) -> Result<(), Rejected> {
        self.stats.on_ack_of_unsent();
        if self.stats.counters().unsent_acks > UNSENT_ACKS_MAX {
            self.reset_for(PeerFault::AcknowledgedUnsent);
        }
        Err(Rejected)
    }

    /// Passes an event to loss detection, and applies its results.
    pub(in crate::connection) fn with_recovery<R>(
        &mut self,
        event: impl FnOnce(&mut Recovery, &mut Outcome) -> R,
    ) -> R {
        let mut outcome = self.recovery.lend_outcome();
        let result = event(&mut self.recovery, &mut outcome);
        self.apply_outcome(&mut outcome);
        self.recovery.return_outcome(outcome);
        result
    }

    /// Applies the results of loss detection: frees acknowledged data, and queues lost data for
    /// retransmission.
    #[inline]
    fn apply_outcome(&mut self, outcome: &mut Outcome) {
        match &outcome.acked[..] {
            [only] if only.mtu_probe.is_none() && self.config.fast_paths => {
                self.pending
                    .wake(self.buffers.sender.on_acked(only.data.clone()));
            }
            _ => self.free_acked(&outcome.acked),
        }
        outcome.acked.clear();
        if !outcome.lost.is_empty() || self.mtu.has_lost_large() {
            self.requeue_lost(outcome);
        }
        if let Some(newest) = outcome.largest_newly_acked.take() {
            (self.probes_due, self.first_probe_size) = (0, None);
            self.on_acked_sizes(newest, outcome.largest_size);
        }
        let is_waiting = match self.ending.is_released() {
            true => !self.is_all_acked(),
            false => self.is_in_flight() && self.has_data_outstanding(),
        };
        if !is_waiting {
            self.timers.stop(Timer::User);
        }
        self.probes_due = self.probes_due.max(std::mem::take(&mut outcome.probes));
        let (buffers, path) = self.sending();
        let wake = buffers.sender.poll_writer(path);
        self.pending.wake(wake);
    }

    /// Frees the data of the acknowledged packets. Only the cumulative offset acknowledges the FIN,
    /// because the FIN's packet may arrive while earlier data is still missing.
    #[inline(never)]
    fn free_acked(&mut self, acked: &[Contents]) {
        let mut run = Offset::ZERO..Offset::ZERO;
        for contents in acked {
            if let Some(size) = contents.mtu_probe {
                self.on_mtu_probe_acked(size);
            } else if contents.data.end == run.start {
                // Packets are listed newest first. Merge adjacent ranges, to update the buffer
                // once.
                run.start = contents.data.start;
            } else {
                let merged = std::mem::replace(&mut run, contents.data.clone());
                self.pending.wake(self.buffers.sender.on_acked(merged));
            }
        }
        self.pending.wake(self.buffers.sender.on_acked(run));
    }

    #[cold]
    fn requeue_lost(&mut self, outcome: &mut Outcome) {
        for contents in outcome.lost.drain(..) {
            self.mtu
                .on_data_lost(contents.data.end.since(contents.data.start));
            self.buffers.sender.on_lost(contents.data, contents.fin);
            if contents.dgram {
                self.buffers.datagrams.on_lost();
            }
            if let Some(size) = contents.mtu_probe {
                self.on_mtu_probe_lost(size);
            }
        }
        self.mtu.on_lost(std::mem::take(&mut outcome.lost_large));
        self.mtu
            .on_lost_above_floor(std::mem::take(&mut outcome.lost_above_floor));
    }

    /// Applies the cumulative fields of an ACK block: offset, window and unread count.
    #[inline]
    fn process_cumulative(&mut self, fields: &AckFields) {
        if fields.dropped != self.buffers.sender.is_peer_short() {
            self.pace_for_short_peer(fields.dropped);
        }
        let (buffers, path) = self.sending();
        let effect = buffers.on_cumulative(fields, path);
        self.pending.wake(effect.wake);
        if effect.has_window_advanced {
            self.timers.stop(Timer::ZeroWindow);
        }
    }
}
