//! The connection table, which maps local IDs, peer IDs and simultaneous-open tokens to a
//! [`Handle`].
//!
//! The maps use a random hash key, so that a peer cannot choose colliding IDs. They are never
//! iterated. Slots are reused, and a generation number distinguishes the connections of one slot.

use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasher, Hash};
use std::net::SocketAddr;

use siphasher::sip::SipHasher13;

use super::random::Key;
use super::{Endpoint, Handle};
use crate::wire::{ConnectionId, low_u32};

/// The bounds on the number of cached lookups, which is otherwise twice the number of slots.
const CACHED_MIN: usize = 256;
const CACHED_MAX: usize = 16 << 10;

/// Builds SipHash hashers with a secret key.
#[derive(Clone)]
pub(super) struct KeyedHasher(Key);

impl KeyedHasher {
    pub(super) fn new(key: Key) -> Self {
        KeyedHasher(key)
    }
}

impl BuildHasher for KeyedHasher {
    type Hasher = SipHasher13;
    fn build_hasher(&self) -> SipHasher13 {
        SipHasher13::new_with_key(&self.0)
    }
}

impl fmt::Debug for KeyedHasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyedHasher")
    }
}

/// Shrinks a map that is less than one eighth full. The map is left half full, so that it is not
/// resized again soon.
pub(super) fn shrink<K: Eq + Hash, V>(map: &mut HashMap<K, V, KeyedHasher>) {
    const SMALL: usize = 64;
    if map.capacity() > SMALL && map.len() < map.capacity() / 8 {
        map.shrink_to(map.len().saturating_mul(2));
    }
}

/// The endpoint's record of one connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    /// The local connection ID.
    pub(super) cid: ConnectionId,
    /// The peer's connection ID, once it is known.
    pub(super) peer: Option<ConnectionId>,
    /// The peer's address when the connection began.
    pub(super) remote: SocketAddr,
    /// The token of a simultaneous open, or 0 for any other connection.
    pub(super) token: u64,
    /// Whether the connection was accepted, and so has a cookie that could be replayed.
    pub(super) is_passive: bool,
    /// Set for an incoming secure connection until it opens.
    pub(super) unauthenticated: Option<CreatedBy>,
}

/// The packet that has created an incoming connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CreatedBy {
    Syn,
    Cookie,
}

#[derive(Debug)]
struct Slot {
    generation: u32,
    entry: Option<Entry>,
}

/// The live connections.
#[derive(Debug)]
pub(super) struct Table {
    slots: Vec<Slot>,
    free: Vec<u32>,
    by_cid: HashMap<ConnectionId, u32, KeyedHasher>,
    /// Caches `by_cid`, indexed by the low bits of the ID. A peer that makes IDs collide here only
    /// causes lookups in the map. Entries may be stale. The length is 0 or a power of two.
    recent: Vec<u32>,
    by_peer: HashMap<ConnectionId, u32, KeyedHasher>,
    by_token: HashMap<u64, u32, KeyedHasher>,
}

impl Table {
    pub(super) fn new(hash: &KeyedHasher) -> Self {
        Table {
            slots: Vec::new(),
            free: Vec::new(),
            recent: Vec::new(),
            by_cid: HashMap::with_hasher(hash.clone()),
            by_peer: HashMap::with_hasher(hash.clone()),
            by_token: HashMap::with_hasher(hash.clone()),
        }
    }

    /// Returns the number of connections.
    pub(super) fn len(&self) -> usize {
        self.by_cid.len()
    }

    /// Looks up a connection by its local ID.
    #[inline(never)]
    pub(super) fn find(&self, cid: ConnectionId) -> Option<Handle> {
        self.handle(*self.by_cid.get(&cid)?)
    }

    /// Like [`Table::find`], but needs no keyed hash for most packets of an active connection.
    #[inline]
    pub(super) fn find_cached(&mut self, cid: ConnectionId) -> Option<Handle> {
        let at = position(low_u32(cid.get())) & self.recent.len().checked_sub(1)?;
        let index = *self.recent.get(at)?;
        let slot = self.slots.get(position(index))?;
        if slot.entry.as_ref().is_some_and(|entry| entry.cid == cid) {
            return self.handle(index);
        }
        let handle = self.find(cid)?;
        *self.recent.get_mut(at)? = handle.index;
        Some(handle)
    }

    /// Looks up a connection by its peer's ID.
    pub(super) fn find_by_peer(&self, peer: ConnectionId) -> Option<Handle> {
        self.handle(*self.by_peer.get(&peer)?)
    }

