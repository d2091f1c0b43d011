//! Opens a log, verifies all of its contents, and locates any corruption.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::{fs, io};

use openraft::entry::RaftEntry;
use openraft::type_config::alias::LogIdOf;
use openraft::vote::RaftLeaderId;
use redb::{Builder, Database, DatabaseError, ReadableDatabase, StorageError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::disk::{self, CLUSTER, COMMITTED, Commit, FORMAT, LEDGER, NODE, PURGED, VOTE, Write};
use super::error::{CorruptionLocation, OpenError};
use super::handle::{LEDGER_VERSION, REFUSAL_VERSION};
use super::receipt::Receipt;
use super::seal::{CHECKSUM_BYTES, UnsealError, seal, unseal};
use super::sizes::Sizes;
use super::sweep::Sweep;
use super::tail::Tail;
use crate::PeerIdentity;
use crate::admission::history::LogPosition;
use crate::admission::ledger::Ledger;
use crate::admission::refusal::Refusal;
use crate::files::durable::{begin_database, is_damage};
use crate::types::StandardTypes;
use crate::types::leader_mode::{self, SeveralId, SingleId};

const FORMAT_VERSION: u16 = 1;
/// The bytes of entries that are read at a time during verification.
const CHECK_BYTES: usize = 4 << 20;

/// The contents of a log, loaded when it is opened.
#[derive(Debug)]
pub(super) struct Contents<C: StandardTypes> {
    pub(super) vote: Option<C::Vote>,
    pub(super) committed: Option<LogIdOf<C>>,
    pub(super) purged: Option<LogIdOf<C>>,
    pub(super) last: Option<LogIdOf<C>>,
    pub(super) tail: Tail,
    pub(super) sizes: Sizes,
    /// The stored records of the cluster's data directories, as of when the file was opened.
    pub(super) ledger: Option<Ledger>,
    /// Why this directory was last refused, as of when the file was opened.
    pub(super) refusal: Option<Refusal>,
    /// The encoded types of the application, if it has recorded them.
    pub(super) schema: Option<bytes::Bytes>,
    /// The encoded checksum of the application's state, as of when the file was opened.
    pub(super) checksum: Option<bytes::Bytes>,
    /// Where the log ended when the file was opened.
    pub(super) opened_at: LogPosition,
}

impl<C: StandardTypes> Contents<C> {
    pub(super) fn bytes_from(&self, index: u64) -> u64 {
        let exists = self.last.as_ref().is_some_and(|last| index <= last.index);
        if exists {
            self.sizes.bytes_from(index)
        } else {
            0
        }
    }

    pub(super) fn end(&self) -> LogPosition {
        LogPosition {
            term: self.vote.as_ref().map_or(0, |vote| vote.leader_id().term()),
            entries: self.last.as_ref().map_or(0, |id| id.index + 1),
        }
    }
}

/// Opens or creates the database file.
pub(super) fn open_path(path: &Path) -> Result<Database, OpenError> {
    begin_database(path).map_err(OpenError::Io)?;
    // redb would start a new database in an empty file.
    if fs::metadata(path)?.len() == 0 && Receipt::beside(path)?.read().is_some() {
        return Err(corrupt(
            CorruptionLocation::File,
            "it is truncated to 0 bytes",
        ));
    }
    checked(|| builder(true).create(path)).map_err(|what| {
        let found = catch_unwind(AssertUnwindSafe(|| {
            let database = builder(false).open(path).ok()?;
            first_corrupt_value(&database)
        }));
        what.with_location(found.ok().flatten())
    })
}

/// Opens or creates a database on a backend. Opening consumes the backend, so locating corruption
/// needs `second`, a second backend over the same data.
pub(super) fn open_backend(
    first: impl redb::StorageBackend,
    second: Option<impl redb::StorageBackend>,
) -> Result<Database, OpenError> {
    checked(|| builder(true).create_with_backend(first)).map_err(|what| {
        let found = catch_unwind(AssertUnwindSafe(|| {
            let database = builder(false).create_with_backend(second?).ok()?;
            first_corrupt_value(&database)
        }));
        what.with_location(found.ok().flatten())
    })
}

/// Returns the redb settings for a log. If `check` is set, redb verifies every page on opening.
/// That finds corruption of the B-tree, which the checksums of the entries do not cover.
fn builder(check: bool) -> Builder {
    let mut builder = Builder::new();
    builder
        .set_cache_size(disk::CACHE_BYTES)
        .set_check_integrity_on_open(check);
    builder
}

/// Calls `open` and maps its errors. A panic counts as corruption, because redb may panic on a
/// corrupt B-tree.
fn checked(open: impl FnOnce() -> Result<Database, DatabaseError>) -> Result<Database, OpenError> {
    match catch_unwind(AssertUnwindSafe(open)) {
        Ok(Ok(database)) => Ok(database),
        Ok(Err(DatabaseError::DatabaseAlreadyOpen | DatabaseError::LockProtocolMismatch)) => {
            Err(OpenError::InUse)
        }
        Ok(Err(DatabaseError::UpgradeRequired(version))) => {
            let text = format!("the log is intact, but has the older redb file format {version}");
            Err(io::Error::new(io::ErrorKind::Unsupported, text).into())
        }
        Ok(Err(DatabaseError::Storage(StorageError::Io(error)))) if !is_damage(&error) => {
            Err(OpenError::Io(error))
        }
        Ok(Err(DatabaseError::Storage(StorageError::Backend(error)))) => {
            Err(OpenError::Io(std::io::Error::other(error)))
        }
        Ok(Err(error)) => Err(corrupt(CorruptionLocation::File, error)),
        Err(_) => Err(corrupt(CorruptionLocation::File, "invalid B-tree")),
    }
}

fn corrupt(at: CorruptionLocation, what: impl ToString) -> OpenError {
    OpenError::Corrupt {
        at,
        what: what.to_string(),
    }
}

impl OpenError {
    fn with_location(self, found: Option<(CorruptionLocation, UnsealError)>) -> Self {
        match (self, found) {
            (
                OpenError::Corrupt {
                    at: CorruptionLocation::File,
                    ..
                },
                Some((at, error)),
            ) => corrupt(at, error),
            (error, _) => error,
        }
    }
}

/// Returns the first value with a wrong checksum, in a file that failed redb's integrity check.
fn first_corrupt_value(db: &Database) -> Option<(CorruptionLocation, UnsealError)> {
    for name in [FORMAT, CLUSTER, NODE, VOTE, COMMITTED, PURGED] {
        let sealed = disk::meta(db, name).ok()?;
        // Only the checksum matters here, so any type will do.
        if let Some(Err(UnsealError::Checksum)) = sealed.map(|sealed| unseal::<()>(&sealed)) {
            return Some((CorruptionLocation::Meta(name), UnsealError::Checksum));
        }
    }
    let mut from = 0;
    loop {
        let found = disk::entries(db, from..u64::MAX, CHECK_BYTES).ok()?;
        for (index, sealed) in &found {
            if let Err(UnsealError::Checksum) = unseal::<()>(sealed) {
                return Some((CorruptionLocation::Entry(*index), UnsealError::Checksum));
            }
        }
        from = found.last()?.0 + 1;
    }
}

/// Reads and verifies the whole log. A new file is first initialized with `identity`.
pub(super) fn read<C: StandardTypes>(
    db: &Database,
    identity: &PeerIdentity,
) -> Result<Contents<C>, OpenError> {
    let begun = db.begin_read().map_err(failed)?;
    let is_new = begun.list_tables().map_err(failed)?.next().is_none();
    drop(begun);
    if is_new {
        write_identity(db, identity)?;
    }
    check_identity(db, identity)?;
    check_leader_mode::<C::LeaderId>(db)?;
    let purged = record::<LogIdOf<C>>(db, PURGED)?;
    let Scan { last, tail, sizes } = Scan::<C>::new(purged.clone()).run(db)?;
    let mut contents = Contents {
        vote: vote::<C>(db)?,
        committed: record::<Option<LogIdOf<C>>>(db, COMMITTED)?.flatten(),
        purged,
        last,
        tail,
        sizes,
        ledger: versioned(db, LEDGER, LEDGER_VERSION)?,
        refusal: versioned(db, disk::REFUSAL, REFUSAL_VERSION)?,
        schema: record(db, disk::SCHEMA)?,
        checksum: record(db, disk::CHECKSUM)?,
        opened_at: LogPosition::default(),
    };
    contents.opened_at = contents.end();
    Ok(contents)
}

/// Reads the vote. One for no node, which only term 0 can have, is no vote.
fn vote<C: StandardTypes>(db: &Database) -> Result<Option<C::Vote>, OpenError> {
    match record::<(u64, Option<()>, bool)>(db, VOTE) {
        Ok(Some((0, None, false))) => Ok(None),
        _ => record(db, VOTE),
    }
}

/// Reads a record that starts with its format version, which must be `want`.
fn versioned<T: DeserializeOwned>(
    db: &Database,
    name: &'static str,
    want: u16,
) -> Result<Option<T>, OpenError> {
    let Some(sealed) = disk::meta(db, name).map_err(failed)? else {
        return Ok(None);
    };
    match (
        unseal::<(u16, T)>(&sealed),
        postcard::from_bytes(sealed.get(CHECKSUM_BYTES..).unwrap_or_default()),
    ) {
        (Ok((got, record)), _) if got == want => Ok(Some(record)),
        (Ok(_) | Err(UnsealError::Decode(_)), Ok(got)) if got != want => {
            Err(OpenError::Format { got, want })
        }
        _ => Err(corrupt(
            CorruptionLocation::Meta(name),
            "it cannot be decoded",
        )),
    }
}

/// Writes the format version, cluster ID and node ID to a new file.
fn write_identity(db: &Database, identity: &PeerIdentity) -> Result<(), OpenError> {
    fn write(name: &'static str, value: &impl Serialize) -> Result<Write, OpenError> {
        let sealed = seal(value).map_err(|error| OpenError::Io(std::io::Error::other(error)))?;
        let durable = true;
        Ok(Write::Meta {
            name,
            sealed,
            durable,
        })
    }
    let writes = [
        write(FORMAT, &FORMAT_VERSION)?,
        write(CLUSTER, &identity.cluster)?,
        write(NODE, &&identity.node[..])?,
    ];
    disk::commit(db, writes.iter(), Commit::TwoPhase, &mut Sweep::default()).map_err(failed)
}

fn check_identity(db: &Database, identity: &PeerIdentity) -> Result<(), OpenError> {
    let required = |name| move || corrupt(CorruptionLocation::Meta(name), "it is missing");
    let got: u16 = record(db, FORMAT)?.ok_or_else(required(FORMAT))?;
    if got != FORMAT_VERSION {
        let want = FORMAT_VERSION;
        return Err(OpenError::Format { got, want });
    }
    let (got, want) = (
        record(db, CLUSTER)?.ok_or_else(required(CLUSTER))?,
        identity.cluster,
    );
    if got != want {
        return Err(OpenError::WrongCluster { got, want });
    }
    let got: Vec<u8> = record(db, NODE)?.ok_or_else(required(NODE))?;
    if got != identity.node {
        let (got, want) = (got.into(), identity.node.clone());
        return Err(OpenError::WrongNode { got, want });
    }
    Ok(())
}

/// Refuses a log whose log IDs and vote this build would misread.
fn check_leader_mode<L: RaftLeaderId>(db: &Database) -> Result<(), OpenError> {
    let (single, several) = if let Some(id) = disk::meta(db, PURGED).map_err(failed)? {
        (
            unseal::<SingleId>(&id).is_ok(),
            unseal::<SeveralId<L::NodeId>>(&id).is_ok(),
        )
    } else if let Some(vote) = disk::meta(db, VOTE).map_err(failed)? {
        // Only the vote of term 0 is for no node.
        let single = unseal::<(u64, Option<L::NodeId>, bool)>(&vote);
        (
            single.is_ok_and(|(term, node, _)| node.is_some() || term == 0),
            unseal::<(u64, L::NodeId, bool)>(&vote).is_ok(),
        )
    } else if let Some((_, entry)) = disk::entries(db, 0..1, 0).map_err(failed)?.pop()
        && unseal::<()>(&entry) != Err(UnsealError::Checksum)
    {
        // A node that creates a cluster stores this entry before its first vote.
        const MEMBERSHIP: u8 = 2;
        let entry = &entry[CHECKSUM_BYTES..];
        let several = postcard::from_bytes::<(SeveralId<L::NodeId>, u8)>(entry);
        (
            entry.starts_with(&[0, 0, MEMBERSHIP]),
            matches!(several, Ok(((0, _, 0), MEMBERSHIP))),
        )
    } else {
        return Ok(());
    };
    Ok(leader_mode::check::<L>(single, several)?)
}

pub(super) fn record<T: DeserializeOwned>(
    db: &Database,
    name: &'static str,
) -> Result<Option<T>, OpenError> {
    let Some(sealed) = disk::meta(db, name).map_err(failed)? else {
        return Ok(None);
    };
    let value = unseal(&sealed).map_err(|error| corrupt(CorruptionLocation::Meta(name), error))?;
    Ok(Some(value))
}

fn failed(error: impl Into<redb::Error>) -> OpenError {
    match error.into() {
        redb::Error::Io(error) if !is_damage(&error) => OpenError::Io(error),
        error => corrupt(CorruptionLocation::File, error),
    }
}

/// A scan that checks that every entry is intact, is stored under its own index, and follows the
/// previous entry.
struct Scan<C: StandardTypes> {
    last: Option<LogIdOf<C>>,
    tail: Tail,
    sizes: Sizes,
}

impl<C: StandardTypes> Scan<C> {
    fn new(purged: Option<LogIdOf<C>>) -> Self {
        let mut tail = Tail::default();
        tail.purge(purged.as_ref().map_or(0, |id| id.index + 1));
        Scan {
            last: purged,
            tail,
            sizes: Sizes::default(),
        }
    }

    fn run(mut self, db: &Database) -> Result<Self, OpenError> {
        // Skip purged entries, which may still be in the file.
        let mut from = self.last.as_ref().map_or(0, |id| id.index + 1);
        loop {
            let found = disk::entries(db, from..u64::MAX, CHECK_BYTES).map_err(failed)?;
            let Some((newest, _)) = found.last() else {
                return Ok(self);
            };
            from = newest + 1;
            for (index, sealed) in found {
                self.check_entry(index, sealed)?;
            }
        }
    }

    fn check_entry(&mut self, index: u64, sealed: bytes::Bytes) -> Result<(), OpenError> {
        let expected = self.last.as_ref().map_or(0, |id| id.index + 1);
        if index != expected {
            let what = format!("the next entry in the file is {index}");
            return Err(corrupt(CorruptionLocation::Entry(expected), what));
        }
        let entry: C::Entry =
            unseal(&sealed).map_err(|error| corrupt(CorruptionLocation::Entry(index), error))?;
        let id = entry.log_id();
        if id.index != index {
            let what = format!("it contains entry {}", id.index);
            return Err(corrupt(CorruptionLocation::Entry(index), what));
        }
        self.last = Some(id);
        self.sizes.push(index, sealed.len());
        self.tail.push(index, 0, sealed);
        Ok(())
    }
}
