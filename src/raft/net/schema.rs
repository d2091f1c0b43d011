//! Compares the application's types with those of a peer, before a connection to it is used.

use std::time::Duration;

use aqueduct_rpc::msg::CallOptions;
use aqueduct_rpc::msg::tokio::RpcClient;
use bytes::Bytes;

use crate::machine::schema::Schema;
use crate::wire::SCHEMA;

/// Returns the peer's schema.
pub(super) async fn ask(client: &RpcClient, timeout: Duration) -> Result<Schema, String> {
    let options = CallOptions::default().with_timeout(timeout);
    let response = client.call_with(SCHEMA, Bytes::new(), &options).await;
    Schema::decode(&response.map_err(|error| error.to_string())?)
}
