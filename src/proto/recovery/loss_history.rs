//! What the losses on the current path have shown: their rate, and how long they have lasted.
//!
//! Invariant: a lost probe or a skipped packet number counts as no loss, and ends no run of losses.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::loss::LostRun;
use super::loss_rate::{Counts, LossRate};
use super::sent_packets::Oldest;
use super::types::Contents;
use crate::time::Time;
use crate::wire::PacketNumber;

/// The recent losses of one path.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct LossHistory {
    run: LostRun,
    rate: LossRate,
}

impl LossHistory {
    pub(super) fn rate(&self) -> &LossRate {
        &self.rate
    }

    /// Starts the loss rate from the counts of earlier connections.
    pub(super) fn seed(&mut self, counts: Counts) {
        self.rate.seed(counts);
    }

    /// Takes the counts that are due to be shared with later connections.
    pub(super) fn take_unshared(&mut self, now: Time, is_final: bool) -> Option<Counts> {
        self.rate.take_unshared(now, is_final)
    }

    /// Counts a packet of the current path that was acknowledged while in flight.
    #[inline(always)]
    pub(super) fn on_acked(&mut self, contents: &Contents) {
        self.rate.on_acked(contents);
    }

    /// Counts an ACK that took more than twice the minimum RTT.
    pub(super) fn on_late(&mut self) {
        self.rate.on_late();
    }

    /// Counts a loss for FEC, which helps against neither a full queue nor an outage.
    pub(super) fn on_lost(&mut self, contents: &Contents, is_congested: bool, is_outage: bool) {
        if is_congested {
            self.rate.on_congestion();
        } else if is_outage {
            self.rate.on_outage();
        } else {
            self.rate.on_lost(contents);
        }
    }

    /// Handles the ACK of a packet that was declared lost. `was_counted` says whether that loss was
    /// passed to [`LossHistory::on_lost`].
    pub(super) fn on_spurious(&mut self, number: PacketNumber, was_counted: bool) {
        self.run.on_late_ack(number);
        if was_counted {
            self.rate.on_spurious();
        }
    }

    /// Returns whether the last packets of an outage have yet to be declared lost.
    pub(super) fn has_outage_gap(&self) -> bool {
        self.rate.has_outage_gap
    }

    pub(super) fn set_outage_gap(&mut self, has_gap: bool) {
        self.rate.has_outage_gap = has_gap;
    }

    /// Adds a packet to the run of consecutive lost packets, and returns how long that run has
    /// lasted. `skipped` is the last skipped packet number.
    pub(super) fn extend_run(&mut self, packet: Oldest, skipped: Option<PacketNumber>) -> Duration {
        if let Some(skipped) = skipped {
            self.run.skip_over(skipped);
        }
        self.run.on_lost(packet)
    }

    /// Keeps the run unbroken across a lost probe or a skipped packet number.
    pub(super) fn skip_over(&mut self, number: PacketNumber) {
        self.run.skip_over(number);
    }

    pub(super) fn end_run(&mut self) {
        self.run.clear();
    }
}
