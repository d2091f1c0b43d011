//! The log writer, which commits all queued writes in one transaction and then completes them.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use aqueduct_net::system_clock;

use super::disk::Write;
use super::file::LogFile;
use crate::timing::latency::{Latency, Source};

/// The entry limit of one transaction. A larger batch would delay its first entries.
pub(super) const BATCH_ENTRIES_MAX: usize = 4_096;
/// The byte limit of one transaction.
pub(super) const BATCH_BYTES_MAX: usize = 8 << 20;
/// The number of recent commit durations that are kept.
const COMMIT_TIMES_MAX: usize = 256;

/// Disk space is reclaimed after this time without a write.
const IDLE: Duration = Duration::from_secs(1);

/// A callback that receives the result of a write.
pub(super) type Completion = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A write with its sequence number and completion callback.
pub(super) struct Job {
    pub(super) number: u64,
    pub(super) write: Write,
    pub(super) done: Completion,
}

/// The writer's access to the log's state. Results are reported here before the jobs complete.
pub(super) trait WriteObserver: Send + Sync + 'static {
    /// Reports that all writes up to this number are committed, and synced if they require it.
    fn on_written(&self, number: u64);
    /// Reports a disk failure. The file's contents are unknown, and nothing more is written.
    fn on_failed(&self, why: &str);
    /// Takes the write that was deferred and may follow the write with this number.
    fn take_deferred(&self, number: u64) -> Option<Write>;
    /// Returns the size of the entries that are not purged.
    fn live_bytes(&self) -> u64;
}

/// Writes on a background thread, or inline on the caller's thread.
pub(super) enum Writer {
    Thread {
        jobs: Option<mpsc::Sender<Job>>,
        thread: Option<JoinHandle<()>>,
    },
    Inline(Mutex<Core>),
}

impl Writer {
    pub(super) fn new(
        file: LogFile,
        observer: Arc<dyn WriteObserver>,
        times: Arc<CommitTimes>,
        thread: bool,
    ) -> io::Result<Self> {
        let mut core = Core {
            file,
            observer,
            times,
            failed: None,
            unsynced: false,
            may_have_free_space: true,
        };
        if !thread {
            return Ok(Writer::Inline(Mutex::new(core)));
        }
        let (jobs, waiting) = mpsc::channel();
        let thread = thread::Builder::new()
            .name("aqueduct-disk".to_owned())
            .spawn(move || {
                while let Some(job) = core.next_job(&waiting) {
                    core.run(batch(job, &waiting));
                }
                core.close();
            })?;
        Ok(Writer::Thread {
            jobs: Some(jobs),
            thread: Some(thread),
        })
    }

    /// Queues a write. Jobs run in the order of submission.
    pub(super) fn submit(&self, job: Job) {
        match self {
            Writer::Thread { jobs, .. } => {
                let sent = jobs.as_ref().map(|jobs| jobs.send(job));
                if let Some(Err(mpsc::SendError(job))) = sent {
                    (job.done)(Err(io::Error::other("the log's thread has ended")));
                }
            }
            Writer::Inline(core) => {
                let mut core = core.lock().unwrap_or_else(PoisonError::into_inner);
                core.run(VecDeque::from([job]));
            }
        }
    }
}

/// Waits until all writes are complete and the file is released.
impl Drop for Writer {
    fn drop(&mut self) {
        match self {
            Writer::Thread { jobs, thread } => {
                drop(jobs.take());
                // A panic in the thread has already been reported.
                let _ = thread.take().map(JoinHandle::join);
            }
            Writer::Inline(core) => core
                .get_mut()
                .unwrap_or_else(PoisonError::into_inner)
                .close(),
        }
    }
}

impl fmt::Debug for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Writer::Thread { .. } => "Thread",
            Writer::Inline(_) => "Inline",
        })
    }
}

