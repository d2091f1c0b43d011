//! [`NodeService`], which serves Raft's calls and the requests that other members forward.

use std::io;
use std::sync::Arc;

use aqueduct_rpc::msg::tokio::{BodyReader, CallCx, Reply, Service};
use aqueduct_rpc::msg::{Codec, CodecError, Postcard, Status, code};
use bytes::Bytes;
use serde::Serialize;
use tokio::io::AsyncReadExt;
use tokio::sync::Semaphore;

use super::checker::Checker;
use super::entry::Outcome;
use super::error::RequestError;
use super::leading::Leading;
use super::protocol::{
    CHECKSUMS, COPY, PROPOSE, READ_INDEX, REQUEST_BYTES_MAX, Rejection, STATUS, WINDOW_FULL,
};
use super::store::Types;
use super::window::AttemptError;
use crate::directory::restore::Survivor;
use crate::local::replicated::run_blocking;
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
    /// One permit, because a copy takes as much memory as the state.
    copying: Arc<Semaphore>,
}

impl Service for NodeService {
    async fn call(&self, cx: CallCx, body: BodyReader) -> Result<Reply, Status> {
        if RaftService::<Types>::handles(cx.method) {
            return self.raft.call(cx, body).await;
        }
        self.raft.check_key(&cx)?;
        let full = |_| Status::refused(code::OVERLOADED, "too many forwarded requests");
        let _permit = self.forwarded.try_acquire().map_err(full)?;
        let is_copy = cx.method == COPY;
        tokio::select! {
            response = self.dispatch(&cx, body), if !is_copy => response.map(Reply::Whole),
            copy = self.copy(), if is_copy => copy.map_err(|it| Status::refused(code::APPLICATION, it.to_string())),
            () = cx.cancelled() => Err(Status::new(code::DEADLINE, "the call was cancelled")),
            () = tokio::time::sleep(self.leading.timeout), if !is_copy => Err(Status::new(code::DEADLINE, "it timed out")),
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
            copying: Arc::new(Semaphore::new(1)),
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
            CHECKSUMS => {
                let problem = Postcard.decode(&body).map_err(CodecError::refuse)?;
                let caller = Postcard.decode(&cx.peer.node).map_err(CodecError::refuse)?;
                self.leading.on_compared(caller, problem);
                let report = self.leading.store.audit(|it| it.report(true));
                Ok(Postcard.encode_unchecked(&report)?)
            }
            READ_INDEX => {
                let needs = Postcard.decode(&body).map_err(CodecError::refuse)?;
                reply(self.leading.read_index(needs).await)
            }
            STATUS => Ok(Postcard.encode_unchecked(&self.status())?),
            _ => Err(Status::refused(code::UNKNOWN_METHOD, "no such method")),
        }
    }

    async fn copy(&self) -> io::Result<Reply> {
        let (store, permit) = (
            self.leading.store.clone(),
            self.copying.clone().acquire_owned().await,
        );
        if store.doubt().is_some() {
            return Err(io::Error::other("its own state is in doubt"));
        }
        let giving = run_blocking(move || {
            let _permit = permit;
            store.give_copy()
        });
        let (digest, file) = giving.await?;
        let head = io::Cursor::new(digest.0.to_be_bytes());
        Ok(Reply::stream(head.chain(tokio::fs::File::from_std(file))))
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
