//! Brings a write or a read to the leader, wherever that is, and repeats it until it is served.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aqueduct_rpc::msg::{Codec, Postcard, RpcError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::requests::{EncodeQuery, Forms, Granted, Served, Written};
use super::{Running, audit};
use crate::local::Leader;
use crate::machine::query::PassedQuery;
use crate::machine::sessions::Ticket;
use crate::net::{Errand, Link};
use crate::node::entry::{Operation, Outcome, Payload, Stage};
use crate::node::error::RequestError;
use crate::node::protocol::{PROPOSE, QUERY, READ_INDEX, Reply, WINDOW_FULL};
use crate::node::window::AttemptError;

/// What the attempts of one request have found.
#[derive(Default)]
struct Attempts(Mutex<Found>);

#[derive(Default)]
struct Found {
    maybe_applied: bool,
    why: Option<String>,
}

impl Running {
    pub(in crate::node) fn submit<'a>(self: &'a Arc<Self>, forms: Forms) -> Served<'a, Written> {
        self.runtime.enter(async move {
            let (opening, attempts) = (Arc::<Attempts>::default(), Attempts::default());
            let submitting = self.submit_in_session(forms, &opening, &attempts);
            let result = timeout(self.config.timeout, submitting).await;
            let (opening, mut found) = (opening.lock().why.take(), attempts.lock());
            let why = found
                .why
                .take()
                .or(opening)
                .unwrap_or("it timed out".into());
            match result {
                Ok(Ok(written)) => Ok(written),
                Ok(Err(error)) if error.maybe_applied() || !found.maybe_applied => Err(error),
                Ok(Err(error)) => Err(RequestError::Unknown(error.to_string())),
                Err(_) if found.maybe_applied => Err(RequestError::Unknown(why)),
                Err(_) => Err(RequestError::Unavailable(why)),
            }
        })
    }

    async fn submit_in_session(
        self: &Arc<Self>,
        mut forms: Forms,
        opening: &Arc<Attempts>,
        attempts: &Attempts,
    ) -> Result<Written, RequestError> {
        loop {
            let ticket = self.ticket(opening).await?;
            let key = Some((ticket.key.client, ticket.key.seq, ticket.key.ack_below));
            loop {
                let command = Operation::Command(forms.command(key));
                match self.commit(command, attempts).await? {
                    Outcome::Applied(version, response) => return forms.written(version, response),
                    Outcome::Outdated => forms.on_outdated()?,
                    _ => break,
                }
            }
            let maybe_applied = attempts.lock().maybe_applied;
            let expired = self.session.on_expired(ticket, maybe_applied);
            expired.map_err(RequestError::Unknown)?;
        }
    }

    /// Numbers a command. A task opens the session, because other calls wait for that, and this call's
    /// future need not be polled.
    async fn ticket(self: &Arc<Self>, attempts: &Arc<Attempts>) -> Result<Ticket, RequestError> {
        if let Some(ticket) = self.session.try_ticket() {
            return Ok(ticket);
        }
        let (this, attempts, mut task) = (self.clone(), attempts.clone(), JoinSet::new());
        task.spawn(async move { this.session.ticket(this.open_session(&attempts)).await });
        let opened = task.join_next().await.and_then(Result::ok);
        opened.unwrap_or_else(|| Err(self.leading.why_stopped()))
    }

    async fn open_session(&self, attempts: &Attempts) -> Result<u128, RequestError> {
        // The entry's index already makes the ID unique within one history.
        let open = Operation::Open(getrandom::u64().unwrap_or(0));
        match self.commit(open, attempts).await? {
            Outcome::Opened(id) => Ok(id),
            _ => Err(RequestError::Unavailable("no session was opened".into())),
        }
    }

    async fn commit(
        &self,
        operation: Operation,
        attempts: &Attempts,
    ) -> Result<Outcome, RequestError> {
        let payload = &Payload::V1(operation.clone());
        let here = || async {
            let permit = self.leading.admit(payload).await?;
            attempts
                .make(async { Ok(self.leading.commit(payload.clone(), permit).await?) })
                .await
        };
        let operation = &operation;
        let there = |leader: Leader| async move {
            let _permit = self.forwarding.enter(payload, async { Ok(()) }).await?;
            let link = self.link(&leader, Errand::Write).await?;
            self.leading
                .program
                .check_readers(payload, |id| id == leader.id)?;
            attempts.make(call(link, &leader, PROPOSE, operation)).await
        };
        self.at_leader(here, there, attempts).await
    }

    /// Waits until this node's state includes every write that has completed, and has reached `needs`.
    /// If that state differs from the leader's, the leader answers `query` instead.
    pub(super) async fn catch_up(
        &self,
        needs: Stage,
        query: EncodeQuery<'_>,
    ) -> Result<Granted, RequestError> {
        let attempts = Attempts::default();
        let catching_up = async {
            let here = || async { Ok(Granted::Index(self.leading.read_index(needs).await?)) };
            let there = |leader: Leader| async move {
                // Each read copies its future, so the rare and large parts are boxed.
                if self.leading.store.audit().split().is_none() {
                    // The leader may know of a difference from before this node's restart.
                    let asked = Box::pin(audit::follow(&self.leading, &leader)).await;
                    asked.map_err(|why| RequestError::Unavailable(failed(&leader, why)))?;
                }
                let link = self.link(&leader, Errand::Read).await?;
                if self.leading.store.audit().differs_from(leader.id) {
                    let request = (needs, self.passed(query).map_err(RequestError::not_passed)?);
                    let answer = Box::pin(call(link, &leader, QUERY, &request)).await;
                    return answer.map(Granted::Answer);
                }
                let index = call(link, &leader, READ_INDEX, &needs).await;
                index.map(Granted::Index)
            };
            let granted = self.at_leader(here, there, &attempts).await?;
            if let Granted::Index(index) = granted {
                attempts.lock().why = Some("this node has not caught up".into());
                self.leading.local.wait_applied(index).await;
            }
            self.leading.check_running().map(|()| granted)
        };
        let result = timeout(self.config.timeout, catching_up).await;
        result.unwrap_or_else(|_| {
            let why = attempts.lock().why.take();
            Err(RequestError::Unavailable(
                why.unwrap_or("the read timed out".into()),
            ))
        })
    }

    fn passed(&self, query: EncodeQuery<'_>) -> Result<PassedQuery, String> {
        let versions = &self.leading.store.format.versions;
        Ok(PassedQuery {
            version: versions.newest(),
            encoded: query()?,
            types: versions.get(versions.newest())?.queries.types()?,
        })
    }

    /// Serves a request with `here` while this node leads, and otherwise with `there`.
    async fn at_leader<T, Here, There>(
        &self,
        here: impl Fn() -> Here,
        there: impl Fn(Leader) -> There,
        attempts: &Attempts,
    ) -> Result<T, RequestError>
    where
        Here: Future<Output = Result<T, AttemptError>>,
        There: Future<Output = Result<T, AttemptError>>,
    {
        let here = || async { attempts.settle(here().await) };
        let there = |leader| async { attempts.settle(there(leader).await) };
        let on_wait = |why| _ = attempts.settle::<T>(Err(RequestError::of(why).into()));
        let served = self.leading.local.at_leader(here, there, on_wait).await;
        served.unwrap_or_else(|| Err(self.leading.why_stopped()))
    }

    async fn link(&self, leader: &Leader, errand: Errand) -> Result<Link, RequestError> {
        let link = self.leading.local.link(leader, errand).await;
        link.map_err(|why| RequestError::Unavailable(failed(leader, why)))
    }
}

