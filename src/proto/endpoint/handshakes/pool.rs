//! Counts the handshakes of one stage, and their memory, by network.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::endpoint::network::Network;
use crate::endpoint::{Handle, after};
use crate::time::Time;

#[derive(Debug, Default)]
pub(super) struct Pool {
    bytes: usize,
    shares: BTreeMap<Network, Share>,
    /// The oldest handshake of each network. That of the largest network is first.
    ranking: BTreeSet<Oldest>,
    stalls: BTreeSet<(Time, Handle)>,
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
    pub(super) stalls_at: Option<Time>,
    pub(super) bytes: usize,
}

/// The oldest handshake of a network. Networks rank by their number of handshakes. Ranking them by
/// bytes would single out each client with a post-quantum key share or a long certificate chain.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Oldest {
    among: Reverse<usize>,
    since: Time,
    handle: Handle,
}

impl Pool {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn bytes_of(&self, network: Network) -> usize {
        self.shares.get(&network).map_or(0, |it| it.bytes)
    }

    pub(super) fn has_stalled(&self, now: Time) -> bool {
        self.stalls.first().is_some_and(|(at, _)| *at <= now)
    }

    pub(super) fn oldest_of_largest_network(&self) -> Option<Handle> {
        self.ranking.first().map(|it| it.handle)
    }

    /// Returns the handshake that must first give way to `network`, and when. Either it has stalled,
    /// or it has reached `age` in a network that stays at least as large.
    pub(super) fn next_eviction(&self, network: Network, age: Duration) -> Option<(Time, Handle)> {
        let own = self.shares.get(&network).map_or(0, |it| it.members.len());
        let oldest = self.ranking.first();
        let oldest = oldest.filter(|it| it.among.0 > own.saturating_add(1));
        let oldest = oldest.map(|it| (after(it.since, age), it.handle));
        self.stalls.first().copied().into_iter().chain(oldest).min()
    }

    pub(super) fn insert(&mut self, member: Member) {
        if let Some(at) = member.stalls_at {
            self.stalls.insert((at, member.handle));
        }
        self.bytes = self.bytes.saturating_add(member.bytes);
        self.update(member.network, |share| {
            share.bytes = share.bytes.saturating_add(member.bytes);
            share.members.insert((member.since, member.handle));
        });
    }

    pub(super) fn remove(&mut self, member: Member) {
        if let Some(at) = member.stalls_at {
            self.stalls.remove(&(at, member.handle));
        }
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
