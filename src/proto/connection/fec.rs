//! Forward error correction: the state of both directions, and when it is worthwhile.
//!
//! Repair packets are numbered and congestion-controlled like any others. A packet whose data was
//! recovered stays unacknowledged, so its loss still reaches the congestion controller (RFC 9265).
//!
//! They stop while a queue stands, above 15% loss, and if they are lost twice as often as packets
//! on average, which is the sign of a policer. They also stop while more packets are late by a
//! whole RTT than are lost, because the link's pauses then set the tail latency.

use serde::{Deserialize, Serialize};

use super::Connection;
use crate::fec::{Codes, RTT_MIN, Restorer, Schedule};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Fec {
    /// `None` unless both sides allow repair packets.
    pub(super) codes: Option<Codes>,
    pub(super) bytes_sent: u64,
    pub(super) recovered: u64,
    /// The state of each direction, which exists only while a lossy path is in use.
    #[serde(skip)]
    pub(super) schedule: Option<Box<Schedule>>,
    #[serde(skip)]
    pub(super) restorer: Option<Box<Restorer>>,
}

impl Fec {
    pub(super) fn schedule(&mut self) -> &mut Schedule {
        self.schedule.get_or_insert_default()
    }

    #[inline(always)]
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

impl Connection {
    /// Returns whether repair packets are allowed, and can save time on this path.
    pub(super) fn is_fec_useful(&self) -> bool {
        self.fec.codes.is_some()
            && self.recovery.rtt().min_rtt() >= Some(RTT_MIN)
            && !self.reach.routing.is_over_tcp()
    }
}
