//! [`PeerIdentity`]: a cluster ID and a node ID.

use aqueduct_rpc::msg::{CodecError, NAME_BYTES_MAX, Postcard};
use bytes::Bytes;
use serde::Serialize;

/// The cluster and node that a file or connection belongs to.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_raft as raft, aqueduct_rpc::*}; }
/// use aqueduct::raft::PeerIdentity;
///
/// let me = PeerIdentity::of(0xA9_u128, &7_u64)?;
/// assert_eq!(me, PeerIdentity { cluster: 0xA9, node: vec![7].into() });
/// # Ok::<(), aqueduct::msg::CodecError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct PeerIdentity {
    /// The cluster ID. Choose it once, at random, so that no two clusters share it.
    pub cluster: u128,
    /// The postcard encoding of the node ID, of at most 64 bytes.
    pub node: Bytes,
}

impl PeerIdentity {
    /// Creates the identity of a node from its cluster ID and node ID.
    ///
    /// # Errors
    /// [`CodecError`] if the node ID cannot be encoded, or its encoding exceeds 64 bytes.
    pub fn of<N: Serialize>(cluster: u128, node: &N) -> Result<Self, CodecError> {
        let node = Postcard.encode_unchecked(node)?;
        if node.len() > NAME_BYTES_MAX {
            return Err(CodecError::new("the encoded node ID exceeds 64 bytes"));
        }
        Ok(PeerIdentity { cluster, node })
    }
}