/// Returns `first` and as many queued jobs as fit in one transaction.
fn batch(first: Job, waiting: &mpsc::Receiver<Job>) -> VecDeque<Job> {
    let (mut entries, mut bytes) = first.write.size();
    let mut jobs = VecDeque::from([first]);
    while entries < BATCH_ENTRIES_MAX && bytes < BATCH_BYTES_MAX {
        let Ok(job) = waiting.try_recv() else {
            break;
        };
        let (more_entries, more_bytes) = job.write.size();
        entries += more_entries;
        bytes += more_bytes;
        jobs.push_back(job);
    }
    jobs
}

/// The writer's state.
pub(super) struct Core {
    file: LogFile,
    observer: Arc<dyn WriteObserver>,
    times: Arc<CommitTimes>,
    failed: Option<String>,
    /// Whether a commit has not been synced yet.
    unsynced: bool,
    /// Whether the file may have space to reclaim.
    may_have_free_space: bool,
}

impl Core {
    /// Waits for a job, and reclaims unused space while idle.
    fn next_job(&mut self, waiting: &mpsc::Receiver<Job>) -> Option<Job> {
        let mut timeout = IDLE;
        while self.may_have_free_space && self.failed.is_none() {
            match waiting.recv_timeout(timeout) {
                Err(mpsc::RecvTimeoutError::Timeout) => timeout = Duration::ZERO,
                received => return received.ok(),
            }
            match self.file.reclaim_space(self.observer.live_bytes()) {
                Ok(has_more) => self.may_have_free_space = has_more,
                Err(error) => self.fail(&error),
            }
        }
        waiting.recv().ok()
    }

    /// Commits the jobs in one transaction, and completes them in order.
    ///
    /// A failure is permanent, because a later successful `fsync` does not show what the failed one
    /// left on the disk.
    fn run(&mut self, jobs: VecDeque<Job>) {
        if self.failed.is_none() {
            let durable = jobs.iter().any(|job| job.write.is_durable());
            let begun = system_clock::now();
            let deferred = jobs
                .back()
                .and_then(|it| self.observer.take_deferred(it.number));
            let writes = jobs.iter().map(|job| &job.write);
            self.may_have_free_space |= writes.clone().any(|it| matches!(it, Write::Purge { .. }));
            match self.file.commit(writes.chain(&deferred), durable) {
                Ok(()) => {
                    self.unsynced = !durable;
                    if durable {
                        self.times.add(system_clock::now() - begun);
                    }
                    if let Some(last) = jobs.back() {
                        self.observer.on_written(last.number);
                    }
                }
                Err(error) => self.fail(&error),
            }
        }
        for job in jobs {
            (job.done)(match &self.failed {
                None => Ok(()),
                Some(why) => Err(io::Error::other(why.clone())),
            });
        }
    }

    fn fail(&mut self, error: &redb::Error) {
        let why = error.to_string();
        self.observer.on_failed(&why);
        self.failed = Some(why);
    }

    /// Syncs deferred and unsynced writes, so that the next start sees them.
    fn close(&mut self) {
        let deferred = self.observer.take_deferred(u64::MAX);
        if (self.unsynced || deferred.is_some())
            && self.failed.is_none()
            && let Err(error) = self.file.commit(deferred.iter(), true)
        {
            self.fail(&error);
        }
    }
}

/// The durations of recent durable commits.
#[derive(Debug, Default)]
pub(super) struct CommitTimes {
    recent: Mutex<VecDeque<Duration>>,
    /// Also receives each commit duration, so that a slow disk lengthens the timeouts. It is set
    /// when the log is passed to `RaftNetBuilder::log`.
    pub(super) latency: OnceLock<Arc<Latency>>,
}

impl CommitTimes {
    fn add(&self, time: Duration) {
        if let Some(latency) = self.latency.get() {
            latency.record(Source::Disk, time);
        }
        let mut times = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        if times.len() == COMMIT_TIMES_MAX {
            times.pop_front();
        }
        times.push_back(time);
    }

    /// Returns the 99th percentile of the recent durations.
    pub(super) fn p99(&self) -> Option<Duration> {
        let times = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        let mut sorted: Vec<_> = times.iter().copied().collect();
        sorted.sort_unstable();
        let at = (sorted.len() * 99).div_ceil(100).checked_sub(1)?;
        sorted.get(at).copied()
    }
}
