//! What the nodes of a cluster need from an RPC client and server.

use aqueduct_net::tokio::Listener;

use crate::msg::tokio::{RpcClient, RpcServer};

/// The connections that [`reserve_for_nodes`] adds.
const NODE_CONNECTIONS: usize = 1_024;

/// Returns whether part of a large request has yet to be written to the client's stream.
pub fn has_queued_body(client: &RpcClient) -> bool {
    client.has_queued_body()
}

/// Lets a full server accept further peers whose HELLO has a node name, so that clients cannot keep
/// the nodes apart. The name is not authenticated, so this protects only against load.
pub fn reserve_for_nodes(server: &mut RpcServer) {
    server.reserve_for_nodes(NODE_CONNECTIONS);
}

/// Lets `shutdown` close a listener even if the task that serves it has not started yet.
pub fn adopt_listener(server: &RpcServer, listener: &Listener) {
    server.adopt(listener.downgrade());
}
