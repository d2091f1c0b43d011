//! Binds node IDs to the keys of secure mode.

use std::collections::BTreeSet;
use std::sync::Arc;

use aqueduct_proto::crypto::PeerKey;
use bytes::Bytes;

/// Encoded node IDs with their keys. It is empty on a plaintext endpoint.
#[derive(Clone, Default, Debug)]
pub(crate) struct NodeKeys(pub(crate) Arc<BTreeSet<(Bytes, PeerKey)>>);

impl NodeKeys {
    /// Checks that a connection with this key may act as `node`.
    pub(crate) fn check(&self, node: &Bytes, key: Option<PeerKey>) -> Result<(), &'static str> {
        match key {
            None if self.0.is_empty() => Ok(()),
            Some(key) if self.0.contains(&(node.clone(), key.clone())) => Ok(()),
            _ => Err("the key does not belong to that node ID"),
        }
    }
}
