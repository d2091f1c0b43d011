//! The operations, and the sequence that a seed generates.

use std::net::Shutdown;
use std::time::Duration;

use aqueduct_testkit::random::Random;

const STEPS_MAX: usize = 40;
/// The most bytes written in one direction. Both transports can queue this much at the receiver, so
/// no result depends on buffer sizes.
pub(crate) const BYTES_MAX: usize = 32 << 10;
/// A linger time so long that it never expires during a test.
const LONG_LINGER: Duration = Duration::from_secs(600);

/// An operation. Lengths are in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    Read(usize),
    Peek(usize),
    Write(usize),
    Shutdown(Shutdown),
    TakeError,
    Clone,
    Drop,
    Linger(Option<Duration>),
    Nonblocking(bool),
    /// Drops the listener, binds its address again, connects and accepts.
    Rebind,
}

/// An operation and the stream handle that it applies to. The connection and handle indices wrap
/// around, so a sequence stays valid when steps are removed from it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step {
    pub(crate) operation: Operation,
    pub(crate) connection: usize,
    /// 0 for the client, 1 for the server.
    pub(crate) side: usize,
    pub(crate) handle: usize,
}

pub(crate) fn generate(seed: u64) -> Vec<Step> {
    let mut random = Random::quiet(seed);
    let count = 1 + random.below(STEPS_MAX);
    let step = |_| Step {
        operation: operation(&mut random),
        connection: random.below(12),
        side: random.below(2),
        handle: random.below(12),
    };
    (0..count).map(step).collect()
}

fn operation(random: &mut Random) -> Operation {
    match random.below(100) {
        0..25 => Operation::Read(length(random)),
        25..35 => Operation::Peek(length(random)),
        35..63 => Operation::Write(length(random)),
        63..71 => {
            let ways = [
                Shutdown::Read,
                Shutdown::Write,
                Shutdown::Write,
                Shutdown::Both,
            ];
            Operation::Shutdown(ways[random.below(ways.len())])
        }
        71..73 => Operation::TakeError,
        73..77 => Operation::Clone,
        77..85 => Operation::Drop,
        85..90 => {
            let times = [
                None,
                Some(Duration::ZERO),
                Some(Duration::ZERO),
                Some(LONG_LINGER),
            ];
            Operation::Linger(times[random.below(times.len())])
        }
        90..97 => Operation::Nonblocking(random.happens(0.7)),
        _ => Operation::Rebind,
    }
}

fn length(random: &mut Random) -> usize {
    match random.below(10) {
        0 => 0,
        1..5 => 1 + random.below(16),
        5..8 => 1 + random.below(2_000),
        _ => 1 + random.below(BYTES_MAX / 2),
    }
}
