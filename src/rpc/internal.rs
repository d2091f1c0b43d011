//! What only aqueduct's own crates use. It has no stable API.

use crate::msg::tokio::RpcClient;

/// Returns whether part of a large request has yet to be written to the client's stream.
pub fn has_queued_body(client: &RpcClient) -> bool {
    client.has_queued_body()
}
