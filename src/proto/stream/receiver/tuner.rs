//! Auto-tunes the receive window to what the path and the application need.
//!
//! **Receive window** (dynamic right-sizing). The tuner measures how much the application reads per
//! RTT. A sender that is not window-limited has at most that much in flight, and in slow start
//! twice as much one RTT later. While a lost packet is being retransmitted, another RTT's worth of
//! data arrives. Allowing as much again for queues, the window is three times what the application
//! is expected to read in the next RTT. Only data that was read counts, so the window does not grow
//! for an application that does not read. The right edge never moves back (RFC 9293 s3.8.6): see
//! [`RecvCredit`]. A gap that lasts for several round trips needs more room: see `window.rs`.
//!
//! **Local paths.** The window grows to 1 MiB while large packets arrive. With less, each side
//! keeps putting the other to sleep. Small writes get no large window, because each would become its
//! own packet. For the same reason, only full batches are sent above 256 KiB in flight. The
//! handshake's RTT does not size the window, because it says nothing about busy endpoints.
//!
//! **RTT at a receiver.** A side that only receives gets no ACKs, and so no RTT samples after the
//! handshake. While much data arrives, it occasionally sends a PROBE to get one. A server often has
//! none from the handshake either, because a long or lossy path makes the client retransmit.
//!
//! [`RecvCredit`]: crate::stream::RecvCredit

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::time::{HOST_DELAY, LOCAL_RTT, Nanos, Time};
use crate::wire::Offset;

/// The receive window is this multiple of the bytes read per RTT. One share covers the data in
/// flight, one the path's queues, and one the data that arrives during a retransmission. With a
/// multiple of 2, a sender that has filled a queue stalls until the first gap is filled. In a
/// simulation of 20 MB at 100 Mbit/s and 40 ms, 2 takes 1.90 s and 3 takes 1.88 s.
const ROUNDS: u64 = 3;
/// The number of packets added to the tuned receive window, because little is read in the first
/// round trips of slow start. It is somewhat more than the initial window of RFC 6928 s2.
const EXTRA_PACKETS: u64 = 16;
/// The largest receive window on a local path. With a smaller window, the two sides keep blocking
/// each other, because a wakeup takes as long as sending 100 KiB. Measured on loopback: 1.1 GB/s
/// with 256 KiB, 1.6 GB/s with 512 KiB, 2.0 GB/s with 1 MiB, and no gain with 2 MiB.
const LOCAL_WINDOW_MAX: u64 = 1 << 20;
/// The minimum time between two adjustments of the receive window on a local path. Elsewhere they
/// are one RTT apart, but on a local path the handshake's RTT underestimates the RTT under load.
const LOCAL_ROUND: Nanos = Nanos::of(Duration::from_millis(1));
/// On a local path, the receive window grows only after the packets were large in this many
/// consecutive tuning rounds, each about one RTT long. Small writes benefit from a small window,
/// because they accumulate while it is closed. With a large window they are sent one by one, which
/// slows 1 KiB writes on loopback from 1.1 to 0.15 GB/s.
const LARGE_ROUNDS: u8 = 8;
/// Packets count as large if their average payload is at least this many bytes. The threshold for
/// loopback equals several small writes. The one for other paths is most of a full packet.
const LARGE_ON_LOOPBACK: u64 = 4_096;
const LARGE: u64 = 1_000;
/// A receiver probes for a new RTT sample once its last sample is this old.
const SAMPLE_AGE_MAX: Nanos = Nanos::of(Duration::from_secs(1));
/// A receiver without any RTT sample probes once this many packets' worth of data has arrived. That
/// is less than an initial window, so the sample arrives with the sender's second flight.
const FIRST_SAMPLE_PACKETS: u64 = 4;

/// Tunes the receive window of one connection, in rounds of about one RTT.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct WindowTuner {
    initial: u64,
    max: u64,
    /// The largest window on a low-RTT path, where the socket buffer must hold all data in flight.
    short_max: u64,
    /// When the current tuning round began.
    round_at: Time,
    /// The earliest time at which the current tuning round may end.
    due_at: Time,
    /// The application's read offset at the start of the current tuning round.
    read_at: Offset,
    /// The bytes that the application read during the previous tuning round.
    drained_before: u64,
    /// The time of the last RTT sample.
    sampled_at: Option<Time>,
    /// `rcv_nxt` at the time of the last RTT sample.
    received_at: Offset,
    /// `rcv_nxt` at the start of the current tuning round.
    received_before: Offset,
    /// The count of received packets at the start of the current tuning round.
    packets_before: u64,
    /// The number of consecutive tuning rounds with a large average packet size, up to
    /// [`LARGE_ROUNDS`].
    large_rounds: u8,
}

/// The state of the connection at the end of a tuning round.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub now: Time,
    /// The RTT, if it is known.
    pub rtt: Option<Nanos>,
    /// The minimum RTT, which excludes queueing and scheduling delays.
    pub min_rtt: Option<Nanos>,
    /// The peer has a loopback address.
    pub is_loopback: bool,
    /// The stream offset up to which the application has read.
    pub read: Offset,
    /// The stream offset up to which data was received in order.
    pub received: Offset,
    /// The total number of packets received.
    pub packets: u64,
    /// The maximum packet size in bytes.
    pub mss: u64,
    /// The current receive window in bytes.
    pub window: u64,
}

impl Round {
    fn is_local(&self) -> bool {
        self.is_loopback || self.min_rtt.is_some_and(|rtt| rtt < LOCAL_RTT)
    }
}

