//! Buffers a connection's events until its driver collects them.

#[cfg(feature = "trace")]
mod buffer;

use std::net::SocketAddr;

use crate::time::Time;
#[cfg(feature = "trace")]
use crate::trace::Record;
use crate::trace::{Event, Fate, Metrics, Parameters, Stage};
use crate::wire::{PacketNumber, Transport};

#[cfg(feature = "trace")]
use buffer::EventBuffer;

/// The ordered event log of one connection.
///
/// It is disabled until started, and events are not constructed while it is disabled.
#[derive(Debug, Default)]
pub struct Log {
    #[cfg(feature = "trace")]
    buffer: Option<Box<EventBuffer>>,
}

/// Without the `trace` feature these methods do nothing, and the compiler removes their calls.
#[cfg(not(feature = "trace"))]
impl Log {
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        false
    }

    #[inline]
    pub(crate) fn record(&mut self, _at: Time, _event: impl FnOnce() -> Event) {}

    #[inline]
    pub(crate) fn record_acked(&mut self, _at: Time, _number: PacketNumber, _was_lost: bool) {}

    #[inline]
    pub(crate) fn set_receive_outcome(&mut self, _fate: Fate) {}

    #[inline]
    pub(crate) fn record_metrics(&mut self, _at: Time, _present: &Metrics) {}

    #[inline]
    pub(crate) fn record_state(&mut self, _at: Time, _present: StateSnapshot) {}

    #[inline]
    pub(crate) fn needs_parameters(&self) -> bool {
        false
    }

    #[inline]
    pub(crate) fn record_parameters(&mut self, _at: Time, _terms: [Parameters; 2]) {}

    #[inline]
    pub(crate) fn unsend(&mut self, _from: PacketNumber) {}
}

#[cfg(feature = "trace")]
impl Log {
    /// Starts recording events.
    pub(crate) fn start(&mut self) {
        self.buffer.get_or_insert_default();
    }

    /// Stops recording, and discards the buffered events.
    pub(crate) fn stop(&mut self) {
        self.buffer = None;
    }

    /// Returns whether events are being recorded.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.buffer.is_some()
    }

    /// Records an event. The closure is called only while recording is on.
    #[inline]
    pub(crate) fn record(&mut self, at: Time, event: impl FnOnce() -> Event) {
        if let Some(buffer) = &mut self.buffer {
            buffer.push(at, event());
        }
    }

    /// Records a newly acknowledged packet. The packets of one ACK block are merged into one event.
    #[inline]
    pub(crate) fn record_acked(&mut self, at: Time, number: PacketNumber, was_lost: bool) {
        if let Some(buffer) = &mut self.buffer {
            buffer.on_acked(at, number, was_lost);
        }
    }

    /// Sets the outcome in the most recent `Received` event.
    pub(crate) fn set_receive_outcome(&mut self, fate: Fate) {
        if let Some(buffer) = &mut self.buffer {
            buffer.set_receive_outcome(fate);
        }
    }

    /// Records an event with the metrics in `present` that differ from those last recorded.
    pub(crate) fn record_metrics(&mut self, at: Time, present: &Metrics) {
        if let Some(buffer) = &mut self.buffer {
            buffer.compare_metrics(at, present);
        }
    }

    /// Records an event for each part of the connection's state that has changed.
    pub(crate) fn record_state(&mut self, at: Time, present: StateSnapshot) {
        if let Some(buffer) = &mut self.buffer {
            buffer.compare(at, present);
        }
    }

    /// Returns whether the transport parameters still need to be recorded.
    pub(crate) fn needs_parameters(&self) -> bool {
        self.buffer
            .as_ref()
            .is_some_and(|buffer| !buffer.has_parameters)
    }

    /// Records the transport parameters of both sides.
    pub(crate) fn record_parameters(&mut self, at: Time, terms: [Parameters; 2]) {
        if let Some(buffer) = &mut self.buffer {
            buffer.has_parameters = true;
            terms
                .into_iter()
                .for_each(|terms| buffer.push(at, Event::Parameters(terms)));
        }
    }

    /// Removes the `Sent` events of packets numbered `from` or higher, because those packets were
    /// built but never sent.
    pub(crate) fn unsend(&mut self, from: PacketNumber) {
        if let Some(buffer) = &mut self.buffer {
            buffer.unsend(from);
        }
    }

    /// Removes and returns the buffered events.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = Record> + '_ {
        self.buffer.iter_mut().flat_map(|buffer| buffer.drain())
    }
}

/// The connection state, other than metrics, whose changes are traced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct StateSnapshot {
    pub(crate) stage: Stage,
    /// The name of the state in RFC 9293.
    pub(crate) state: &'static str,
    pub(crate) algorithm: &'static str,
    /// The state of the congestion controller.
    pub(crate) congestion: &'static str,
    pub(crate) mtu: u16,
    pub(crate) ecn: &'static str,
    /// The factor that limits the sender, or an empty string if there is none.
    pub(crate) limit: &'static str,
    pub(crate) remote: SocketAddr,
    pub(crate) transport: Transport,
    /// Whether the connection has completed an orderly close.
    pub(crate) is_finished: bool,
}
