//! Brings a write or a read to the leader, wherever that is, and repeats it until it is served.

use std::sync::{Mutex, MutexGuard, PoisonError};

use aqueduct_rpc::msg::{Codec, Postcard};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::Running;
use super::requests::{Forms, Served, Written};
use crate::local::Leader;
use crate::net::Errand;
use crate::node::entry::{Operation, Outcome, Payload, Stage};
use crate::node::error::RequestError;
use crate::node::protocol::{PROPOSE, READ_INDEX, Reply};

/// What the attempts of one request have found.
#[derive(Default)]
struct Attempts(Mutex<Found>);

#[derive(Default)]
struct Found {
    maybe_applied: bool,
    why: Option<String>,
}

impl Running {
    pub(in crate::node) fn submit(&self, forms: Forms) -> Served<'_, Written> {
        self.runtime.enter(async move {
            let (opening, attempts) = (Attempts::default(), Attempts::default());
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
        &self,
        mut forms: Forms,
        opening: &Attempts,
        attempts: &Attempts,
    ) -> Result<Written, RequestError> {
        loop {
            let ticket = self.session.ticket(self.open_session(opening)).await?;
            let key = Some((ticket.key.client, ticket.key.seq, ticket.key.ack_below));
            loop {
                let command = Operation::Command(forms.command(key));
                match self.commit(command, attempts).await? {
                    Outcome::Applied(version, response) => return forms.written(version, response),
                    Outcome::Outdated => forms.on_outdated()?,
                    _ => break,
                }
            }
            self.session.on_expired(ticket).await;
            if attempts.lock().maybe_applied {
                return Err(RequestError::Unknown("its session has expired".into()));
            }
        }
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
        let here = || self.leading.propose(Payload::V1(operation.clone()));
        self.at_leader((Errand::Write, PROPOSE, &operation), here, attempts)
            .await
    }

    /// Waits until this node's state includes every write that has completed, and has reached `needs`.
    pub(super) async fn catch_up(&self, needs: Stage) -> Result<(), RequestError> {
        let attempts = Attempts::default();
        let catching_up = async {
            let here = || self.leading.read_index(needs);
            let index = self
                .at_leader((Errand::Read, READ_INDEX, &needs), here, &attempts)
                .await?;
            attempts.lock().why = Some("this node has not caught up".into());
            self.leading.local.wait_applied(index).await;
            self.leading.check_running()
        };
        let result = timeout(self.config.timeout, catching_up).await;
        result.unwrap_or_else(|_| {
            let why = attempts.lock().why.take();
            Err(RequestError::Unavailable(
                why.unwrap_or("the read timed out".into()),
            ))
        })
    }

    /// Serves a request with `here` while this node leads, and otherwise calls the leader.
    async fn at_leader<T: DeserializeOwned, F: Future<Output = Result<T, RequestError>>>(
        &self,
        call: (Errand, u16, &impl Serialize),
        here: impl Fn() -> F,
        attempts: &Attempts,
    ) -> Result<T, RequestError> {
        let attempt = || async {
            let result = match self.leading.check_leading() {
                Ok(()) => attempts.make(here()).await,
                Err(RequestError::NotLeader(leader)) => self.forward(leader, call, attempts).await,
                Err(error) => Err(error),
            };
            match result {
                Err(RequestError::Unavailable(why) | RequestError::Unknown(why)) => {
                    attempts.lock().why = Some(why);
                    None
                }
                Err(RequestError::NotLeader(_)) => None,
                result => Some(result),
            }
        };
        let served = self.leading.local.until_served(attempt).await;
        served.unwrap_or_else(|| Err(self.leading.why_stopped()))
    }

    async fn forward<T: DeserializeOwned>(
        &self,
        leader: Leader,
        (errand, method, request): (Errand, u16, &impl Serialize),
        attempts: &Attempts,
    ) -> Result<T, RequestError> {
        let id = leader.id;
        let failed = |why: &dyn ToString| format!("the leader, node {id}: {}", why.to_string());
        let link = self.leading.local.link(&leader, errand).await;
        let link = link.map_err(|why| RequestError::Unavailable(failed(&why)))?;
        let body = Postcard
            .encode_unchecked(request)
            .map_err(RequestError::invalid)?;
        let calling = async {
            let response = link.call(method, body).await.map_err(|error| match error {
                error if error.maybe_executed() => RequestError::Unknown(failed(&error)),
                error => RequestError::Unavailable(failed(&error)),
            })?;
            let reply = Postcard.decode::<Reply<T>>(&response);
            Ok(reply.map_err(|it| RequestError::Unknown(failed(&it)))??)
        };
        attempts.make(calling).await
    }
}

impl Attempts {
    /// Runs an attempt. If it is cancelled, it may have taken effect.
    async fn make<T>(
        &self,
        attempt: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, RequestError> {
        let before = std::mem::replace(&mut self.lock().maybe_applied, true);
        let result = attempt.await;
        self.lock().maybe_applied = before || result.as_ref().is_err_and(|it| it.maybe_applied());
        result
    }

    fn lock(&self) -> MutexGuard<'_, Found> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
