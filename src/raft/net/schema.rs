//! Compares the application's types with those of a peer, before a connection to it is used.

use std::time::Duration;

use aqueduct_rpc::msg::CallOptions;
use aqueduct_rpc::msg::tokio::RpcClient;
use bytes::Bytes;

use crate::schema::Schema;
use crate::wire::{SCHEMA, SCHEMA_FEATURE};

/// Returns the peer's schema.
pub(super) async fn ask(client: &RpcClient, timeout: Duration) -> Result<Schema, String> {
    if client.peer().features & SCHEMA_FEATURE == 0 {
        return Err("it runs a release before 0.2.0; upgrade the cluster to 0.2.0 first".into());
    }
    let options = CallOptions {
        timeout: Some(timeout),
        ..CallOptions::default()
    };
    let response = client.call_with(SCHEMA, Bytes::new(), &options).await;
    Schema::decode(&response.map_err(|error| error.to_string())?)
}
