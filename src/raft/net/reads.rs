//! [`ReadBatcher`]: shares one leadership confirmation among concurrent linearizable reads.
//!
//! A read is linearizable if a quorum confirms this node's leadership after the read began, and the
//! entries committed by then are applied. One confirmation serves every read that began before the
//! confirmation started. Reads that arrive while a confirmation is in flight therefore wait for the
//! next confirmation, and all share it.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::errors::{Fatal, LinearizableReadError, RaftError};
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::LogIdOf;
use openraft::{LinearizerOption, LogIdOptionExt, Raft};
use tokio::sync::oneshot;

use crate::monitor::Monitor;
use crate::timing::leader_lease::lease_of;
use crate::types::StandardTypes;

/// An error from a linearizable read: this node is not the leader, no quorum responds, or its Raft
/// has stopped.
pub type ReadError<C> = RaftError<C, LinearizableReadError<C>>;

pub(crate) type Confirmed<C> = Result<Option<LogIdOf<C>>, ReadError<C>>;

/// A function that confirms this node's leadership once per call.
type Confirm<C> = Arc<dyn Fn() -> Pin<Box<dyn Future<Output = Confirmed<C>> + Send>> + Send + Sync>;

/// A batcher that confirms leadership once for many concurrent reads. Clones share the
/// confirmations.
///
/// A leader serves a read after [`ReadBatcher::linearizable`] returns. A follower obtains the
/// result of [`ReadBatcher::read_log_id`] from the leader, waits until it has applied that entry,
/// and then reads its own state.
pub struct ReadBatcher<C: StandardTypes> {
    monitor: Monitor<C>,
    confirm: Confirm<C>,
    rounds: Arc<Rounds<Confirmed<C>>>,
}

impl<C: StandardTypes> ReadBatcher<C> {
    /// Creates a batcher for this node, whose reads fail unless a quorum responds within the maximum
    /// election timeout. [`RaftNet::read_batcher`](crate::RaftNet::read_batcher) has no such limit.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn new(raft: Raft<C, impl RaftStateMachine<C>>) -> Self {
        let (monitor, limit) = (Monitor::of(&raft), lease_of(raft.config()));
        let confirm: Confirm<C> = Arc::new(move || {
            let raft = raft.clone();
            let option = LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(limit);
            Box::pin(
                async move { Ok(Some(raft.get_read_log_id(option).await?.0.log_id().clone())) },
            )
        });
        ReadBatcher::with_confirmation(monitor, confirm)
    }

    pub(crate) fn with_confirmation(monitor: Monitor<C>, confirm: Confirm<C>) -> Self {
        ReadBatcher {
            monitor,
            confirm,
            rounds: Arc::default(),
        }
    }

    /// Confirms leadership with a quorum, and returns the log ID that must be applied before
    /// answering a read.
    ///
    /// # Errors
    /// [`ReadError`].
    ///
    /// # Cancel safety
    /// Cancelling does not affect other readers.
    pub async fn read_log_id(&self) -> Confirmed<C> {
        let confirm = self.confirm.clone();
        let confirm = move || confirm();
        let stopped = || Err(RaftError::Fatal(Fatal::Stopped));
        self.rounds.join(confirm).await.unwrap_or_else(stopped)
    }

    /// Waits until the local state machine is current enough to serve a read that started before
    /// this call.
    ///
    /// # Errors
    /// [`ReadError`].
    ///
    /// # Cancel safety
    /// As [`ReadBatcher::read_log_id`].
    pub async fn linearizable(&self) -> Result<(), ReadError<C>> {
        let index = self.read_log_id().await?.index();
        let applied = self
            .monitor
            .until_data(|it| it.last_applied.index() >= index);
        applied.await.ok_or(RaftError::Fatal(Fatal::Stopped))
    }
}

impl<C: StandardTypes> Clone for ReadBatcher<C> {
    fn clone(&self) -> Self {
        ReadBatcher {
            monitor: self.monitor.clone(),
            confirm: self.confirm.clone(),
            rounds: self.rounds.clone(),
        }
    }
}

impl<C: StandardTypes> fmt::Debug for ReadBatcher<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadBatcher").finish_non_exhaustive()
    }
}