/// The result of a tuning round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Tuned {
    /// The new receive window in bytes.
    pub window: u64,
    /// A PROBE should be sent to get an RTT sample.
    pub wants_sample: bool,
}

impl WindowTuner {
    /// Creates a tuner with the configured initial and maximum windows.
    pub(super) fn new(now: Time, config: &Config) -> Self {
        WindowTuner {
            initial: u64::from(config.receive_window()),
            max: u64::from(config.receive_window_max()),
            short_max: u64::MAX,
            round_at: now,
            due_at: now,
            read_at: Offset::ZERO,
            drained_before: 0,
            sampled_at: None,
            received_at: Offset::ZERO,
            received_before: Offset::ZERO,
            packets_before: 0,
            large_rounds: 0,
        }
    }

    /// Sets the size of the socket's receive buffer. The window may use only half of that size,
    /// because the kernel charges its own overhead to the buffer, and other connections may share
    /// the socket.
    pub(super) fn set_socket_buffer(&mut self, bytes: u64) {
        self.short_max = bytes / 2;
    }

    /// Records an RTT sample, taken when `received` bytes had arrived.
    pub(super) fn on_sample(&mut self, now: Time, received: Offset) {
        self.sampled_at = Some(now);
        self.received_at = received;
    }

    /// Returns whether it is time to tune the window again. This check is the only per-packet cost
    /// of tuning.
    pub(super) fn is_due(&self, now: Time) -> bool {
        now >= self.due_at
    }

    /// Ends a tuning round, which lasts about one RTT, and computes the new receive window.
    #[inline]
    pub(super) fn on_round(&mut self, round: Round) -> Tuned {
        let least = if round.is_local() {
            LOCAL_ROUND
        } else {
            Nanos::ZERO
        };
        // Without an RTT, each packet ends a round, so that the first sample takes effect at once.
        let rtt = round.rtt.unwrap_or(Nanos::ZERO).max(least);
        let drained = round.read.since(self.read_at);
        self.count_large_rounds(&round, drained);
        let follows_pause = round.now.since(self.round_at) >= rtt * 2;
        // After a pause, the bytes read in the previous tuning round say nothing about how fast the
        // read rate is growing.
        let before = if follows_pause || self.drained_before == 0 {
            drained
        } else {
            self.drained_before
        };
        self.round_at = round.now;
        self.due_at = round.now.plus(rtt);
        self.read_at = round.read;
        self.drained_before = drained;
        let growth = drained.saturating_sub(before).saturating_mul(2);
        let expected = drained.saturating_add(drained.min(growth));
        Tuned {
            window: self.window(&round, expected),
            wants_sample: self.wants_sample(&round),
        }
    }

    /// Returns the receive window for the next RTT, given the predicted number of bytes that the
    /// application will read in it (`expected`).
    fn window(&self, round: &Round, expected: u64) -> u64 {
        let window_max = self.window_max(round);
        if window_max == self.initial {
            return self.initial;
        }
        let wanted = (ROUNDS * expected).saturating_add(EXTRA_PACKETS * round.mss);
        let grown = if expected > 0 && round.rtt.is_some() {
            wanted.min(window_max)
        } else {
            0
        };
        round.window.min(window_max).max(self.initial).max(grown)
    }

    /// Counts the consecutive tuning rounds in which the average packet was large.
    fn count_large_rounds(&mut self, round: &Round, drained: u64) {
        let packets = round.packets - self.packets_before;
        self.packets_before = round.packets;
        let large = match round.is_loopback {
            true => LARGE_ON_LOOPBACK,
            false => LARGE,
        };
        if drained < packets.saturating_mul(large) {
            self.large_rounds = 0;
        } else if packets > 0 {
            self.large_rounds = LARGE_ROUNDS.min(self.large_rounds + 1);
        }
    }

    /// Returns the largest window allowed on this path.
    fn window_max(&self, round: &Round) -> u64 {
        let short = self.max.min(self.short_max.max(self.initial));
        match round.min_rtt {
            _ if round.is_local() && self.large_rounds < LARGE_ROUNDS => self.initial,
            _ if round.is_local() => short.min(LOCAL_WINDOW_MAX.max(self.initial)),
            // All data in flight is then in the receiver's socket buffer.
            Some(rtt) if rtt < Nanos::of(HOST_DELAY) => short,
            _ => self.max,
        }
    }

    /// Returns whether to probe for an RTT sample. That is the case if the last sample is old, and
    /// much data has arrived since.
    fn wants_sample(&mut self, round: &Round) -> bool {
        let is_old = self
            .sampled_at
            .is_none_or(|at| round.now.since(at) >= SAMPLE_AGE_MAX);
        let enough = match round.rtt {
            Some(_) => round.window / 4,
            None => FIRST_SAMPLE_PACKETS * round.mss,
        };
        let has_flowed = || round.received.since(self.received_at) >= enough;
        let flows = round.received > std::mem::replace(&mut self.received_before, round.received);
        let wants = is_old && has_flowed() && flows && self.max > self.initial;
        if wants {
            // Count the request as a sample, so that an unanswered probe is not repeated until the
            // next sample is due.
            self.on_sample(round.now, round.received);
        }
        wants
    }

    /// Returns the largest window that the configuration allows.
    pub(super) fn max(&self) -> u64 {
        self.max
    }

    /// Returns the initial window, to which an idle connection returns.
    pub(super) fn initial(&self) -> u64 {
        self.initial
    }
}

#[cfg(test)]
mod tests;
