//! A shard's *links*: TCP connections that each carry the packets of one connection.
//!
//! A link is *pending* while no connection uses it: from `accept` until a valid packet, after the
//! connection has moved away, and while it closes. Pending links are limited in number and age.
//! The link of a TLS handshake counts against the same number, until its peer is authenticated.
//!
//! Links are kept here rather than in their connections, so that UDP pays no memory for them. The
//! lock order is a connection, the table, then one link.

pub(super) mod acceptor;
mod link;
mod room;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use aqueduct_proto::connection::{Carrier, LinkId};
use aqueduct_proto::endpoint::Handle;
use aqueduct_proto::limits::{COOKIE_LIFE, TCP_PENDING_LIFE, TCP_PENDING_MAX};
use aqueduct_proto::time::Time;

pub(crate) use self::link::TcpLink;
use super::sys::process::descriptor_limit;
use super::sys::tcp::TcpSocket;
use super::sys::{Mutex, Registry, Token, lock};
use super::udp::secondary::Permit;
use super::waiters::Waiters;

/// Links have the tokens from here up to [`TOKENS`] more, above those of UDP sockets.
const FIRST_TOKEN: usize = usize::MAX / 2;
const TOKENS: usize = usize::MAX / 4;

/// The links of one shard.
#[derive(Debug, Default)]
pub(crate) struct Links {
    table: Mutex<Table>,
    /// The threads that wait for links to close.
    closers: Waiters,
}

#[derive(Debug, Default)]
struct Table {
    entries: BTreeMap<Token, Entry>,
    owned: BTreeMap<Handle, Vec<Arc<TcpLink>>>,
    /// The pending links, by the time at which they close.
    pending: BTreeSet<(Time, Token)>,
    /// The links of TLS handshakes, oldest first.
    handshakes: BTreeSet<(Time, Token)>,
    /// When the latest of them completed.
    authenticated_at: Option<Time>,
    opened: usize,
}

#[derive(Debug)]
struct Entry {
    link: Arc<TcpLink>,
    role: Role,
    opened_at: Time,
    /// Held while the link is a secondary socket of a stream that still uses UDP.
    permit: Option<Permit>,
}

#[derive(Clone, Copy, Debug)]
enum Role {
    Owned(Handle),
    Handshake { owner: Handle, since: Time },
    Pending { close_at: Time },
}

impl Role {
    fn owner(self) -> Option<Handle> {
        match self {
            Role::Owned(owner) | Role::Handshake { owner, .. } => Some(owner),
            Role::Pending { .. } => None,
        }
    }
}

/// Returns whether an event with this token is about a link.
pub(crate) fn is_link(token: Token) -> bool {
    (FIRST_TOKEN..FIRST_TOKEN + TOKENS).contains(&token.0)
}

impl Links {
    /// Adds the link of the client `owner`, whose socket is connecting.
    pub(crate) fn add_outgoing(
        &self,
        registry: &Registry,
        (socket, remote): (TcpSocket, SocketAddr),
        (owner, id): (Handle, LinkId),
        permit: Option<Permit>,
    ) -> io::Result<()> {
        let mut table = lock(&self.table);
        let link = TcpLink::outgoing(table.next_token(), socket, remote, id);
        table.insert(registry, link, (Role::Owned(owner), Time::ZERO), permit)
    }

    /// Adds a link that a listener has accepted at the time `since`.
    pub(crate) fn add_accepted(
        &self,
        registry: &Registry,
        (socket, remote): (TcpSocket, SocketAddr),
        since: Time,
    ) -> io::Result<()> {
        let mut table = lock(&self.table);
        let link = TcpLink::accepted(table.next_token(), socket, remote)?;
        let close_at = since + TCP_PENDING_LIFE;
        table.insert(registry, link, (Role::Pending { close_at }, since), None)
    }

    /// Closes a link to make room, unless its shard has authenticated it meanwhile. A handshake
    /// that loses its link holds no descriptor, and times out.
    fn evict_link(&self, token: Token) {
        let mut table = lock(&self.table);
        if (table.entries.get(&token)).is_some_and(|it| !matches!(it.role, Role::Owned(_))) {
            table.remove(token);
        }
    }

