//! The steps before and after a call's handler: the overload rule and at-most-once execution.

use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::time::Time;
use bytes::Bytes;

use crate::msg::backlog::{Backlog, Timing};
use crate::msg::error::{Status, expired_in_queue};
use crate::msg::reply_cache::{Admission, Execution, Registration};
use crate::msg::session::Request;
use crate::msg::tokio::connection::Connection;

/// What to do with a call that has reached the front of the queue.
pub(super) enum Start {
    /// Run the handler.
    Run(RunningCall),
    /// Send this result without running the handler.
    Replay(Result<Bytes, Status>),
    /// Do nothing, because the call was cancelled or ran out of time while it was queued.
    Skip,
}

/// A call whose handler is running.
pub(super) struct RunningCall {
    id: u64,
    execution: Option<Execution>,
    backlog: Backlog,
    started_at: Time,
    /// `None` if the call has no deadline.
    timing: Option<Timing>,
    pub(super) deadline: Option<Time>,
    /// Whether the call survives the loss of its connection.
    pub(super) is_detached: bool,
}

impl RunningCall {
    /// Decides whether to run a call's handler.
    pub(super) fn start(
        connection: &Arc<Connection>,
        registration: Option<&Registration>,
        request: &Request,
        is_cancelled: bool,
        backlog: Backlog,
    ) -> Start {
        let id = request.id;
        let deadline = connection.lock().core.session.deadline(id);
        let started_at = connection.now();
        let timing = deadline.zip(request.ext.deadline_ms).map(|(at, timeout)| {
            let left = at - started_at;
            let waited = Duration::from_millis(timeout.into()).saturating_sub(left);
            Timing { waited, left }
        });
        if is_cancelled || timing.is_some_and(|it| backlog.is_too_late(it)) {
            if let Some(timing) = timing {
                backlog.on_end(timing, Duration::ZERO);
            }
            connection.with(|core, _| core.refuse_unread(id, &expired_in_queue()));
            return Start::Skip;
        }
        let execution = match Registration::admit(registration, request) {
            Admission::Execute(execution) => execution,
            Admission::Replay(result) => {
                connection.with(|core, _| core.discard_body(id));
                return Start::Replay(result);
            }
        };
        let is_detached = execution.is_some() && deadline.is_some();
        if is_detached {
            connection.with(|core, _| core.detached.insert(id));
        }
        Start::Run(RunningCall {
            id,
            execution,
            backlog,
            started_at,
            timing,
            deadline,
            is_detached,
        })
    }

    /// Records the result of an at-most-once call in the reply cache. The result is `None` for a
    /// streamed response, which is not stored.
    pub(super) fn finish(
        self,
        connection: &Arc<Connection>,
        result: Option<Result<&Bytes, &Status>>,
    ) {
        if let Some(timing) = self.timing {
            self.backlog
                .on_end(timing, connection.now() - self.started_at);
        }
        let Some(execution) = self.execution else {
            return;
        };
        connection.with(|core, _| core.detached.remove(&self.id));
        if let Some(result) = result {
            execution.finish(result);
        }
    }
}