    /// Looks up an opening or open connection by its simultaneous-open token.
    pub(super) fn find_by_token(&self, token: u64) -> Option<Handle> {
        self.handle(*self.by_token.get(&token)?)
    }

    /// Returns the entry of a connection, or `None` if it was removed.
    pub(super) fn get(&self, handle: Handle) -> Option<&Entry> {
        let slot = self.slots.get(position(handle.index))?;
        slot.entry
            .as_ref()
            .filter(|_| slot.generation == handle.generation)
    }

    /// Adds a connection. Its ID must not be in use.
    pub(super) fn insert(&mut self, entry: Entry) -> Handle {
        debug_assert!(
            !self.by_cid.contains_key(&entry.cid),
            "duplicate connection ID"
        );
        let Handle { index, generation } = self.fill_slot(entry);
        self.by_cid.insert(entry.cid, index);
        let cached = self
            .slots
            .len()
            .saturating_mul(2)
            .clamp(CACHED_MIN, CACHED_MAX);
        self.recent.resize(cached.next_power_of_two(), 0);
        if let Some(peer) = entry.peer {
            self.by_peer.entry(peer).or_insert(index);
        }
        if entry.token != 0 {
            self.by_token.insert(entry.token, index);
        }
        Handle { index, generation }
    }

    /// Stores the entry in a free or new slot. Memory runs out long before the index can overflow.
    fn fill_slot(&mut self, entry: Entry) -> Handle {
        let free = self.free.pop();
        let reused = free.and_then(|index| Some((index, self.slots.get_mut(position(index))?)));
        if let Some((index, slot)) = reused {
            slot.entry = Some(entry);
            let generation = slot.generation;
            return Handle { index, generation };
        }
        let index = u32::try_from(self.slots.len()).unwrap_or(u32::MAX);
        self.slots.push(Slot {
            generation: 0,
            entry: Some(entry),
        });
        let generation = 0;
        Handle { index, generation }
    }

    /// Records the peer's ID when the connection opens. If a misbehaving peer uses one ID for two connections, lookups find
    /// the earlier connection.
    pub(super) fn set_peer(&mut self, handle: Handle, peer: ConnectionId) {
        let slot = self.slots.get_mut(position(handle.index));
        let slot = slot.filter(|slot| slot.generation == handle.generation);
        let Some(entry) = slot.and_then(|slot| slot.entry.as_mut()) else {
            return;
        };
        entry.unauthenticated = None;
        if let Some(old) = entry.peer.replace(peer).filter(|old| *old != peer) {
            remove_mapping(&mut self.by_peer, &old, handle.index);
        }
        self.by_peer.entry(peer).or_insert(handle.index);
    }

    /// Removes a connection and returns its entry.
    pub(super) fn remove(&mut self, handle: Handle) -> Option<Entry> {
        let slot = self.slots.get_mut(position(handle.index))?;
        if slot.generation != handle.generation {
            return None;
        }
        let entry = slot.entry.take()?;
        // A slot whose generation would overflow is never reused.
        if let Some(next) = slot.generation.checked_add(1) {
            slot.generation = next;
            self.free.push(handle.index);
        }
        remove_mapping(&mut self.by_cid, &entry.cid, handle.index);
        if let Some(peer) = entry.peer {
            remove_mapping(&mut self.by_peer, &peer, handle.index);
        }
        if entry.token != 0 {
            remove_mapping(&mut self.by_token, &entry.token, handle.index);
        }
        Some(entry)
    }

    fn handle(&self, index: u32) -> Option<Handle> {
        let generation = self.slots.get(position(index))?.generation;
        Some(Handle { index, generation })
    }

    /// Returns the number of allocated slots and map entries.
    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        let maps = self.by_cid.capacity() + self.by_peer.capacity() + self.by_token.capacity();
        self.slots.len() + maps
    }
}

/// Returns the ID of a connection that the endpoint has not removed.
pub fn local_cid(endpoint: &Endpoint, handle: Handle) -> Option<ConnectionId> {
    endpoint.table.get(handle).map(|it| it.cid)
}

/// Removes `key` from the map if it refers to slot `index`.
fn remove_mapping<K: Eq + Hash>(map: &mut HashMap<K, u32, KeyedHasher>, key: &K, index: u32) {
    if map.get(key) == Some(&index) {
        map.remove(key);
        shrink(map);
    }
}

/// Converts a slot index to `usize`.
pub(super) fn position(index: u32) -> usize {
    usize::try_from(index).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests;
