//! [`Sampler`]: chooses the entries after which a node copies its state for a checksum.
//!
//! Nodes can compare only checksums of the same entry, and do not agree on one beforehand. Each takes
//! them at the multiples of a power of two, about one per interval. Nodes that choose different powers
//! still share the multiples of the larger one. Idle nodes all rest at the same entry.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::{Audit, Checksum, Clock, Digest};
use crate::machine::Machine;

/// The shortest interval.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The interval is this many times as long as the last checksum took. Under steady writes, checksums
/// are one or two intervals apart, so they take at most 4% of a core.
const COST_FACTOR: u32 = 25;

/// The pace of one node's checksums. The caller serializes its calls with the application of entries.
#[derive(Clone, Debug)]
pub struct Sampler {
    clock: Clock,
    /// The longest time for which a clone may hold up the node.
    pause_max: Duration,
    interval: Duration,
    /// The entry of the last sample, or 0 if there is none of this state.
    index: u64,
    /// The entry from which the rate of entries is counted.
    counted_from: u64,
    sampled_at: Time,
    applied_at: Time,
    /// The number of the last sample. Only that one counts.
    serial: u64,
    stage: Stage,
    /// Whether a sample has a checksum only if that does not [vary](Audit::varies).
    may_vary: bool,
}

#[derive(Clone, Debug)]
enum Stage {
    Free,
    Waiting(Sample),
    Checking,
    /// The state takes too long to clone.
    Off,
}

/// A clone of the state after an entry.
pub struct Sample {
    index: u64,
    serial: u64,
    state: Box<dyn Machine>,
    may_vary: bool,
    clock: Clock,
    cloning: Duration,
}

/// The result of [`Sample::check`].
#[derive(Clone, Copy, Debug)]
pub struct Checked {
    index: u64,
    serial: u64,
    digest: Option<Digest>,
    cloning: Duration,
    checking: Duration,
}

impl Sampler {
    /// Starts with the state after this entry. Sampling ends if a clone takes longer than `pause_max`.
    pub fn new(index: u64, pause_max: Duration, clock: Clock) -> Self {
        Sampler {
            clock,
            pause_max,
            interval: INTERVAL_MIN,
            index: 0,
            counted_from: index,
            sampled_at: clock(),
            applied_at: clock(),
            serial: 0,
            stage: Stage::Free,
            may_vary: false,
        }
    }

    /// Clones the state after an entry if a checksum is due there.
    pub fn on_applied(&mut self, index: u64, state: &dyn Machine) {
        self.applied_at = (self.clock)();
        let entries = index.saturating_sub(self.counted_from) as f64;
        let roundness = (1_u64 << index.trailing_zeros().min(u64::BITS - 1)) as f64;
        let elapsed = self.applied_at - self.sampled_at;
        // The entry must be a multiple of the number of entries per interval, rounded up.
        if self.may_sample(elapsed)
            && roundness * elapsed.div_duration_f64(self.interval) >= entries
        {
            self.keep(index, state);
        }
    }

    /// Forgets the samples of a state that another one, after this entry, has replaced.
    pub fn on_replaced(&mut self, index: u64) {
        (self.index, self.counted_from, self.serial) = (0, index, self.serial + 1);
        if !matches!(self.stage, Stage::Off) {
            self.stage = Stage::Free;
        }
    }

    /// Notes that the checksum of a state has [varied](Audit::varies). Each later one is tested for that,
    /// so the states whose checksums do not vary are still compared.
    pub fn on_varied(&mut self) {
        if !std::mem::replace(&mut self.may_vary, true) {
            tracing::info!("the encoding of the state varies, and is not compared while it does");
        }
        self.on_replaced(self.counted_from);
    }

    /// Clones the state for [`Sampler::poll`], whether or not a checksum is due.
    pub fn keep(&mut self, index: u64, state: &dyn Machine) {
        if !matches!(self.stage, Stage::Off) {
            self.stage = Stage::Waiting(self.sample(index, state));
        }
    }

    /// Returns the next sample to check. Call it with the current state once per
    /// [tick](super::AUDIT_TICK), and pass the result to [`Sampler::on_checked`].
    pub fn poll(&mut self, index: u64, state: &dyn Machine) -> Option<Sample> {
        let quiet = (self.clock)() - self.applied_at.max(self.sampled_at);
        if index != self.index && self.may_sample(quiet) {
            self.keep(index, state);
        }
        match std::mem::replace(&mut self.stage, Stage::Checking) {
            Stage::Waiting(sample) => Some(sample),
            other => {
                self.stage = other;
                None
            }
        }
    }

    /// Returns a sample of the current state, unless that has been checked. Call it before a shutdown.
    pub fn finish(&mut self, index: u64, state: &dyn Machine) -> Option<Sample> {
        let is_checked = index == self.index && matches!(self.stage, Stage::Free | Stage::Off);
        self.stage = Stage::Off;
        (!is_checked).then(|| self.sample(index, state))
    }

    /// Returns the checksum of a sample, unless it has none or its state has been replaced.
    pub fn on_checked(&mut self, checked: Checked) -> Option<Checksum> {
        if checked.serial != self.serial {
            return None;
        }
        let (cloning, checking) = (checked.cloning, checked.checking);
        self.interval = INTERVAL_MIN.max((cloning + checking).saturating_mul(COST_FACTOR));
        if matches!(self.stage, Stage::Checking) {
            self.stage = Stage::Free;
            // A large state takes longer to check than to clone. Otherwise the process was paused.
            if cloning > self.pause_max && checking > cloning {
                tracing::warn!(
                    ?cloning,
                    "the state takes too long to clone, so it is no longer compared"
                );
                self.stage = Stage::Off;
            }
        }
        Some((checked.index, checked.digest?))
    }

    fn may_sample(&self, elapsed: Duration) -> bool {
        matches!(self.stage, Stage::Free) && elapsed >= self.interval / 2
    }

    fn sample(&mut self, index: u64, state: &dyn Machine) -> Sample {
        (self.index, self.counted_from, self.serial) = (index, index, self.serial + 1);
        self.sampled_at = (self.clock)();
        Sample {
            index,
            serial: self.serial,
            state: state.duplicate(),
            may_vary: self.may_vary,
            clock: self.clock,
            cloning: (self.clock)() - self.sampled_at,
        }
    }
}

impl Sample {
    /// Computes the checksum. This blocks.
    ///
    /// A state that cannot be read back has none. Its first snapshot reports that.
    pub fn check(self) -> Checked {
        let begun = (self.clock)();
        let digest = catch_unwind(AssertUnwindSafe(|| {
            let varies = self.may_vary && Audit::varies(&*self.state);
            (!varies).then(|| self.state.digest())?
        }));
        Checked {
            index: self.index,
            serial: self.serial,
            digest: digest.ok().flatten(),
            cloning: self.cloning,
            checking: (self.clock)() - begun,
        }
    }
}

impl Clone for Sample {
    fn clone(&self) -> Self {
        let state = self.state.duplicate();
        Sample { state, ..*self }
    }
}

impl fmt::Debug for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sample").field(&self.index).finish()
    }
}
