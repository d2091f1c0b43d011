//! Finds out whether a node runs at an address, for commands that must not act beside one.

use std::time::Duration;

use aqueduct_net::StreamError;
use aqueduct_net::tokio::Stream;
use aqueduct_proto::error::CloseReason;

use super::{KvClient, KvError};
use crate::protocol::NodeStatus;

/// A node that is starting or stopping may fail one attempt, and a packet may be lost.
const ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// What [`KvClient::probe`] found at an address.
#[derive(Clone, Debug)]
pub enum Probe {
    /// A node runs there.
    Running(NodeStatus),
    /// The host reports that nothing listens on the port, or a firewall rejects the packets.
    Closed,
    /// The host cannot be reached, for this reason. It may be down, or cut off and running.
    Unreachable(String),
    /// Something listens there, but gave no status for this reason, such as a missing key.
    Refused(String),
}

impl KvClient {
    /// Like [`KvClient::status`], but tells apart the reasons why a node gave no status.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn probe(&self, address: &str) -> Probe {
        let mut probe = self.probe_once(address).await;
        for _ in 1..ATTEMPTS {
            if matches!(probe, Probe::Running(_) | Probe::Closed) {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
            probe = self.probe_once(address).await;
        }
        probe
    }

    async fn probe_once(&self, address: &str) -> Probe {
        let connecting = Stream::connect_with(address, self.shared.router.transport());
        let error = match tokio::time::timeout(self.shared.attempt, connecting).await {
            Err(_) => return Probe::Unreachable("no response".into()),
            Ok(Err(error)) => error,
            Ok(Ok(_)) => {
                return match self.status(address).await {
                    Ok(status) => Probe::Running(status),
                    Err(KvError::Unavailable { why, .. }) => Probe::Refused(why),
                    Err(error) => Probe::Refused(error.to_string()),
                };
            }
        };
        let reason = match error.get_ref().and_then(|it| it.downcast_ref()) {
            Some(StreamError::Failed { reason, .. }) => Some(reason),
            _ => None,
        };
        match reason {
            Some(CloseReason::Refused) => Probe::Closed,
            Some(
                CloseReason::ConnectTimedOut { .. }
                | CloseReason::Unreachable(_)
                | CloseReason::OtherServer,
            )
            | None => Probe::Unreachable(error.to_string()),
            Some(_) => Probe::Refused(error.to_string()),
        }
    }
}
