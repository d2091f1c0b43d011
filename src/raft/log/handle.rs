//! The [`LogHandle`] of a log.

use std::panic::RefUnwindSafe;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use aqueduct_net::system_clock;
use serde::Serialize;
use tokio::sync::oneshot;

use super::disk::{self, Write};
use super::seal::seal;
use super::{RedbLog, Shared, State, lock, next};
use crate::admission::history::LogPosition;
use crate::admission::ledger::Ledger;
use crate::admission::log_handle::{LogHandle, Saved};
use crate::admission::refusal::Refusal;
use crate::files::durable::DiskFailure;
use crate::timing::latency::Latency;
use crate::types::StandardTypes;

/// The format version that precedes the stored ledger.
pub(super) const LEDGER_VERSION: u16 = 1;

/// The format version that precedes the stored refusal.
pub(super) const REFUSAL_VERSION: u16 = 1;

struct WeakLog<C: StandardTypes> {
    log: Weak<Shared<C>>,
    state: Arc<Mutex<State<C>>>,
}

impl<C: StandardTypes> RedbLog<C> {
    /// Returns a handle that does not keep the file open.
    pub(crate) fn weak_handle(&self) -> Arc<dyn LogHandle> {
        Arc::new(WeakLog {
            log: Arc::downgrade(&self.shared),
            state: self.shared.state.clone(),
        })
    }
}

impl<C: StandardTypes> WeakLog<C> {
    fn save_meta(&self, name: &'static str, value: &impl Serialize) -> Saved {
        self.write(seal(value).map(|sealed| Write::Meta {
            name,
            sealed,
            durable: true,
        }))
    }

    fn write(&self, write: Result<Write, String>) -> Saved {
        let (done, result) = oneshot::channel();
        let submitted = write.and_then(|write| {
            let shared = self.log.upgrade().ok_or("the log is closed")?;
            let done = Box::new(move |result| _ = done.send(result));
            let log = RedbLog {
                shared,
                checks_entries: true,
            };
            let submitted = log.submit(|_, _| Ok((write, done)));
            submitted.map_err(|error| error.to_string())
        });
        Box::pin(async move {
            submitted?;
            let result = result.await.map_err(|_| "the log is closed")?;
            result.map_err(|error| error.to_string())
        })
    }
}

// A `WeakLog` changes the log only under the log's lock, and never leaves it half updated.
impl<C: StandardTypes> RefUnwindSafe for WeakLog<C> {}

impl<C: StandardTypes> LogHandle for WeakLog<C> {
    fn as_opened(&self) -> (Option<Ledger>, LogPosition) {
        let contents = &lock(&self.state).contents;
        (contents.ledger.clone(), contents.opened_at)
    }

    fn progress(&self) -> (LogPosition, bool) {
        let state = lock(&self.state);
        let position = LogPosition {
            entries: state.committed_entries(),
            ..state.contents.end()
        };
        (position, next(&state.contents.last) > 1)
    }

    fn committed_bytes_from(&self, index: u64) -> u64 {
        let contents = &lock(&self.state).contents;
        let uncommitted = contents.bytes_from(next(&contents.committed));
        contents.bytes_from(index).saturating_sub(uncommitted)
    }

    fn save(&self, ledger: &Ledger) -> Saved {
        lock(&self.state).catches_up_to = ledger.catches_up_to();
        self.save_meta(disk::LEDGER, &(LEDGER_VERSION, ledger))
    }

    fn refusal(&self) -> Option<Refusal> {
        lock(&self.state).contents.refusal.clone()
    }

    fn save_refusal(&self, refusal: &Refusal) -> Saved {
        self.save_meta(disk::REFUSAL, &(REFUSAL_VERSION, refusal))
    }

    fn report_commits(&self, latency: Arc<Latency>) {
        if let Some(log) = self.log.upgrade() {
            log.times.latency.get_or_init(|| latency);
        }
    }

    fn disk_wait(&self) -> Duration {
        lock(&self.state).disk_wait().unwrap_or_default()
    }

    fn time_sync(&self) -> Saved<Duration> {
        let (waited, begun) = (lock(&self.state).disk_wait(), system_clock::now());
        // A sweep only queues behind the sync, so that a slow disk gets no further one.
        let written = self.write(Ok(waited.map_or(Write::Barrier, |_| Write::Sweep)));
        Box::pin(async move {
            written.await?;
            Ok(waited.unwrap_or_default() + (system_clock::now() - begun))
        })
    }

    fn disk_failure(&self) -> DiskFailure {
        lock(&self.state).failed.clone()
    }
}
