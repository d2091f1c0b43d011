//! Lets connections send while the packets of others fill the socket's send buffer.
//!
//! The kernel charges a packet to its socket until it has left the host. Packets that wait in a slow
//! device's queue, or for the address of an absent neighbor, would thus stop all connections. The
//! *reserve* is the send buffers of the further sockets on the same address. They open when they are
//! first needed, and only connections with few packets waiting may use them.
//!
//! Invariant: the reserve takes no space from the first socket, so the connections that wait for
//! that one are served as if there were no reserve.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use aqueduct_proto::connection::Info;
use aqueduct_proto::time::Time;
use aqueduct_proto::wire::{Batch, Transmit};

use super::UdpIo;
use super::send::{PartialSend, Sent, StopReason};

/// A connection may use the reserve while fewer of its bytes than this wait in queues. It exceeds
/// an initial window, and is far below a send buffer, so a lone sender never qualifies.
const QUEUED_MAX: u64 = 32 << 10;
/// A connection whose peer has not answered for this long may not use the reserve. Linux probes a
/// known neighbor for 3 s before it holds back packets, so this excludes hosts that have vanished.
const SILENCE_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Reserve {
    /// Whether further sockets are open, or may still be opened.
    is_available: AtomicBool,
    /// A send needed the reserve before its sockets were open, so the event loop must open them.
    is_wanted: AtomicBool,
    /// The index of the further socket that was tried last. The next send starts with it, so that
    /// batches stay on one socket until it is full.
    latest: AtomicUsize,
}

/// Returns whether a connection may use the reserve. `unsent` of its bytes in flight have yet to be
/// passed to a socket. A probe always fits, because the flight before it may have been lost.
pub(crate) fn qualifies(info: &Info, unsent: usize, is_probe: bool) -> bool {
    let in_flight = info.bytes_in_flight.saturating_sub(unsent as u64);
    let rtt = info.srtt.unwrap_or_default().max(info.since_heard);
    let queued = queued_bytes(in_flight, info.min_rtt.unwrap_or_default(), rtt);
    info.silence.min(info.since_heard) < SILENCE_MAX && (is_probe || queued < QUEUED_MAX)
}

/// Estimates the bytes in flight that wait in a queue, as TCP Vegas does. The kernel does not tell
/// whose packets fill a socket, so this includes the queues beyond this host.
fn queued_bytes(in_flight: u64, min_rtt: Duration, rtt: Duration) -> u64 {
    let delay = rtt.saturating_sub(min_rtt).as_nanos();
    let queued = (u128::from(in_flight) * delay).checked_div(rtt.as_nanos());
    queued.map_or(in_flight, |it| it as u64)
}

impl<W> UdpIo<W> {
    pub(crate) fn has_reserve(&self) -> bool {
        self.reserve.is_available.load(Relaxed)
    }

    #[cfg(all(target_os = "linux", not(feature = "_portable"), not(model)))]
    pub(crate) fn set_has_reserve(&self, has_reserve: bool) {
        self.reserve.is_available.store(has_reserve, Relaxed);
    }

    /// Returns true if the event loop must now open the further sockets.
    pub(crate) fn take_reserve_request(&self) -> bool {
        self.reserve.is_wanted.swap(false, Relaxed)
    }

    /// Like [`UdpIo::send`], for a sender that [`qualifies`]. If the reserve has no room either, the
    /// result is [`Sent::Congested`].
    pub(crate) fn send_in_reserve(&self, now: Time, to: &Transmit, batch: &Batch) -> Sent {
        self.finish_in_reserve(now, self.with_needed_source(to), batch, 0)
    }

    /// Sends the part of a batch that follows its first `at` bytes.
    pub(super) fn finish_in_reserve(
        &self,
        now: Time,
        to: Transmit,
        batch: &Batch,
        at: usize,
    ) -> Sent {
        match self.try_reserve(now, &to, (batch.bytes(), batch.segment_size()), at) {
            Ok(()) => Sent::All,
            Err(PartialSend { at, why }) => {
                let why = match why {
                    StopReason::Full => StopReason::Congested,
                    why => why,
                };
                self.on_partial_send(to, batch, &PartialSend { at, why })
            }
        }
    }

    /// Sends `bytes` from the offset `at`, on the further sockets that have space.
    pub(super) fn try_reserve(
        &self,
        now: Time,
        to: &Transmit,
        (bytes, segment): (&[u8], usize),
        mut at: usize,
    ) -> Result<(), PartialSend> {
        let count = self.read_socket().as_ref().map_or(0, |it| it.further());
        if count == 0 {
            self.reserve.is_wanted.store(true, Relaxed);
        }
        let (latest, mut why) = (self.reserve.latest.load(Relaxed), StopReason::Full);
        for index in (latest..latest + count).map(|it| it % count) {
            self.reserve.latest.store(index, Relaxed);
            let Err(partial) = self.try_send(now, (Some(index), to), &bytes[at..], segment) else {
                return Ok(());
            };
            (at, why) = (at + partial.at, partial.why);
            if !matches!(why, StopReason::Full) {
                break;
            }
        }
        Err(PartialSend { at, why })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_delayed_part_of_a_flight_counts_as_queued() {
        let queued = |min_rtt, rtt| {
            let [min_rtt, rtt] = [min_rtt, rtt].map(Duration::from_millis);
            queued_bytes(1_000_000, min_rtt, rtt)
        };
        assert_eq!(queued(100, 100), 0);
        assert_eq!(queued(99, 100), 10_000);
        assert_eq!(queued(1, 1_000), 999_000);
        assert_eq!(queued(0, 0), 1_000_000, "without a sample");
    }
}
