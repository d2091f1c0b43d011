//! Measures disk and network latency, and derives how much to add to the timeouts of the
//! `RaftProfile`.
//!
//! The added time is called the extension. It only makes timeouts longer. No safety property
//! depends on it, and nodes need not agree on it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct_proto::time::Time;
use aqueduct_rpc::internal::TaskClock;

/// The timeout extension is this multiple of the latency in excess of the heartbeat interval. A
/// voter hears from a new leader after two disk writes and one RTT, which accounts for a factor of
/// three. The rest is a margin.
pub(crate) const EXTENSION_FACTOR: u32 = 4;
/// A disk that has not answered for this long counts as hung. It is also the cap on a latency sample,
/// which bounds how much a paused process can lengthen the timeouts.
pub(crate) const HUNG_AFTER: Duration = Duration::from_secs(5);
/// How long a sample extends the election timeouts. Samples must expire, because an idle cluster
/// writes nothing and would never notice that its disks are fast again.
const ELECTION_SAMPLE_TTL: Duration = Duration::from_secs(3);
/// How long a sample extends the quorum timeout. It is long, so that a leader does not consider its
/// quorum lost during the first slow write after an idle period.
const QUORUM_SAMPLE_TTL: Duration = Duration::from_mins(5);

/// What a latency sample measures. A peer is identified by its address.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Source {
    /// The duration of a commit to the local log. It is measured only if the log was passed to
    /// `RaftNetBuilder::log`.
    Disk,
    /// The time that this node takes to store a peer's vote or entries, including queueing. It is
    /// measured for any log store.
    Request,
    /// The RTT to a peer.
    Path(String),
    /// The time that a peer takes to store a vote or entries, including the RTT.
    Write(String),
}

/// The latest sample of each source.
#[derive(Debug)]
pub(crate) struct Latency {
    pub(crate) clock: TaskClock,
    /// The heartbeat interval, which is the latency that the configured timeouts already allow for.
    heartbeat: Duration,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Only the samples that exceed the heartbeat interval.
    slow: BTreeMap<Source, (Duration, Time)>,
    /// Whether a warning has been logged for the local disk, a path, and a peer's disk.
    is_logged: [bool; 3],
}

impl Latency {
    pub(crate) fn new(clock: TaskClock, heartbeat: Duration) -> Self {
        Latency {
            clock,
            heartbeat,
            state: Mutex::default(),
        }
    }

    pub(crate) fn record(&self, source: Source, sample: Duration) {
        let (mut state, now) = (self.lock(), self.clock.now());
        if sample <= self.heartbeat {
            state.slow.remove(&source);
            if source == Source::Disk {
                // A leader receives no votes or entries to store, so it would never replace its
                // `Source::Request` sample.
                state.slow.remove(&Source::Request);
            }
            return;
        }
        let (kind, what, address) = match &source {
            Source::Disk | Source::Request => (0, "a write to this node's disk", ""),
            Source::Path(address) => (1, "the round trip to ", address.as_str()),
            Source::Write(address) => (2, "a write to the disk of ", address.as_str()),
        };
        if !std::mem::replace(&mut state.is_logged[kind], true) {
            let (address, millis) = (address.escape_debug(), sample.as_millis());
            tracing::warn!("{what}{address} took {millis} ms, so Raft extends its timeouts");
        }
        state
            .slow
            .retain(|_, (_, at)| now - *at <= QUORUM_SAMPLE_TTL);
        state.slow.insert(source, (sample.min(HUNG_AFTER), now));
    }

    /// Records time spent queued behind other work. A short wait is ignored, because it does not
    /// show that the disk is fast.
    pub(crate) fn record_stall(&self, stall: Duration) {
        if stall > self.heartbeat {
            self.record(Source::Request, stall);
        }
    }

    /// Discards the latency samples of peers. Only leaders and candidates take such samples, so a
    /// follower would never update them.
    pub(crate) fn forget_peers(&self) {
        let is_local = |source: &Source| matches!(source, Source::Disk | Source::Request);
        self.lock().slow.retain(|source, _| is_local(source));
    }

    /// Returns what to add to the election timeouts.
    pub(crate) fn election_extension(&self) -> Duration {
        self.extension(ELECTION_SAMPLE_TTL)
    }

    /// Returns what to add to the time after which a quorum or leader counts as lost.
    pub(crate) fn quorum_extension(&self) -> Duration {
        self.extension(QUORUM_SAMPLE_TTL)
    }

    fn extension(&self, ttl: Duration) -> Duration {
        let (state, now) = (self.lock(), self.clock.now());
        let (mut disk, mut path, mut write) = Default::default();
        for (source, (sample, at)) in &state.slow {
            let longest: &mut Duration = match source {
                Source::Disk | Source::Request => &mut disk,
                Source::Path(_) => &mut path,
                Source::Write(_) => &mut write,
            };
            if now - *at <= ttl.max(*sample * EXTENSION_FACTOR) {
                *longest = (*longest).max(*sample);
            }
        }
        write.max(disk + path).saturating_sub(self.heartbeat) * EXTENSION_FACTOR
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[tokio::test(start_paused = true)]
    async fn one_low_latency_sample_restores_normal_timeouts() {
        let latency = Latency::new(TaskClock::start(), ms(50));
        latency.record(Source::Disk, ms(150));
        latency.record_stall(ms(100));
        latency.record_stall(ms(1));
        assert_eq!(latency.election_extension(), ms(400));
        latency.record(Source::Path("a".into()), ms(80));
        latency.record(Source::Path("b".into()), ms(1));
        assert_eq!(latency.election_extension(), ms(720));
        latency.record(Source::Disk, ms(50));
        latency.record(Source::Path("a".into()), ms(1));
        assert_eq!(latency.quorum_extension(), ms(0));
    }

    #[tokio::test(start_paused = true)]
    async fn latency_samples_are_capped_and_expire() {
        let latency = Latency::new(TaskClock::start(), ms(50));
        latency.record(Source::Write("a".into()), ms(3_600_000));
        assert_eq!(latency.election_extension(), ms(19_800));
        latency.record(Source::Write("a".into()), ms(150));
        tokio::time::advance(ELECTION_SAMPLE_TTL + ms(1)).await;
        assert_eq!(latency.election_extension(), ms(0));
        assert_eq!(latency.quorum_extension(), ms(400));
        tokio::time::advance(QUORUM_SAMPLE_TTL).await;
        assert_eq!(latency.quorum_extension(), ms(0));
    }
}