async fn call<T: DeserializeOwned>(
    link: Link,
    leader: &Leader,
    method: u16,
    request: &impl Serialize,
) -> Result<T, AttemptError> {
    let body = Postcard
        .encode_unchecked(request)
        .map_err(RequestError::invalid)?;
    let response = link.call(method, body).await.map_err(|error| match error {
        RpcError::Remote(status) if status.code == WINDOW_FULL => AttemptError::WindowFull,
        error if error.maybe_executed() => RequestError::Unknown(failed(leader, error)).into(),
        error => RequestError::Unavailable(failed(leader, error)).into(),
    })?;
    let reply = Postcard.decode::<Reply<T>>(&response);
    let reply = reply.map_err(|it| RequestError::Unknown(failed(leader, it)))?;
    Ok(reply.map_err(RequestError::from)?)
}

fn failed(leader: &Leader, why: impl std::fmt::Display) -> String {
    format!("the leader, node {}: {why}", leader.id)
}

impl Attempts {
    /// Runs an attempt. If it is cancelled, it may have taken effect, and what stopped the earlier
    /// attempts is not the reason.
    async fn make<T>(
        &self,
        attempt: impl Future<Output = Result<T, AttemptError>>,
    ) -> Result<T, AttemptError> {
        self.lock().why = None;
        let before = std::mem::replace(&mut self.lock().maybe_applied, true);
        let result = attempt.await;
        self.lock().maybe_applied =
            before || matches!(&result, Err(AttemptError::Other(it)) if it.maybe_applied());
        result
    }

    /// Returns the result of an attempt, or `None` if another must follow.
    fn settle<T>(&self, result: Result<T, AttemptError>) -> Option<Result<T, RequestError>> {
        match result {
            Err(AttemptError::Other(
                RequestError::Unavailable(why) | RequestError::Unknown(why),
            )) => {
                self.lock().why = Some(why);
                None
            }
            Err(AttemptError::Other(RequestError::NotLeader(_))) => None,
            result => Some(result.map_err(RequestError::from)),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Found> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn cancelled_attempt_is_not_explained_by_an_earlier_one() {
        let attempts = Attempts::default();
        let leaderless = RequestError::Unavailable("no leader is known".into());
        assert!(attempts.settle::<()>(Err(leaderless.into())).is_none());
        assert!(attempts.lock().why.is_some());
        let attempt = std::pin::pin!(attempts.make::<()>(std::future::pending()));
        let polled = attempt.poll(&mut Context::from_waker(Waker::noop()));
        assert!(polled.is_pending());
        let found = attempts.lock();
        assert_eq!((found.maybe_applied, &found.why), (true, &None));
    }
}
