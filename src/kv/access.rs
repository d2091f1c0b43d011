//! Maps peer keys to roles, and roles to the RPC methods that they may call on a secure endpoint.

use aqueduct_proto::crypto::PeerKey;

use super::protocol::{
    BACKUP, LEADER, MEMBER_STATE, MEMBERS, READ, READ_INDEX, RENEW, REPORT, STATUS, WATCH, WRITE,
};

/// The roles of the keys that a node's secure endpoint trusts.
///
/// A trusted key that is not listed here may read and write all data, and nothing else. A key in
/// several lists has the highest of their roles. If a rustls configuration admits clients without a
/// certificate, those clients may do nothing.
///
/// A node on a plaintext endpoint does not start unless all lists are empty.
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct Access {
    /// The ID and key of each node, including this one. A peer can vote and replicate under an ID
    /// only if it has a key listed for that ID. An ID may have several keys, for rotation.
    pub nodes: Vec<(u64, PeerKey)>,
    /// The keys of administrators, who may also change the membership and take backups. The keys in
    /// `nodes` have these rights too.
    pub admins: Vec<PeerKey>,
    /// The keys that may only read and watch.
    pub readers: Vec<PeerKey>,
}

/// A caller's permissions. Each role includes those of the roles listed before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Role {
    Anonymous,
    Reader,
    Writer,
    Admin,
}

impl Access {
    /// Returns the reason to reject a caller, or `None` if the caller has at least the needed role.
    pub(super) fn refusal(&self, caller: Option<&PeerKey>, needed: Role) -> Option<&'static str> {
        match (self.role(caller), needed) {
            (role, _) if role >= needed => None,
            (Role::Anonymous, _) => Some("this needs a client key or certificate"),
            (_, Role::Admin) => Some("this needs an administrator's key"),
            _ => Some("this key may only read"),
        }
    }

    /// Returns true if no key is listed. On a running node, this means a plaintext endpoint.
    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.admins.is_empty() && self.readers.is_empty()
    }

    fn role(&self, caller: Option<&PeerKey>) -> Role {
        let is_node = |key| self.nodes.iter().any(|(_, it)| it == key);
        match caller {
            None if self.is_empty() => Role::Admin,
            None => Role::Anonymous,
            Some(key) if is_node(key) || self.admins.contains(key) => Role::Admin,
            Some(key) if self.readers.contains(key) => Role::Reader,
            Some(_) => Role::Writer,
        }
    }
}

impl Role {
    /// Returns the lowest role that may call a method, or `None` for an unknown method, which is
    /// rejected for every caller.
    pub(super) fn needed_for(method: u16) -> Option<Role> {
        match method {
            READ | READ_INDEX | WATCH | STATUS | REPORT | LEADER => Some(Role::Reader),
            WRITE | RENEW => Some(Role::Writer),
            MEMBERS | MEMBER_STATE | BACKUP => Some(Role::Admin),
            _ => None,
        }
    }
}
