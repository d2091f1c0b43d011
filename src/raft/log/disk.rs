//! The two redb tables of the log file, and the functions that read and write them.
//!
//! Every value is *sealed*: encoded with a checksum, as the `seal` module describes.
//!
//! | Table | Key | Value |
//! |---|---|---|
//! | `log` | The index, a `u64` | An entry |
//! | `meta` | A name, such as `vote` or `committed` | A metadata record |

use std::ops::Range;

use bytes::Bytes;
use redb::{Database, Durability, ReadableDatabase, ReadableTable, TableDefinition};

use super::sweep::Sweep;

/// The size of redb's cache, which serves reads of entries too old for the log's own cache of
/// recent entries (`Tail`).
pub(super) const CACHE_BYTES: usize = 32 << 20;

pub(super) const LOG: TableDefinition<'static, u64, &'static [u8]> = TableDefinition::new("log");
pub(super) const META: TableDefinition<'static, &'static str, &'static [u8]> =
    TableDefinition::new("meta");

pub(super) const VOTE: &str = "vote";
pub(super) const COMMITTED: &str = "committed";
pub(super) const PURGED: &str = "purged";
pub(super) const NODE: &str = "node";
pub(super) const CLUSTER: &str = "cluster";
pub(super) const FORMAT: &str = "format";
pub(super) const SERIAL: &str = "serial";
pub(super) const LEDGER: &str = "ledger";
pub(super) const CHECKSUM: &str = "checksum";
pub(super) const REFUSAL: &str = "refusal";
pub(super) const SCHEMA: &str = "schema";

/// How a transaction reaches the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Commit {
    /// Not synced until the next durable commit.
    Lazy,
    /// With one `fsync`. If such a commit is corrupted later, it looks like a torn write. The
    /// receipt file (see the `receipt` module) is needed to tell the two apart.
    OnePhase,
    /// With two calls of `fsync`.
    TwoPhase,
}

/// A change to the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Write {
    /// Adds entries.
    Append(Vec<(u64, Bytes)>),
    /// Sets a metadata record. Unless `durable` is set, it is synced with the next durable write.
    Meta {
        name: &'static str,
        sealed: Bytes,
        durable: bool,
    },
    /// Removes the entries from `since` on.
    Truncate { since: u64 },
    /// Purges the entries below `until`, and also removes all later ones if `truncates` is set.
    /// `id` is the ID of the last purged entry, encoded with a checksum.
    Purge {
        until: u64,
        id: Bytes,
        truncates: bool,
    },
    /// Deletes from the file some of the entries that an earlier `Purge` only marked as purged.
    Sweep,
    /// Changes nothing. Its completion shows that all earlier writes are durable.
    Barrier,
}

impl Write {
    /// Returns whether this write must be synced before it is acknowledged.
    pub(super) fn is_durable(&self) -> bool {
        match self {
            Write::Append(_) | Write::Truncate { .. } | Write::Barrier => true,
            Write::Meta { durable, .. } => *durable,
            Write::Purge { .. } | Write::Sweep => false,
        }
    }

    /// Returns the entries and bytes that this write counts against the batch limits.
    pub(super) fn size(&self) -> (usize, usize) {
        match self {
            Write::Append(entries) => (
                entries.len(),
                entries.iter().map(|(_, sealed)| sealed.len()).sum(),
            ),
            _ => (1, 0),
        }
    }
}

/// Applies the writes in order, in one transaction.
pub(super) fn commit<'w>(
    db: &Database,
    writes: impl Iterator<Item = &'w Write>,
    mode: Commit,
    sweep: &mut Sweep,
) -> Result<(), redb::Error> {
    let mut transaction = db.begin_write()?;
    match mode {
        Commit::Lazy => transaction.set_durability(Durability::None)?,
        Commit::OnePhase => {}
        Commit::TwoPhase => transaction.set_two_phase_commit(true),
    }
    {
        let mut log = transaction.open_table(LOG)?;
        let mut meta = transaction.open_table(META)?;
        for write in writes {
            match write {
                Write::Append(entries) => {
                    sweep.step(&mut log, entries.iter().map(|(_, sealed)| sealed.len()))?;
                    for (index, sealed) in entries {
                        log.insert(index, &sealed[..])?;
                    }
                }
                Write::Meta { name, sealed, .. } => {
                    meta.insert(name, &sealed[..])?;
                }
                Write::Truncate { since } => log.retain_in(since.., |_, _| false)?,
                Write::Purge {
                    until,
                    id,
                    truncates,
                } => {
                    if *truncates {
                        log.retain_in(until.., |_, _| false)?;
                    }
                    *sweep = Sweep::below(*until);
                    sweep.step(&mut log, [])?;
                    meta.insert(PURGED, &id[..])?;
                }
                Write::Sweep => sweep.step(&mut log, [])?,
                Write::Barrier => {}
            }
        }
    }
    transaction.commit()?;
    Ok(())
}

/// Reads the entries in this range, still encoded with their checksums. Returns up to `bytes_max`
/// bytes, but at least one entry.
pub(super) fn entries(
    db: &Database,
    indices: Range<u64>,
    bytes_max: usize,
) -> Result<Vec<(u64, Bytes)>, redb::Error> {
    let log = db.begin_read()?.open_table(LOG)?;
    let (mut found, mut bytes) = (Vec::new(), 0);
    for entry in log.range(indices)? {
        let (index, sealed) = entry?;
        let sealed = Bytes::copy_from_slice(sealed.value());
        bytes += sealed.len();
        if bytes > bytes_max && !found.is_empty() {
            break;
        }
        found.push((index.value(), sealed));
    }
    Ok(found)
}

/// Reads a metadata record, still encoded with its checksum.
pub(super) fn meta(db: &Database, name: &str) -> Result<Option<Bytes>, redb::Error> {
    let meta = db.begin_read()?.open_table(META)?;
    Ok(meta
        .get(name)?
        .map(|sealed| Bytes::copy_from_slice(sealed.value())))
}