/// Runs an async operation repeatedly, one execution (a "round") at a time. Each caller gets the
/// result of a round that started after its call.
struct Rounds<T> {
    state: Mutex<State<T>>,
}

struct State<T> {
    is_running: bool,
    waiting: Vec<oneshot::Sender<T>>,
}

impl<T> Default for Rounds<T> {
    fn default() -> Self {
        Rounds {
            state: Mutex::new(State {
                is_running: false,
                waiting: Vec::new(),
            }),
        }
    }
}

impl<T: Clone + Send + 'static> Rounds<T> {
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the result of the next round, that is, the next execution of the function `round`.
    /// Returns `None` if the runtime shuts down first.
    async fn join<F>(self: &Arc<Self>, round: impl Fn() -> F + Send + Sync + 'static) -> Option<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let (done, result) = oneshot::channel();
        let starts_task = {
            let mut state = self.lock();
            state.waiting.push(done);
            !std::mem::replace(&mut state.is_running, true)
        };
        if starts_task {
            // Use a separate task, because this caller may be cancelled while others still wait.
            tokio::spawn(self.clone().run(round));
        }
        result.await.ok()
    }

    async fn run<F: Future<Output = T>>(self: Arc<Self>, round: impl Fn() -> F) {
        while let Some(waiting) = self.next() {
            let result = round().await;
            for done in waiting {
                // The caller may have been cancelled.
                let _ = done.send(result.clone());
            }
        }
    }

    /// Takes the callers that wait for the operation's next execution. If there are none, marks the
    /// task that executes it as stopped.
    fn next(&self) -> Option<Vec<oneshot::Sender<T>>> {
        let mut state = self.lock();
        let waiting = std::mem::take(&mut state.waiting);
        state.is_running = !waiting.is_empty();
        state.is_running.then_some(waiting)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::Semaphore;

    use super::Rounds;

    #[tokio::test]
    async fn read_never_uses_leadership_check_that_began_before_it() {
        let rounds = Arc::new(Rounds::<usize>::default());
        let begun = Arc::new(AtomicUsize::new(0));
        let may_end = Arc::new(Semaphore::new(0));
        let mut readers = tokio::task::JoinSet::new();
        for wave in 0..4 {
            let before = begun.load(Ordering::SeqCst);
            for _ in 0..100 {
                let (rounds, begun, may_end) = (rounds.clone(), begun.clone(), may_end.clone());
                let round = move || {
                    let (begun, may_end) = (begun.clone(), may_end.clone());
                    async move {
                        let number = begun.fetch_add(1, Ordering::SeqCst) + 1;
                        may_end.acquire().await.expect("open").forget();
                        number
                    }
                };
                readers.spawn(async move {
                    let number = rounds.join(round).await.expect("the round completes");
                    assert!(
                        number > before,
                        "wave {wave} got the earlier round {number}"
                    );
                });
            }
            // Let this group of readers start waiting while the operation is running, before the
            // next group starts.
            for _ in 0..5 {
                tokio::task::yield_now().await;
            }
        }
        may_end.add_permits(100);
        while let Some(reader) = readers.join_next().await {
            reader.expect("no panic");
        }
        let rounds_needed = begun.load(Ordering::SeqCst);
        println!("{rounds_needed} rounds for 400 reads");
        assert!(rounds_needed <= 3, "{rounds_needed} rounds");
    }

    #[tokio::test]
    async fn cancelled_reader_does_not_affect_others() {
        let rounds = Arc::new(Rounds::<usize>::default());
        let may_end = Arc::new(Semaphore::new(0));
        let round = {
            let may_end = may_end.clone();
            move || {
                let may_end = may_end.clone();
                async move {
                    may_end.acquire().await.expect("open").forget();
                    7
                }
            }
        };
        let first = tokio::spawn({
            let (rounds, round) = (rounds.clone(), round.clone());
            async move { rounds.join(round).await }
        });
        tokio::task::yield_now().await;
        let second = tokio::spawn(async move { rounds.join(round).await });
        tokio::task::yield_now().await;
        first.abort();
        may_end.add_permits(2);
        assert_eq!(second.await.expect("no panic"), Some(7));
    }
}
