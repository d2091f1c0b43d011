//! Eleven conformance cases for stream connections, run over the blocking and the async API.
//!
//! They cover basic I/O, ping-pong, racing readers and writers, read and write timeouts, past,
//! present and future deadlines, closing during a timed wait, and concurrent use of all methods.
//! These are the usual conformance cases for network stacks. None of them asserts on elapsed time.
//! `exit` adds the delivery at process exit, because this suite runs on every platform.

mod blocking;
mod exit;
mod real;
mod simulated;

/// The number of bytes in the bidirectional transfer test. It exceeds the send and receive buffers.
const BASIC: usize = 8 << 20;
/// The number of round trips in the ping-pong case.
const ROUNDS: u64 = 500;
/// The number of racing threads or tasks.
const RACERS: usize = 10;
/// The number of reads or writes that each racing thread or task attempts.
const TRIES: usize = 10;

/// The count and the sum of transferred bytes. Neither depends on which thread or task moved which
/// bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Tally {
    bytes: u64,
    sum: u64,
}

impl Tally {
    fn add(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        self.sum += bytes.iter().copied().map(u64::from).sum::<u64>();
    }

    fn with(self, other: Tally) -> Tally {
        Tally {
            bytes: self.bytes + other.bytes,
            sum: self.sum + other.sum,
        }
    }
}
