//! [`NodeService`], which serves Raft's calls and the requests that other members forward.

use std::sync::Arc;

use aqueduct_rpc::msg::tokio::{BodyReader, CallCx, Reply, Service};
use aqueduct_rpc::msg::{Codec, CodecError, Postcard, Status, code};
use bytes::Bytes;
use serde::Serialize;
use tokio::sync::Semaphore;

use super::checker::Checker;
use super::entry::Outcome;
use super::error::RequestError;
use super::leading::Leading;
use super::protocol::{
    COMPARE, PROPOSE, QUERY, READ_INDEX, REQUEST_BYTES_MAX, Rejection, STATUS, WINDOW_FULL,
};
use super::store::Types;
use super::window::AttemptError;
use crate::directory::restore::Survivor;
use crate::net::large_requests::LargeRequests;
use crate::net::server::RaftService;

/// The most handlers. Those beyond [`FORWARDED_MAX`] are left for Raft.
pub(super) const HANDLERS_MAX: usize = FORWARDED_MAX + 128;
/// The most forwarded requests that are served at once. Further ones are refused, and repeated.
const FORWARDED_MAX: usize = 1_024;
/// The most requests over 64 KiB that are held in memory.
const LARGE_REQUESTS_MAX: usize = 8;

pub(super) struct NodeService {
    leading: Arc<Leading>,
    raft: RaftService<Types>,
    checker: Checker,
    forwarded: Semaphore,
    large_requests: LargeRequests,
}

impl Service for NodeService {
    async fn call(&self, cx: CallCx, body: BodyReader) -> Result<Reply, Status> {
        if RaftService::<Types>::handles(cx.method) {
            return self.raft.call(cx, body).await;
        }
        self.raft.check_key(&cx)?;
        let full = |_| Status::refused(code::OVERLOADED, "too many forwarded requests");
        let _permit = self.forwarded.try_acquire().map_err(full)?;
        tokio::select! {
            response = self.dispatch(&cx, body) => response.map(Reply::Whole),
            () = cx.cancelled() => Err(Status::new(code::DEADLINE, "the call was cancelled")),
            () = tokio::time::sleep(self.leading.timeout) => Err(Status::new(code::DEADLINE, "it timed out")),
        }
    }
}

impl NodeService {
    pub(super) fn new(leading: Arc<Leading>) -> Self {
        NodeService {
            raft: leading.local.net.service(leading.local.raft.clone()),
            checker: Checker::start(leading.store.format.versions.clone()),
            leading,
            forwarded: Semaphore::new(FORWARDED_MAX),
            large_requests: LargeRequests::new(LARGE_REQUESTS_MAX),
        }
    }

    async fn dispatch(&self, cx: &CallCx, body: BodyReader) -> Result<Bytes, Status> {
        let _permit = self.large_requests.admit(&body).await;
        let body = body.read_whole(REQUEST_BYTES_MAX).await;
        let body = body.map_err(|error| Status::refused(code::TOO_LARGE, error.to_string()))?;
        match cx.method {
            PROPOSE => match self.propose(body).await {
                Ok(outcome) => reply(Ok(outcome)),
                Err(AttemptError::Other(error)) => reply::<Outcome>(Err(error)),
                Err(AttemptError::WindowFull) => Err(Status::refused(
                    WINDOW_FULL,
                    "too many writes are uncommitted",
                )),
            },
            COMPARE => {
                let theirs = Postcard.decode(&body).map_err(CodecError::refuse)?;
                let caller = Postcard.decode(&cx.peer.node).map_err(CodecError::refuse)?;
                let split = self.leading.on_checksums(caller, theirs);
                let split =
                    split.map_err(|it| Status::refused(code::APPLICATION, it.to_string()))?;
                Ok(Postcard.encode_unchecked(&split)?)
            }
            QUERY => {
                let (needs, query) = Postcard.decode(&body).map_err(CodecError::refuse)?;
                reply(self.leading.answer(needs, query).await)
            }
            READ_INDEX => {
                let needs = Postcard.decode(&body).map_err(CodecError::refuse)?;
                reply(self.leading.read_index(needs).await)
            }
            STATUS => Ok(Postcard.encode_unchecked(&self.status())?),
            _ => Err(Status::refused(code::UNKNOWN_METHOD, "no such method")),
        }
    }

    fn status(&self) -> Survivor {
        let local = &self.leading.local;
        let last = local.monitor.data().last_log;
        Survivor {
            id: local.id,
            founding_id: local.net.founding_id(),
            is_leading: local.check_leading().is_ok(),
            last: last.map_or((0, 0), |id| (id.leader_id.term, id.index)),
        }
    }

    async fn propose(&self, body: Bytes) -> Result<Outcome, AttemptError> {
        self.leading.propose(self.checker.check(body).await?).await
    }
}

fn reply<T: Serialize>(result: Result<T, RequestError>) -> Result<Bytes, Status> {
    Ok(Postcard.encode_unchecked(&result.map_err(Rejection::from))?)
}
