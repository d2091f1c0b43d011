//! Forward error correction: the state of both directions, and when it is worthwhile.
//!
//! Repair packets are numbered and congestion-controlled like any others. A packet whose data was
//! recovered stays unacknowledged, so its loss still reaches the congestion controller (RFC 9265).
//!
//! They follow a burst after an eighth of the RTT, at most 10 ms, so that small writes share them.
//! They stop while a queue stands, above 15% loss, and if they are lost twice as often as packets
//! on average, which is the sign of a policer. They also stop while more packets are late by a
//! whole RTT than are lost, because the link's pauses then set the tail latency.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Connection;
use crate::fec::{Decoder, Encoder};
use crate::time::Time;
use crate::wire::Offset;

/// The minimum RTT for FEC. Below it, a retransmission is about as fast, and loss is usually caused
/// by congestion.
pub(super) const RTT_MIN: Duration = Duration::from_millis(5);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Fec {
    pub(super) is_negotiated: bool,
    pub(super) bytes_sent: u64,
    pub(super) recovered: u64,
    /// The encoder and decoder, which exist only while a lossy path is in use.
    #[serde(skip)]
    pub(super) active: Option<Box<Active>>,
}

#[derive(Debug, Default)]
pub(super) struct Active {
    /// The stream offset up to which FEC repair packets cover the data, counting the FIN as one
    /// byte.
    pub(super) protected: Offset,
    /// When encoding of the next FEC block may start, or `None` if there is no data for a block.
    pub(super) due: Option<Time>,
    pub(super) encoder: Option<Encoder>,
    /// Copies of the FIN that are still to be sent.
    pub(super) fins: u16,
    /// After this time, unsent repair packets are dropped, because a retransmission would arrive
    /// just as soon.
    pub(super) expires: Time,
    pub(super) decoder: Option<Decoder>,
    /// The virtual clock that rate-limits decoding. Each decoding advances it, so after a burst it
    /// is ahead of the real time.
    pub(super) decode_clock: Time,
}

impl Fec {
    pub(super) fn activate(&mut self) -> &mut Active {
        self.active.get_or_insert_default()
    }

    pub(super) fn memory(&self) -> usize {
        self.active.as_ref().map_or(0, |it| {
            it.encoder.as_ref().map_or(0, Encoder::memory)
                + it.decoder.as_ref().map_or(0, Decoder::memory)
        })
    }
}

impl Connection {
    /// Returns whether repair packets are allowed, and can save time on this path.
    pub(super) fn is_fec_useful(&self) -> bool {
        self.fec.is_negotiated
            && self.recovery.rtt().min_rtt() >= Some(RTT_MIN)
            && !self.reach.routing.is_over_tcp()
    }
}
