//! A checksum of all rows of the state file, which each write updates.
//!
//! redb verifies its page checksums only when it opens a file. It also gives a page a new checksum
//! whenever a row in it changes, which would make damage to the other rows look valid.

use redb::{Key, StorageError, Table, TableHandle, Value};

/// The sum of the CRC-32C of each row. It does not depend on the order of the writes.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Digest(u64);

impl Digest {
    /// Counts a row that `table` holds.
    pub(super) fn add<K: Key, V: Value>(
        &mut self,
        table: &impl TableHandle,
        key: &K::SelfType<'_>,
        value: &V::SelfType<'_>,
    ) {
        self.0 = self
            .0
            .wrapping_add(checksum::<K, V>(table.name(), key, value));
    }

    /// Writes a row, or removes it if `value` is `None`. If the old row was damaged, the digest
    /// still differs from that of the table afterwards.
    pub(super) fn set<K: Key + 'static, V: Value + 'static>(
        &mut self,
        table: &mut Table<'_, K, V>,
        key: K::SelfType<'_>,
        value: Option<V::SelfType<'_>>,
    ) -> Result<(), StorageError> {
        let name = table.name().to_owned();
        let old = match value {
            Some(value) => {
                self.add::<K, V>(table, &key, &value);
                table.insert(&key, value)?
            }
            None => table.remove(&key)?,
        };
        let old = old.map_or(0, |old| checksum::<K, V>(&name, &key, &old.value()));
        self.0 = self.0.wrapping_sub(old);
        Ok(())
    }
}

fn checksum<K: Key, V: Value>(table: &str, key: &K::SelfType<'_>, value: &V::SelfType<'_>) -> u64 {
    let (key, value) = (K::as_bytes(key), V::as_bytes(value));
    let length = (key.as_ref().len() as u64).to_be_bytes();
    let parts = [table.as_bytes(), &length, key.as_ref(), value.as_ref()];
    parts.into_iter().fold(0, crc32c::crc32c_append).into()
}
