//! [`Link`]: a connection on which a node passes its clients' requests to another member.

use std::sync::Arc;
use std::time::Duration;

use aqueduct_rpc::msg::tokio::RpcClient;
use aqueduct_rpc::msg::{CallOptions, RpcError};
use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;

use super::failure::Failure;
use super::peer::{Class, Peer};
use super::{RaftNet, schema};
use crate::machine::schema::Schema;
use crate::types::NetTypes;

/// How long a link may be silent during a call, at least.
const SILENCE_MIN: Duration = Duration::from_millis(500);

/// The longest call, which is that of a large write on a slow path.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// What a link is for. Each has its own connection, so that large writes do not delay reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Errand {
    /// Small requests that are answered at once.
    Read,
    /// Requests that wait for a commit.
    Write,
}

/// Room for one call on an open connection to a member, whose key and data have been checked.
#[derive(Debug)]
pub struct Link {
    peer: Arc<Peer>,
    class: Class,
    client: RpcClient,
    number: u64,
    silence: Duration,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Errand {
    fn class(self) -> Class {
        match self {
            Errand::Read => Class::Reads,
            Errand::Write => Class::Writes,
        }
    }
}

impl<C: NetTypes> RaftNet<C> {
    /// Starts to connect in the background, unless the connection is open or backing off.
    pub(crate) fn prepare_link(&self, id: &C::NodeId, address: &str, errand: Errand) {
        let peer = self.shared.peer(id, address);
        peer.connection(errand.class()).connect();
    }

    /// Waits until the connection is open and has room for a call.
    pub(crate) async fn link(
        &self,
        id: &C::NodeId,
        address: &str,
        errand: Errand,
    ) -> Result<Link, String> {
        let (peer, class) = (self.shared.peer(id, address), errand.class());
        let (connection, settings) = (peer.connection(class), &self.shared.settings);
        // The semaphore is never closed.
        let permit = connection.room.clone().acquire_owned().await.ok();
        let opened = connection.client(settings.connect_timeout).await;
        let (client, number) = opened.map_err(|failure| failure.to_string())?;
        Ok(Link {
            peer,
            class,
            client,
            number,
            silence: settings.election_max.max(SILENCE_MIN),
            _permit: permit,
        })
    }

    /// Asks a member for its schema.
    pub(crate) async fn schema_of(&self, id: &C::NodeId, address: &str) -> Result<Schema, String> {
        let peer = self.shared.peer(id, address);
        let timeout =
            SILENCE_MIN.max(self.shared.settings.election_max * 2) + self.timeout_extension();
        let opened = peer.connection(Class::Control).client(timeout).await;
        schema::ask(&opened.map_err(|it| it.to_string())?.0, timeout).await
    }
}

impl Link {
    /// Makes a call, and waits for as long as the peer shows signs of life, up to two minutes.
    ///
    /// # Errors
    /// As [`RpcClient::call`].
    ///
    /// # Cancel safety
    /// As [`RpcClient::call`].
    pub async fn call(self, method: u16, body: Bytes) -> Result<Bytes, RpcError> {
        let options = CallOptions::default().with_timeout(CALL_TIMEOUT);
        let (peer, class, client) = (&self.peer, self.class, &self.client);
        let call = client.call_with(method, body, &options);
        let Some(result) = peer.while_alive(class, client, self.silence, call).await else {
            let silent = Failure::TimedOut { heard: false };
            peer.connection(class)
                .on_failure(&silent, Some(self.number));
            return Err(RpcError::Unknown("the node is silent".into()));
        };
        result
    }
}
