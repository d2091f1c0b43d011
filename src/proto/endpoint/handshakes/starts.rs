//! The order in which waiting handshakes get their signatures.
//!
//! The network with the least load is next, so that one host cannot take all of the CPU time. Among
//! equals, the oldest handshake is first, which serves the largest burst whole. Under an overload
//! that lasts, however, the oldest client is always about to time out. So once a client has given
//! up, the one that was heard last is first, until the queue is empty.

use std::collections::BTreeMap;

use crate::endpoint::Handle;
use crate::endpoint::network::Network;

/// A queue from which any handshake can leave.
#[derive(Debug, Default)]
pub(super) struct Starts {
    queue: BTreeMap<(Network, u64), Handle>,
    positions: BTreeMap<Handle, u64>,
    last_position: u64,
    /// The networks that have a handshake in the queue.
    order: BTreeMap<Rank, Network>,
    ranks: BTreeMap<Network, Rank>,
    is_overloaded: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Rank {
    load: usize,
    /// The position of the network's newest handshake.
    newest: u64,
}

impl Starts {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Adds a handshake. One that is already in the queue keeps its position, unless the server is
    /// overloaded.
    pub(super) fn push(&mut self, handle: Handle, network: Network, load: usize) {
        self.is_overloaded &= !self.is_empty();
        if self.is_overloaded {
            self.remove(handle, network);
        }
        self.last_position = self.last_position.saturating_add(1);
        let position = *self.positions.entry(handle).or_insert(self.last_position);
        self.queue.insert((network, position), handle);
        self.set_load(network, load);
    }

    pub(super) fn remove(&mut self, handle: Handle, network: Network) {
        if let Some(position) = self.positions.remove(&handle) {
            self.queue.remove(&(network, position));
            self.set_load(network, self.ranks.get(&network).map_or(0, |it| it.load));
        }
    }

    /// Sets the bytes that the answered handshakes of a network hold.
    pub(super) fn set_load(&mut self, network: Network, load: usize) {
        if let Some(rank) = self.ranks.remove(&network) {
            self.order.remove(&rank);
        }
        let newest = self.of(network).next_back();
        if let Some((newest, _)) = newest {
            self.ranks.insert(network, Rank { load, newest });
            self.order.insert(Rank { load, newest }, network);
        }
    }

    /// Records that a client has not waited for the end of its handshake.
    pub(super) fn on_abandoned(&mut self) {
        self.is_overloaded = true;
    }

    pub(super) fn peek(&self) -> Option<(Handle, Network)> {
        let (&Rank { load, .. }, &network) = self.order.first_key_value()?;
        if !self.is_overloaded {
            return Some((self.of(network).next()?.1, network));
        }
        let newest = u64::MAX;
        let (_, &network) = self.order.range(..=Rank { load, newest }).next_back()?;
        Some((self.of(network).next_back()?.1, network))
    }

    fn of(&self, network: Network) -> impl DoubleEndedIterator<Item = (u64, Handle)> {
        let entries = self.queue.range((network, 0)..=(network, u64::MAX));
        entries.map(|((_, position), handle)| (*position, *handle))
    }
}