    /// Returns the link with this token, and its connection.
    pub(crate) fn get(&self, token: Token) -> Option<(Arc<TcpLink>, Option<Handle>)> {
        let table = lock(&self.table);
        let entry = table.entries.get(&token)?;
        Some((entry.link.clone(), entry.role.owner()))
    }

    /// Returns a connection's link to `remote`.
    pub(crate) fn toward(
        &self,
        owner: Handle,
        carrier: Carrier,
        remote: SocketAddr,
    ) -> Option<Arc<TcpLink>> {
        let table = lock(&self.table);
        let mut links = table.owned.get(&owner)?.iter().rev();
        links
            .find(|link| (link.carrier, link.remote) == (carrier, remote))
            .cloned()
    }

    pub(crate) fn tokens_of(&self, owner: Handle) -> Vec<Token> {
        lock(&self.table).tokens_of(owner)
    }

    /// Gives a pending link to a connection, which is open or in its TLS handshake.
    pub(crate) fn attach(&self, now: Time, token: Token, owner: Handle, is_open: bool) {
        let role = match is_open {
            true => Role::Owned(owner),
            false => Role::Handshake { owner, since: now },
        };
        lock(&self.table).set_role(token, role);
    }

    /// Exempts the links of `owner` from eviction, because its TLS handshake is complete.
    pub(crate) fn on_authenticated(&self, now: Time, owner: Handle) {
        let mut table = lock(&self.table);
        for token in table.tokens_of(owner) {
            table.set_role(token, Role::Owned(owner));
            table.authenticated_at = Some(now);
        }
    }

    /// Keeps a pending link open for as long as a cookie lasts, because the listener is busy.
    pub(crate) fn prolong(&self, token: Token) {
        let mut table = lock(&self.table);
        if let Some(opened_at) = table.entries.get(&token).map(|it| it.opened_at) {
            let close_at = opened_at + COOKIE_LIFE;
            table.set_role(token, Role::Pending { close_at });
        }
    }

    /// Makes the links of `owner` pending, unless `is_needed` is true for their address. Returns
    /// whether that changed any.
    pub(crate) fn detach_unused(
        &self,
        now: Time,
        owner: Handle,
        is_needed: impl Fn(SocketAddr) -> bool,
    ) -> bool {
        let mut table = lock(&self.table);
        let links = table.owned.get(&owner).into_iter().flatten();
        let unused = Vec::from_iter(links.filter(|it| !is_needed(it.remote)).map(|it| it.token));
        let close_at = now + TCP_PENDING_LIFE;
        for token in &unused {
            table.set_role(*token, Role::Pending { close_at });
        }
        !unused.is_empty()
    }

    /// Closes one of a client's links.
    pub(crate) fn close(&self, owner: Handle, id: LinkId) {
        let mut table = lock(&self.table);
        let mut links = table.owned.get(&owner).into_iter().flatten();
        if let Some(token) = links
            .find(|it| it.carrier == Carrier::Link(id))
            .map(|it| it.token)
        {
            table.remove(token);
        }
    }

    /// Records that a client uses this link, which is thus no secondary socket.
    pub(crate) fn on_used(&self, token: Token) {
        let mut table = lock(&self.table);
        if let Some(entry) = table.entries.get_mut(&token) {
            entry.permit = None;
        }
    }

    /// Closes the links of a connection that has ended, once they have delivered its last packets.
    pub(crate) fn finish(&self, now: Time, owner: Handle, has_failed: bool) {
        let mut table = lock(&self.table);
        for token in table.tokens_of(owner) {
            let close_at = now + TCP_PENDING_LIFE;
            match (table.entries.get(&token)).is_some_and(|it| it.link.finish(has_failed)) {
                true => table.set_role(token, Role::Pending { close_at }),
                false => drop(table.remove(token)),
            }
        }
    }

