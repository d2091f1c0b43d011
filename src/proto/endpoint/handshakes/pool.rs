//! Counts the handshakes of one stage, and their memory, by network.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::endpoint::Handle;
use crate::endpoint::network::Network;
use crate::time::Time;

#[derive(Debug, Default)]
pub(super) struct Pool {
    bytes: usize,
    shares: BTreeMap<Network, Share>,
    /// The oldest handshake of each network. That of the largest network is first.
    ranking: BTreeSet<Oldest>,
}

#[derive(Debug, Default)]
struct Share {
    bytes: usize,
    members: BTreeSet<(Time, Handle)>,
}

/// What one handshake adds to a pool.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    pub(super) handle: Handle,
    pub(super) network: Network,
    pub(super) since: Time,
    pub(super) bytes: usize,
}

/// The oldest handshake of a network. Networks rank by their number of handshakes. Ranking them by
/// bytes would single out each client with a post-quantum key share or a long certificate chain.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Oldest {
    pub(super) among: Reverse<usize>,
    pub(super) since: Time,
    pub(super) handle: Handle,
}

impl Pool {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn bytes_of(&self, network: Network) -> usize {
        self.shares.get(&network).map_or(0, |it| it.bytes)
    }

    pub(super) fn count_of(&self, network: Network) -> usize {
        self.shares.get(&network).map_or(0, |it| it.members.len())
    }

    pub(super) fn oldest_of_largest_network(&self) -> Option<Oldest> {
        self.ranking.first().copied()
    }

    pub(super) fn insert(&mut self, member: Member) {
        self.bytes = self.bytes.saturating_add(member.bytes);
        self.update(member.network, |share| {
            share.bytes = share.bytes.saturating_add(member.bytes);
            share.members.insert((member.since, member.handle));
        });
    }

    pub(super) fn remove(&mut self, member: Member) {
        self.bytes = self.bytes.saturating_sub(member.bytes);
        self.update(member.network, |share| {
            share.bytes = share.bytes.saturating_sub(member.bytes);
            share.members.remove(&(member.since, member.handle));
        });
    }

    fn update(&mut self, network: Network, change: impl FnOnce(&mut Share)) {
        let mut share = self.shares.remove(&network).unwrap_or_default();
        if let Some(oldest) = share.oldest() {
            self.ranking.remove(&oldest);
        }
        change(&mut share);
        if let Some(oldest) = share.oldest() {
            self.ranking.insert(oldest);
            self.shares.insert(network, share);
        }
    }
}

impl Share {
    fn oldest(&self) -> Option<Oldest> {
        self.members.first().map(|&(since, handle)| Oldest {
            among: Reverse(self.members.len()),
            since,
            handle,
        })
    }
}
