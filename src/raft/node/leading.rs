//! [`Leading`]: what a node does as the leader, for its own application and for other members.

mod upgrades;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, watch};

use super::entry::{Outcome, Payload, Stage};
use super::error::{NodeError, RequestError};
use super::program::{Application, check_known};
use super::protocol::answer_query;
use super::store::{Store, Types};
use super::window::{AttemptError, Window};
use crate::local::{LocalNode, Proposal, Term, Unserved};
use crate::machine::audit::{Checksums, Split};
use crate::machine::query::PassedQuery;

/// The most uncommitted commands. Further writes wait.
const UNCOMMITTED_MAX: usize = 1_024;

pub(super) struct Leading {
    pub(super) local: LocalNode<Types>,
    pub(super) store: Arc<Store>,
    /// The longest time that a request takes.
    pub(super) timeout: Duration,
    pub(super) program: Arc<Application>,
    window: Window,
    /// The last stage that all members are known to read, and what keeps the cluster from a later one.
    obstacle: watch::Sender<Option<(Stage, String)>>,
}

impl Leading {
    pub(super) fn new(
        local: LocalNode<Types>,
        store: Arc<Store>,
        program: Arc<Application>,
        timeout: Duration,
    ) -> Self {
        Leading {
            local,
            store,
            timeout,
            program,
            window: Window::new(UNCOMMITTED_MAX, timeout),
            obstacle: watch::Sender::new(None),
        }
    }

    pub(super) fn check_running(&self) -> Result<(), RequestError> {
        match self.local.has_stopped() {
            true => Err(self.why_stopped()),
            false => Ok(()),
        }
    }

    /// Returns why the node has stopped by itself, if it has.
    pub(super) fn failure(&self) -> Option<NodeError> {
        self.local.failure().map(NodeError::of)
    }

    /// Keeps the checksums of a member for the next comparison, and returns the result of the last.
    pub(super) fn on_checksums(&self, id: u64, theirs: Checksums) -> Result<Split, RequestError> {
        self.check_leading()?;
        Ok(match self.local.members().get_node(&id) {
            Some(_) => self.store.audit().on_received(id, theirs),
            None => Split::default(),
        })
    }

    pub(super) fn why_stopped(&self) -> RequestError {
        RequestError::stopped(self.failure().unwrap_or(NodeError::ShutDown))
    }

    pub(super) fn check_leading(&self) -> Result<(), RequestError> {
        self.check_running()?;
        self.local.check_leading().map_err(RequestError::of)
    }

    /// Commits an entry, whose command must be within the size limit. The caller bounds the wait
    /// for the commit.
    pub(super) async fn propose(&self, payload: Payload) -> Result<Outcome, AttemptError> {
        let permit = self.admit(&payload).await?;
        Ok(self.commit(payload, permit).await?)
    }

    /// Waits until an entry may be proposed. Until then, it certainly has no effect.
    pub(super) async fn admit(
        &self,
        payload: &Payload,
    ) -> Result<OwnedSemaphorePermit, AttemptError> {
        self.check_leading()?;
        let permit = self
            .window
            .enter(payload, self.reach(payload.needs()))
            .await?;
        let is_member = |id| self.local.members().get_node(&id).is_some();
        self.program.check_readers(payload, is_member)?;
        self.local.may_propose().await.map_err(RequestError::of)?;
        Ok(permit)
    }

    /// Commits an entry that has just been admitted.
    pub(super) async fn commit(
        &self,
        payload: Payload,
        permit: OwnedSemaphorePermit,
    ) -> Result<Outcome, RequestError> {
        self.check_leading()?;
        let proposal = Proposal::make(&self.local.raft, &self.local.monitor, payload).await;
        let proposal = proposal.map_err(RequestError::stopped)?;
        // The entry keeps its part of the window even if the caller stops waiting.
        let waiting = tokio::spawn(async move {
            let _permit = permit;
            proposal.applied().await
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

    /// Answers the linearizable read of a member whose state differs.
    pub(super) async fn answer(
        &self,
        needs: Stage,
        query: PassedQuery,
    ) -> Result<Option<Bytes>, RequestError> {
        self.local.wait_applied(self.read_index(needs).await?).await;
        self.check_running()?;
        let state = self.store.state().await.map_err(RequestError::stopped)?;
        let store = self.store.clone();
        let answering = move || answer_query(&store.format.versions, &state, &query);
        let answered = tokio::task::spawn_blocking(answering).await;
        answered.map_err(|_| RequestError::Invalid("the query panicked at the leader".into()))?
    }

    /// Waits until the cluster has reached a stage. Fails once a member is known to prevent that.
    async fn reach(&self, needs: Stage) -> Result<(), RequestError> {
        if *self.store.stage.borrow() >= needs {
            return Ok(());
        }
        // Each write copies its future several times, so this rare and large part is boxed.
        Box::pin(self.wait_for_stage(needs)).await
    }

    async fn wait_for_stage(&self, needs: Stage) -> Result<(), RequestError> {
        check_known(&self.store.format.versions, needs)?;
        let (mut stage, mut obstacle) = (self.store.stage.subscribe(), self.obstacle.subscribe());
        let term = Term::current(&self.local.monitor);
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
