//! Encodes the shard of an endpoint in its connection IDs.

use std::num::NonZeroU8;

use crate::wire::ConnectionId;

/// The index of an endpoint among the shards that share one address.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shard {
    index: u8,
    count: NonZeroU8,
}

impl Shard {
    pub(super) const SINGLE: Shard = Shard {
        index: 0,
        count: NonZeroU8::MIN,
    };

    /// Returns all `count` shards. `count` must be 1 to 255.
    pub(super) fn all(count: usize) -> impl Iterator<Item = Shard> {
        let count = u8::try_from(count).ok().and_then(NonZeroU8::new);
        let count = count.unwrap_or(NonZeroU8::MIN);
        (0..count.get()).map(move |index| Shard { index, count })
    }

    /// Adjusts the first byte of `id` so that it equals `index` modulo `count`.
    ///
    /// Returns `id` unchanged if the result would be 0, which is not a valid ID.
    #[cfg_attr(
        not(test),
        expect(
            clippy::arithmetic_side_effects,
            reason = "the result is within 0..=255"
        )
    )]
    pub(super) fn encode_in(self, id: ConnectionId) -> ConnectionId {
        let [first, ..] = id.get().to_be_bytes();
        let below = first - first % self.count;
        let marked = match below.checked_add(self.index) {
            Some(marked) => marked,
            None => below - self.count.get() + self.index,
        };
        let others = id.get() & (u64::MAX >> 8);
        ConnectionId::new((u64::from(marked) << 56) | others).unwrap_or(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_is_encoded_in_first_id_byte() {
        for count in 1..=64 {
            for shard in Shard::all(count.into()) {
                for first in 0..=255_u64 {
                    let id = ConnectionId::new((first << 56) | 0x77).unwrap();
                    let marked = shard.encode_in(id).get();
                    let byte = (marked >> 56) as u8;
                    assert_eq!(byte % count, shard.index, "{first} of {shard:?}");
                    assert_eq!(marked & (u64::MAX >> 8), 0x77);
                }
            }
        }
    }
}
