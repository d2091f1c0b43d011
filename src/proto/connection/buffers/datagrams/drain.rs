//! Keeps the network's queue short for datagrams that have a maximum age.
//!
//! A feed never fills its congestion window, so the window does not stop it from queuing seconds of
//! data when its link slows down. A smaller window would also starve it behind the queue of another
//! flow. Instead, the feed pauses until its flight has arrived, and then measures the RTT again:
//!
//! ```text
//!         RTT far above the base            the flight has arrived
//!   Open ------------------------> Holding ------------------------> Measuring
//!    ^                                                                   |
//!    '------------------ the next RTT sample is the base ----------------'
//! ```
//!
//! The base includes the queue of other flows, so they cause a pause only while it grows.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::wire::PacketNumber;

/// The RTT may exceed the base by this much, or by half if that is more.
const QUEUE_MIN: Duration = Duration::from_millis(100);

/// What loss recovery knows about the packets in flight.
#[derive(Clone, Copy, Debug)]
pub(in crate::connection) struct Flight {
    pub packets: usize,
    pub next: PacketNumber,
    pub largest_acked: Option<PacketNumber>,
    pub latest_rtt: Duration,
    pub srtt: Duration,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Drain {
    Open {
        /// The RTT without this side's own queue.
        base: Duration,
    },
    Holding {
        last: PacketNumber,
    },
    Measuring {
        first: PacketNumber,
    },
}

impl Default for Drain {
    fn default() -> Self {
        let base = Duration::MAX;
        Drain::Open { base }
    }
}

impl Drain {
    pub(super) fn is_holding(self) -> bool {
        matches!(self, Drain::Holding { .. })
    }

    pub(super) fn update(&mut self, flight: Flight) {
        let is_acked = |number| flight.largest_acked >= Some(number);
        if let Drain::Open { base } = self {
            // One lucky sample does not lower the base, nor does a mean that lags behind it.
            *base = flight.srtt.max(flight.latest_rtt).min(*base);
            // Jitter raises single samples, and a queue raises their mean too.
            let rtt = flight.latest_rtt.min(flight.srtt);
            if rtt.saturating_sub(*base) > QUEUE_MIN.max(*base / 2) {
                let last = flight.next.prev();
                *self = Drain::Holding { last };
            }
        }
        match *self {
            // Waiting for the very last packet would take a probe timeout if that is lost.
            Drain::Holding { last } if flight.packets <= 1 || is_acked(last) => {
                *self = Drain::Measuring { first: flight.next };
            }
            Drain::Measuring { first } if is_acked(first) => {
                let base = flight.latest_rtt;
                *self = Drain::Open { base };
            }
            _ => {}
        }
    }
}
