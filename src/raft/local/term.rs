//! [`Term`], which ends the wait for a proposal when this node stops leading.
//!
//! openraft 0.9 responds to a proposal when its entry is applied or truncated, but never if a
//! snapshot replaces the entry (openraft#1761). Every proposal is therefore awaited through
//! [`Term::wait`].

use openraft::metrics::RaftServerMetrics;
use openraft::{BasicNode, Raft, ServerState, Vote};
use tokio::sync::watch;

use super::BasicTypes;
use super::unserved::{Leader, Unserved};

type Metrics = RaftServerMetrics<u64, BasicNode>;

/// The term in which a proposal is made. It does not keep Raft running.
#[derive(Debug)]
pub struct Term {
    vote: Vote<u64>,
    metrics: watch::Receiver<Metrics>,
}

impl Term {
    /// Returns the node's current term. Call it before proposing.
    pub fn current(raft: &Raft<impl BasicTypes>) -> Self {
        let metrics = raft.server_metrics();
        let vote = metrics.borrow().vote;
        Term { vote, metrics }
    }

    /// Waits for a proposal for as long as this node leads in this term.
    ///
    /// # Errors
    /// An outcome that leaves the result unknown, because a later leader may commit the entry.
    ///
    /// # Cancel safety
    /// The entry may still be committed.
    pub async fn wait<T>(&mut self, proposal: impl Future<Output = T>) -> Result<T, Unserved> {
        let has_ended = |now: &Metrics| now.state != ServerState::Leader || now.vote != self.vote;
        tokio::select! {
            // A leader that removes itself steps down just after its response.
            biased;
            response = proposal => Ok(response),
            ended = self.metrics.wait_for(has_ended) => Err(match ended {
                Ok(now) => Unserved::Superseded(Leader::of(&now)),
                Err(_) => Unserved::stopped(),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::time::Duration;

    use super::*;

    fn leading() -> (watch::Sender<Metrics>, Term) {
        let (vote, state) = (Vote::new_committed(1, 1), ServerState::Leader);
        let (raft, metrics) = watch::channel(Metrics {
            vote,
            state,
            ..Metrics::default()
        });
        (raft, Term { vote, metrics })
    }

    /// Returns how the wait for an unanswered proposal ends, if it does.
    async fn end(term: &mut Term) -> Option<Unserved> {
        let waiting = tokio::time::timeout(Duration::from_secs(3_600), term.wait(pending::<()>()));
        waiting.await.ok()?.err()
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_when_the_node_steps_down_or_leads_in_a_later_term() {
        let changes: [fn(&mut Metrics); 2] = [
            |it| it.state = ServerState::Learner,
            |it| it.vote = Vote::new_committed(3, 1),
        ];
        for change in changes {
            let (raft, mut term) = leading();
            raft.send_modify(|it| it.current_leader = Some(1));
            assert_eq!(end(&mut term).await, None);
            raft.send_modify(change);
            assert_eq!(end(&mut term).await, Some(Unserved::Superseded(None)));
            assert_eq!(term.wait(ready(7)).await, Ok(7));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_when_raft_stops() {
        let (_, mut term) = leading();
        assert!(matches!(end(&mut term).await, Some(Unserved::Failed(_))));
    }
}
