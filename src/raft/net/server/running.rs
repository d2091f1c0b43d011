//! [`RaftServer`]: the task that accepts a node's connections, and how it ends.

use std::sync::Arc;
use std::time::Duration;

use aqueduct_net::tokio::Listener;
use aqueduct_rpc::internal::{adopt_listener, reserve_for_nodes};
use aqueduct_rpc::msg::tokio::RpcServer;
use tokio::task::JoinHandle;

use crate::net::dialer::Dialer;

/// How long a shutdown lets running calls finish. Most end at once when Raft has stopped.
const CALLS_WAIT: Duration = Duration::from_millis(100);

/// A handle to a running Raft server. Dropping it closes the accepted connections, and frees the
/// address a moment later.
#[derive(Debug)]
pub struct RaftServer {
    server: Arc<RpcServer>,
    dialer: Arc<Dialer>,
    task: JoinHandle<()>,
}

impl RaftServer {
    pub(crate) fn start(listener: Listener, mut server: RpcServer, dialer: Arc<Dialer>) -> Self {
        reserve_for_nodes(&mut server);
        adopt_listener(&server, &listener);
        let server = Arc::new(server);
        let serving = server.clone();
        let task = tokio::spawn(async move {
            if let Err(error) = serving.serve(&listener).await {
                tracing::warn!(%error, "the Raft server stopped accepting connections");
            }
        });
        RaftServer {
            server,
            dialer,
            task,
        }
    }

    /// Closes the listener and all connections of the node. Call it after `Raft::shutdown`.
    ///
    /// It takes at most about a second. The address is then free, as [`RpcServer::shutdown`] describes,
    /// even if clones of the [`RaftNet`](crate::RaftNet) are left. An endpoint that you still hold keeps
    /// working. [`RedbLog::closed`](crate::RedbLog::closed) tells when the log can be opened again.
    ///
    /// # Cancel safety
    /// It is safe to call again.
    pub async fn shutdown(&self) {
        let _ = tokio::time::timeout(CALLS_WAIT, self.server.idle()).await;
        self.dialer.shutdown().await;
        self.server.shutdown().await;
    }
}

impl Drop for RaftServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}
