//! [`Leading`]: what a node does as the leader, for its own application and for other members.

mod upgrades;

use std::sync::Arc;
use std::time::Duration;

use openraft::error::RaftError;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::entry::{Outcome, Payload, Stage};
use super::error::{NodeError, RequestError};
use super::program::check_known;
use super::store::{Store, Types};
use crate::local::{LocalNode, Term, Unserved};

/// The most bytes of uncommitted commands. Further writes wait.
const WINDOW_BYTES: usize = 8 << 20;
/// A command counts as at least this many bytes, so the window holds 1,024 commands.
const COMMAND_BYTES_MIN: usize = 8 << 10;

pub(super) struct Leading {
    pub(super) local: LocalNode<Types>,
    pub(super) store: Arc<Store>,
    /// The longest time that a request takes.
    pub(super) timeout: Duration,
    /// Has a permit for each byte of commands that may be uncommitted.
    window: Arc<Semaphore>,
    /// The last stage that all members are known to read, and what keeps the cluster from a later one.
    obstacle: watch::Sender<Option<(Stage, String)>>,
}

impl Leading {
    pub(super) fn new(local: LocalNode<Types>, store: Arc<Store>, timeout: Duration) -> Self {
        Leading {
            local,
            store,
            timeout,
            window: Arc::new(Semaphore::new(WINDOW_BYTES)),
            obstacle: watch::Sender::new(None),
        }
    }

    pub(super) fn check_running(&self) -> Result<(), RequestError> {
        match self.local.has_stopped() {
            true => Err(self.why_stopped()),
            false => Ok(()),
        }
    }

    pub(super) fn why_stopped(&self) -> RequestError {
        let why = self.local.failure().map(NodeError::of);
        RequestError::stopped(why.unwrap_or(NodeError::ShutDown))
    }

    pub(super) fn check_leading(&self) -> Result<(), RequestError> {
        self.check_running()?;
        self.local.check_leading().map_err(RequestError::of)
    }

    /// Commits an entry, whose command must be within the size limit. The caller bounds the wait
    /// for the commit.
    pub(super) async fn propose(&self, payload: Payload) -> Result<Outcome, RequestError> {
        let (raft, bytes) = (&self.local.raft, payload.command_bytes());
        self.check_leading()?;
        let room = async {
            self.reach(payload.needs()).await?;
            let permits = bytes.max(COMMAND_BYTES_MIN) as u32;
            Ok::<_, RequestError>(self.window.clone().acquire_many_owned(permits).await)
        };
        // Under overload, a write that got in just before its deadline would only time out.
        let full = |_| RequestError::Unavailable("too many writes are uncommitted".into());
        let permit = timeout(self.timeout / 2, room).await.map_err(full)??;
        let mut term = Term::current(raft);
        self.local.may_propose().await.map_err(RequestError::of)?;
        let proposal = raft.client_write_ff(payload).await;
        let proposal = proposal.map_err(RequestError::stopped)?;
        // The entry keeps its part of the window even if the caller stops waiting.
        let waiting = tokio::spawn(async move {
            let _permit = permit;
            let written = term.wait(proposal).await?;
            let written = written.map_err(|_| Unserved::stopped())?;
            written.map_err(|error| Unserved::of_write(RaftError::APIError(error)))
        });
        let written = waiting.await.unwrap_or_else(|_| Err(Unserved::stopped()));
        Ok(written.map_err(RequestError::of)?.data)
    }

    /// Returns the index that a read must wait for, at which the cluster has reached `needs`.
    pub(super) async fn read_index(&self, needs: Stage) -> Result<u64, RequestError> {
        self.check_leading()?;
        self.reach(needs).await?;
        self.local.read_index().await.map_err(RequestError::of)
    }

    /// Waits until the cluster has reached a stage. Fails once a member is known to prevent that.
    async fn reach(&self, needs: Stage) -> Result<(), RequestError> {
        if *self.store.stage.borrow() >= needs {
            return Ok(());
        }
        check_known(&self.store.format.versions, needs)?;
        let (mut stage, mut obstacle) = (self.store.stage.subscribe(), self.obstacle.subscribe());
        let mut term = Term::current(&self.local.raft);
        let reached = term.wait(async {
            let is_short = |it: &Option<(Stage, _)>| it.as_ref().is_some_and(|it| it.0 < needs);
            tokio::select! {
                biased;
                _ = stage.wait_for(|it| *it >= needs) => None,
                Ok(obstacle) = obstacle.wait_for(is_short) => obstacle.clone(),
            }
        });
        match reached.await {
            Ok(None) => Ok(()),
            Ok(Some((_, why))) => Err(RequestError::NotUpgraded(why)),
            Err(_) => Err(RequestError::of(Unserved::NotLeader(None))),
        }
    }
}
