//! What the holder of each key may do, on a secure endpoint.

use aqueduct_proto::crypto::PeerKey;

use super::protocol::{BACKUP, MEMBERS, RENEW, WRITE};

/// The roles of the keys that a node's secure endpoint trusts.
///
/// A trusted key that is not listed here may read and write all data, and nothing else.
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct Access {
    /// The key of each node, including this one. Only it can vote and replicate under that ID. An ID
    /// may have several keys, for rotation.
    pub nodes: Vec<(u64, PeerKey)>,
    /// The keys that may also change the membership and take backups, as the nodes' keys may.
    pub admins: Vec<PeerKey>,
    /// The keys that may only read and watch.
    pub readers: Vec<PeerKey>,
}

impl Access {
    pub(super) fn is_node(&self, key: &PeerKey) -> bool {
        self.nodes.iter().any(|(_, it)| it == key)
    }

    /// Returns why a caller may not use a method of the store.
    pub(super) fn refusal(&self, caller: &PeerKey, method: u16) -> Option<&'static str> {
        if self.is_node(caller) || self.admins.contains(caller) {
            return None;
        }
        match method {
            MEMBERS | BACKUP => Some("this needs an administrator's key"),
            WRITE | RENEW if self.readers.contains(caller) => Some("this key may only read"),
            _ => None,
        }
    }
}
