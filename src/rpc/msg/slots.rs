//! The client's side of at-most-once execution: keys from a slot table (RFC 8881 s2.10.6.1).
//!
//! The server offers each connection a session with 256 slots. A call occupies one slot until the
//! call ends, and each use of a slot increments the slot's sequence number. Reusing a slot thus
//! tells the server to discard the slot's previous response. The slots are independent, so a slow
//! call does not delay other calls.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::ext::IdemKey;

/// The random 120-bit ID under which a server records one connection's at-most-once calls. Together
/// with an 8-bit slot number, it forms [`IdemKey::client`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct SessionId(u128);

impl SessionId {
    /// Splits [`IdemKey::client`] into the session and the slot.
    pub(super) fn split(client: u128) -> (Self, u8) {
        (SessionId(client >> 8), client.to_le_bytes()[0])
    }

    pub(super) fn client(self, slot: u8) -> u128 {
        self.0 << 8 | u128::from(slot)
    }
}

/// The source of one connection's idempotency keys: 256 slots, each used by one call at a time.
/// Clones share the slots.
#[derive(Clone, Debug)]
pub(super) struct Slots {
    session: SessionId,
    table: Arc<Mutex<Table>>,
}

#[derive(Debug, Default)]
struct Table {
    /// The last sequence number of each slot that has been used.
    seqs: Vec<u64>,
    free: BTreeSet<u8>,
}

impl Slots {
    pub(super) fn new(session: SessionId) -> Self {
        Slots {
            session,
            table: Arc::default(),
        }
    }

    /// Takes the lowest free slot, so that the server stores as few responses as possible.
    pub(super) fn acquire(&self) -> Option<Slot> {
        let mut table = self.lock();
        if table.free.is_empty() {
            let unused = u8::try_from(table.seqs.len()).ok()?;
            table.seqs.push(0);
            table.free.insert(unused);
        }
        let number = table.free.pop_first()?;
        let seq = &mut table.seqs[usize::from(number)];
        *seq += 1;
        Some(Slot {
            slots: self.clone(),
            number,
            seq: *seq,
        })
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The reply cache slot that one call occupies, which provides its idempotency key. Dropping this
/// value frees the slot.
#[derive(Debug)]
pub(super) struct Slot {
    slots: Slots,
    number: u8,
    seq: u64,
}

impl Slot {
    pub(super) fn key(&self) -> IdemKey {
        IdemKey {
            client: self.slots.session.client(self.number),
            seq: self.seq,
            ack_below: self.seq,
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.lock().free.insert(self.number);
    }
}
