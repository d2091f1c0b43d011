//! [`Outage`]: remembers why a peer has no connection, and logs when that changes.

use std::time::Duration;

use aqueduct_proto::time::Time;

use crate::admission::identify::ConnectError;

/// The members of a cluster never start at the same instant. So a peer that does not answer is
/// logged only once this node has run for this long.
const START_GRACE: Duration = Duration::from_secs(5);

#[derive(Default, Debug)]
pub(super) struct Outage {
    /// Why the last attempt to connect failed, unless a later one succeeded.
    cause: Option<ConnectError>,
    is_logged: bool,
}

impl Outage {
    pub(super) fn cause(&self) -> Option<&ConnectError> {
        self.cause.as_ref()
    }

    /// Logs the start and the end of an outage, and each new reason to refuse a peer that answers.
    /// `now` counts from the start of this node.
    pub(super) fn on_attempt(&mut self, addr: &str, error: Option<&ConnectError>, now: Time) {
        let is_new = std::mem::replace(&mut self.cause, error.cloned()) != self.cause;
        let is_due = match error {
            None => self.is_logged,
            Some(ConnectError::Unreachable(_)) => {
                !self.is_logged && now >= Time::ZERO + START_GRACE
            }
            Some(_) => is_new,
        };
        if !is_due {
            return;
        }
        self.is_logged = error.is_some();
        let addr = addr.escape_debug();
        match error {
            None => tracing::info!("the node at {addr} is reachable"),
            Some(ConnectError::Refused(why)) => {
                tracing::warn!("the node at {addr} is {}", why.escape_debug());
            }
            Some(ConnectError::Unreachable(why) | ConnectError::Unusable(why)) => {
                tracing::warn!(
                    "cannot connect to the node at {addr}: {}",
                    why.escape_debug()
                );
            }
        }
    }
}