    /// Removes a link, which closes with its last reference. Returns false if it was gone already.
    pub(crate) fn remove(&self, token: Token) -> bool {
        let was_known = lock(&self.table).remove(token).is_some();
        self.closers.wake();
        was_known
    }

    /// Removes a pending link, so that another shard can take its socket and its age.
    pub(crate) fn take(&self, token: Token) -> Option<(Arc<TcpLink>, Time)> {
        let entry = lock(&self.table).remove(token)?;
        Some((entry.link, entry.opened_at))
    }

    /// Returns when the next pending link is due to close.
    pub(crate) fn deadline(&self) -> Option<Time> {
        lock(&self.table).pending.first().map(|(at, _)| *at)
    }

    pub(crate) fn expire(&self, now: Time) {
        let mut table = lock(&self.table);
        while let Some(&(_, token)) = table.pending.first().filter(|(at, _)| *at <= now) {
            table.remove(token);
        }
    }

    /// Returns whether a link still waits for its peer to take a connection's last packets.
    pub(crate) fn is_finishing(&self) -> bool {
        let table = lock(&self.table);
        table.entries.values().any(|it| it.link.is_finishing())
    }

    /// Waits while such a link may still hold the RST of a failed connection. Returns false if
    /// `deadline` comes first.
    pub(crate) fn wait_for_resets(&self, deadline: Time) -> bool {
        let (mut table, mut in_time) = (lock(&self.table), true);
        while table.entries.values().any(|it| it.link.is_resetting()) {
            if !in_time {
                return false;
            }
            (table, in_time) = self.closers.wait(table, Some(deadline));
        }
        true
    }

    pub(crate) fn clear(&self) {
        *lock(&self.table) = Table::default();
    }
}

impl Table {
    fn next_token(&mut self) -> Token {
        loop {
            self.opened = (self.opened + 1) % TOKENS;
            let token = Token(FIRST_TOKEN + self.opened);
            if !self.entries.contains_key(&token) {
                return token;
            }
        }
    }

    fn tokens_of(&self, owner: Handle) -> Vec<Token> {
        let links = self.owned.get(&owner).into_iter().flatten();
        links.map(|link| link.token).collect()
    }

    fn insert(
        &mut self,
        registry: &Registry,
        link: TcpLink,
        (role, opened_at): (Role, Time),
        permit: Option<Permit>,
    ) -> io::Result<()> {
        link.register(registry)?;
        self.index(Entry {
            link: Arc::new(link),
            role,
            opened_at,
            permit,
        });
        Ok(())
    }

    fn set_role(&mut self, token: Token, role: Role) {
        if let Some(entry) = self.remove(token) {
            self.index(Entry { role, ..entry });
        }
    }

    /// Stores an entry. If too many links are pending, closes the one that is due first.
    fn index(&mut self, entry: Entry) {
        if let Some(owner) = entry.role.owner() {
            (self.owned.entry(owner).or_default()).push(entry.link.clone());
        }
        match entry.role {
            Role::Owned(_) => {}
            Role::Handshake { since, .. } => {
                self.handshakes.insert((since, entry.link.token));
            }
            Role::Pending { close_at } => {
                let is_full = self.pending.len() >= pending_max();
                if let Some(&(_, oldest)) = self.pending.first().filter(|_| is_full) {
                    self.remove(oldest);
                }
                self.pending.insert((close_at, entry.link.token));
            }
        }
        self.entries.insert(entry.link.token, entry);
    }

    fn remove(&mut self, token: Token) -> Option<Entry> {
        let entry = self.entries.remove(&token)?;
        match entry.role {
            Role::Pending { close_at } => drop(self.pending.remove(&(close_at, token))),
            Role::Handshake { since, .. } => drop(self.handshakes.remove(&(since, token))),
            Role::Owned(_) => {}
        }
        if let Some(owner) = entry.role.owner() {
            let links = self.owned.entry(owner).or_default();
            links.retain(|link| link.token != token);
            if links.is_empty() {
                self.owned.remove(&owner);
            }
        }
        Some(entry)
    }
}

fn pending_max() -> usize {
    (descriptor_limit() / 4).clamp(1, TCP_PENDING_MAX)
}
