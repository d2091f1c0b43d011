//! Who the two sides of a connection are.
//!
//! Invariant: nothing here changes once the handshake has ended.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::handshake::{Local, Parameters};
use crate::reach::PeerId;
use crate::wire::{ConnectionId, Options, PacketNumber};

#[derive(Debug, Serialize, Deserialize)]
#[repr(C)] // A busy connection does not use `remote`, and does use what follows this value.
pub(super) struct Ids {
    #[serde(with = "crate::reach::address")]
    remote: SocketAddr,
    local_cid: ConnectionId,
    local_first: PacketNumber,
    peer: Option<Peer>,
}

/// What is known of the peer once the handshake is done.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Peer {
    incarnation: Option<u64>,
    cid: ConnectionId,
    has_tcp: bool,
    counts_marks: bool,
    is_in_pool: bool,
    /// Zero means none.
    role: u8,
    idle_probe_seconds: u16,
}

impl Ids {
    pub(super) fn new(local: &Local, remote: SocketAddr) -> Self {
        Ids {
            remote,
            local_cid: local.cid,
            local_first: local.first,
            peer: None,
        }
    }

    pub(super) fn on_established(&mut self, peer: &Parameters) {
        debug_assert!(self.peer.is_none(), "a connection opens once");
        let role = peer.dgram_max.filter(|_| !peer.has(Options::NO_ROLE));
        self.peer = Some(Peer {
            incarnation: peer.incarnation,
            cid: peer.cid,
            has_tcp: peer.has(Options::TCP),
            counts_marks: peer.has(Options::ECN_FEEDBACK),
            is_in_pool: peer.has(Options::POOL),
            role: role.and_then(|it| it.try_into().ok()).unwrap_or(0),
            idle_probe_seconds: peer.features.map_or(0, Options::idle_probe_seconds),
        });
    }

    /// Returns the peer's address at `connect` or `accept`. Reachability has its current one.
    pub(super) fn remote(&self) -> SocketAddr {
        self.remote
    }

    pub(super) fn local_cid(&self) -> ConnectionId {
        self.local_cid
    }

    /// Returns this side's first packet number.
    pub(super) fn local_first(&self) -> PacketNumber {
        self.local_first
    }

    pub(super) fn peer_cid(&self) -> Option<ConnectionId> {
        self.peer.map(|it| it.cid)
    }

    /// Returns the random number that the peer's endpoint chose at startup.
    pub(super) fn peer_incarnation(&self) -> Option<u64> {
        self.peer?.incarnation
    }

    /// Returns the peer's process, as other connections to it know it.
    pub(super) fn peer_process(&self) -> Option<PeerId> {
        let ip = self.remote.ip().to_canonical();
        Some(PeerId::Incarnation(ip, self.peer_incarnation()?))
    }

    pub(super) fn peer_has_tcp(&self) -> Option<bool> {
        self.peer.map(|it| it.has_tcp)
    }

    pub(super) fn is_peer_in_pool(&self) -> bool {
        self.peer.is_some_and(|it| it.is_in_pool)
    }

    pub(super) fn peer_role(&self) -> Option<u8> {
        self.peer.map(|it| it.role).filter(|it| *it > 0)
    }

    /// Returns the interval of the peer's idle probes, or zero if it has not told it.
    pub(super) fn peer_idle_probe(&self) -> Duration {
        Duration::from_secs(self.peer.map_or(0, |it| it.idle_probe_seconds.into()))
    }

    /// Returns whether both sides report ECN counts in their ACK blocks.
    pub(super) fn counts_marks(&self) -> bool {
        self.peer.is_some_and(|it| it.counts_marks)
    }
}
