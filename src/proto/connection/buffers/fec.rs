//! Forward error correction: the state of both directions.

use serde::{Deserialize, Serialize};

use crate::fec::{Restorer, Schedule};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::connection) struct Fec {
    /// Whether both sides allow repair packets.
    is_enabled: bool,
    bytes_sent: u64,
    recovered: u64,
    /// The state of each direction, which exists only while a lossy path is in use.
    #[serde(skip)]
    schedule: Option<Box<Schedule>>,
    #[serde(skip)]
    restorer: Option<Box<Restorer>>,
}

impl Fec {
    pub(in crate::connection) fn enable(&mut self) {
        self.is_enabled = true;
    }

    pub(in crate::connection) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub(in crate::connection) fn has_schedule(&self) -> bool {
        self.schedule.is_some()
    }

    pub(in crate::connection) fn schedule(&mut self) -> &mut Schedule {
        self.schedule.get_or_insert_default()
    }

    /// Returns the schedule, unless the connection has had no loss to repair.
    pub(in crate::connection) fn active_schedule(&mut self) -> Option<&mut Schedule> {
        self.schedule.as_deref_mut()
    }

    pub(in crate::connection) fn restorer(&mut self) -> &mut Restorer {
        self.restorer.get_or_insert_default()
    }

    pub(in crate::connection) fn on_repair_sent(&mut self, bytes: u64) {
        self.bytes_sent += bytes;
    }

    pub(in crate::connection) fn on_recovered(&mut self) {
        self.recovered = self.recovered.saturating_add(1);
    }

    pub(in crate::connection) fn bytes_sent(&self) -> u64 {
        self.bytes_sent
    }

    pub(in crate::connection) fn recovered(&self) -> u64 {
        self.recovered
    }

    pub(super) fn is_restoring(&self) -> bool {
        self.restorer.is_some()
    }

    /// Frees the state of both directions.
    pub(super) fn rest(&mut self) {
        (self.schedule, self.restorer) = (None, None);
    }

    #[inline]
    pub(super) fn memory(&self) -> usize {
        match (&self.schedule, &self.restorer) {
            (None, None) => 0,
            _ => self.active_memory(),
        }
    }

    #[cold]
    fn active_memory(&self) -> usize {
        self.schedule.as_deref().map_or(0, Schedule::memory)
            + self.restorer.as_deref().map_or(0, Restorer::memory)
    }
}
