//! Persists the in-memory state in the tables of one redb file.
//!
//! | table | key | value |
//! |---|---|---|
//! | `records` | key | record, encoded with postcard |
//! | `leases` | lease ID | TTL in milliseconds |
//! | `sessions` | session ID | `ack_below` |
//! | `results` | session ID, sequence number | response, encoded with postcard |
//! | `meta` | a name | `format`, `owner`, `directory`, `limits`, `applied`, `engine`, `summary`, `digest` |
//!
//! Most commits are not synced. After a crash, the file is as of the last durable commit, and the
//! missing entries are replayed from the log. The log is purged only after a snapshot is built,
//! which includes a durable commit.

mod digest;

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io::{self, Write};
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use aqueduct_raft::PeerIdentity;
use aqueduct_raft::internal::{DiskFailure, OpenDatabase, begin_database, is_damage};
use bytes::Bytes;
use redb::{
    Database, Durability, ReadTransaction, ReadableDatabase, ReadableTable, StorageBackend,
    TableDefinition, WriteTransaction,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::digest::Digest;
use super::answer::{Answer, Change, Versioned};
use super::events::Summary;
use super::limits::Limits;
use super::snapshot::{SnapshotError, SnapshotWriter};
use super::state::{Position, StateMachine};

const RECORDS: TableDefinition<'static, &'static [u8], &'static [u8]> =
    TableDefinition::new("records");
const LEASES: TableDefinition<'static, u64, u64> = TableDefinition::new("leases");
const SESSIONS: TableDefinition<'static, u128, u64> = TableDefinition::new("sessions");
const RESULTS: TableDefinition<'static, (u128, u64), &'static [u8]> =
    TableDefinition::new("results");
const META: TableDefinition<'static, &'static str, &'static [u8]> = TableDefinition::new("meta");

/// The file's format version. A file without the `format` record has the same tables.
const VERSION: u16 = 1;
/// The unused bytes in the database file that are tolerated without a compaction.
const SLACK_BYTES: u64 = 16 << 20;

const FORMAT: &str = "format";
const DIRECTORY: &str = "directory";
const SUMMARY: &str = "summary";
/// The record `(DIGEST_VERSION, index, Digest)`. Earlier releases leave it unchanged when they
/// write, so it counts only if its index is that of the state.
const DIGEST: &str = "digest";
const DIGEST_VERSION: u8 = 1;
const OWNER: &str = "owner";
const LIMITS: &str = "limits";
const APPLIED: &str = "applied";
const ENGINE: &str = "engine";

/// The size of redb's cache. It can be small, because the whole state is in memory anyway.
const CACHE_BYTES: usize = 16 << 20;

/// An error from opening a store.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The state file is corrupt. Delete it, and the node rebuilds it from its snapshot and log.
    #[error("`state.redb` is corrupt ({what}); stop the node and delete that file to rebuild it")]
    #[doc(alias = "Corrupt")]
    Damaged {
        /// What is wrong with it.
        what: String,
    },
    /// The file is already open.
    #[error("`state.redb` is already open; is another node using this directory?")]
    InUse,
    /// The file belongs to another node or another cluster.
    #[error("the state belongs to another node or another cluster")]
    Foreign,
    /// The state was created with different limits.
    #[error("the state was made with other limits: {found:?}")]
    Limits {
        /// The stored limits.
        found: Box<Limits>,
    },
    /// An I/O error, or data that only another build can open, which has the kind `Unsupported`.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A database error.
    #[error("cannot access `state.redb`")]
    Database(#[source] Box<redb::Error>),
    /// A snapshot newer than the state could not be loaded.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The file was written by a newer release. It is unchanged.
    #[error(
        "`state.redb` has format {found}, but this release supports up to {VERSION}; upgrade the program"
    )]
    Version {
        /// The file's format version.
        found: u16,
    },
}

/// Converts redb's per-operation error types to [`StoreError::Database`] or
/// [`StoreError::Damaged`].
macro_rules! from_redb {
    ($($error:ident),*) => {$(
        impl From<redb::$error> for StoreError {
            fn from(error: redb::$error) -> Self {
                match error.into() {
                    redb::Error::Corrupted(what) => damaged(&what),
                    redb::Error::Io(error) if is_damage(&error) => damaged(&error.to_string()),
                    error => StoreError::Database(Box::new(error)),
                }
            }
        }
    )*};
}

from_redb!(
    CommitError,
    CompactionError,
    DatabaseError,
    SetDurabilityError,
    StorageError,
    TableError,
    TransactionError
);

/// Opens the database and verifies the checksum of every page, because its content becomes the
/// state and reaches other nodes in snapshots. A corrupt B-tree may also make redb panic, which is
/// reported as corruption.
fn open_verified(
    create: impl FnOnce(&redb::Builder) -> Result<Database, redb::DatabaseError>,
) -> Result<Database, StoreError> {
    let mut builder = redb::Builder::new();
    builder
        .set_cache_size(CACHE_BYTES)
        .set_check_integrity_on_open(true);
    let open = || create(&builder);
    match catch_unwind(AssertUnwindSafe(open)) {
        Ok(Err(
            redb::DatabaseError::DatabaseAlreadyOpen | redb::DatabaseError::LockProtocolMismatch,
        )) => Err(StoreError::InUse),
        Ok(opened) => Ok(opened?),
        Err(_) => Err(damaged("invalid B-tree")),
    }
}

/// Runs work on the open state file, and records a failure of that file, which stops the node.
/// Errors of other files, such as a full disk under a backup, are only returned.
pub(super) fn guarded<T>(
    failure: &DiskFailure,
    work: impl FnOnce() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    let result = catch_unwind(AssertUnwindSafe(work));
    let result = result.unwrap_or_else(|_| Err(damaged("invalid B-tree")));
    result.inspect_err(|error| match error {
        StoreError::Damaged { .. } => failure.set(error),
        StoreError::Database(cause) => failure.set(format!("{error}: {cause}")),
        _ => {}
    })
}

/// The state database.
#[derive(Debug)]
pub(super) struct Disk {
    /// It is `None` once the file is closed.
    db: Option<OpenDatabase>,
    /// A second handle to the file, to sync it without blocking commits.
    file: Option<File>,
    pub(super) failure: DiskFailure,
    /// What the last commit wrote. It is never read back from the file while that is open.
    head: RefCell<Head>,
}

/// What the file holds besides the rows.
#[derive(Clone, Debug, Default)]
struct Head {
    applied: Position,
    engine: Bytes,
    digest: Digest,
}

impl Disk {
    /// Opens the file, or creates it.
    pub(super) fn open(path: &Path) -> Result<Self, StoreError> {
        begin_database(path)?;
        let db = open_verified(|builder| builder.create(path))?;
        Ok(Disk::new(db, Some(File::options().write(true).open(path)?)))
    }

    /// Opens or creates the database on a custom storage backend.
    pub(super) fn open_backend(backend: impl StorageBackend) -> Result<Self, StoreError> {
        let db = open_verified(|builder| builder.create_with_backend(backend))?;
        Ok(Disk::new(db, None))
    }

    fn new(db: Database, file: Option<File>) -> Self {
        let failure = DiskFailure::default();
        Disk {
            db: Some(OpenDatabase::new(
                db,
                "`state.redb`".into(),
                failure.clone(),
            )),
            file,
            failure,
            head: RefCell::default(),
        }
    }

    /// Loads the state. A new database is initialized with its owner and an empty state.
    pub(super) fn state(
        &self,
        owner: &PeerIdentity,
        limits: &Limits,
    ) -> Result<StateMachine, StoreError> {
        let version = self.meta(FORMAT)?.map(|it| decode(&it)).transpose()?;
        if let Some(found) = version.filter(|found| *found > VERSION) {
            return Err(StoreError::Version { found });
        }
        let owner = encode(&(owner.cluster, &owner.node))?;
        match self.meta(OWNER)? {
            None => self.create(&owner, limits)?,
            Some(found) if found != owner => return Err(StoreError::Foreign),
            Some(_) => {}
        }
        let found: Limits = decode(&self.meta(LIMITS)?.unwrap_or_default())?;
        if found != *limits {
            let found = Box::new(found);
            return Err(StoreError::Limits { found });
        }
        let state = self.load(limits)?;
        if version.is_none() {
            self.set_meta(FORMAT, &VERSION)?;
        }
        Ok(state)
    }

    /// Records the data directory's ID. Returns false if a different ID is already recorded and
    /// `may_replace` is false.
    pub(super) fn bind(&self, directory: u128, may_replace: bool) -> Result<bool, StoreError> {
        match self.directory()? {
            Some(found) if found == directory || !may_replace => Ok(found == directory),
            _ => self.set_meta(DIRECTORY, &directory).map(|()| true),
        }
    }

    /// Returns the ID that [`Disk::bind`] has recorded.
    pub(super) fn directory(&self) -> Result<Option<u128>, StoreError> {
        self.meta(DIRECTORY)?.map(|it| decode(&it)).transpose()
    }

    /// Returns the stored summary of when keys last changed, if that summary ends at revision
    /// `rev`.
    pub(super) fn summary(&self, rev: u64) -> Result<Option<Summary>, StoreError> {
        let stored = self.meta(SUMMARY)?.map(|it| decode::<(u64, Summary)>(&it));
        Ok(stored.transpose()?.filter(|it| it.0 == rev).map(|it| it.1))
    }

    fn set_meta(&self, name: &str, value: &impl Serialize) -> Result<(), StoreError> {
        let transaction = self.db()?.begin_write()?;
        transaction
            .open_table(META)?
            .insert(name, encode(value)?.as_slice())?;
        Ok(transaction.commit()?)
    }

    fn create(&self, owner: &[u8], limits: &Limits) -> Result<(), StoreError> {
        let transaction = self.db()?.begin_write()?;
        {
            let mut meta = transaction.open_table(META)?;
            meta.insert(OWNER, owner)?;
            meta.insert(LIMITS, encode(limits)?.as_slice())?;
        }
        open_all(&transaction)?;
        self.commit(transaction, Head::default())
    }

    fn commit(&self, transaction: WriteTransaction, head: Head) -> Result<(), StoreError> {
        // The caller has discarded the changes of a failed write, so a later commit would leave a
        // gap in the stored state.
        if let Some(why) = self.failure.get() {
            return Err(io::Error::other(why).into());
        }
        {
            let Position { index, term } = head.applied;
            let mut meta = transaction.open_table(META)?;
            meta.insert(APPLIED, encode(&(index, term))?.as_slice())?;
            meta.insert(ENGINE, &head.engine[..])?;
            meta.insert(
                DIGEST,
                encode(&(DIGEST_VERSION, index, head.digest))?.as_slice(),
            )?;
        }
        transaction.commit()?;
        self.head.replace(head);
        Ok(())
    }

    fn meta(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        let meta = match self.db()?.begin_read()?.open_table(META) {
            Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
            table => table?,
        };
        Ok(meta.get(name)?.map(|found| found.value().to_vec()))
    }

    fn load(&self, limits: &Limits) -> Result<StateMachine, StoreError> {
        let copy = self.copy()?;
        let mut state = StateMachine::new(*limits);
        let required = |name| self.meta(name)?.ok_or_else(|| damaged(name));
        let (index, term) = decode(&required(APPLIED)?)?;
        state.set_applied(Position { index, term });
        state.set_engine(required(ENGINE)?.into());
        let (store, sessions) = state.parts_mut();
        let mut is_intact = true;
        copy.each_lease(|id, ttl_ms| {
            is_intact &= store.insert_lease(id, ttl_ms);
            Ok(())
        })?;
        copy.each_record(|key, record| {
            is_intact &= store.insert_record(key, record);
            Ok(())
        })?;
        copy.each_session(|client, ack_below| {
            is_intact &= sessions.insert(client, ack_below);
            copy.each_result(client, |seq, answer| {
                is_intact &= sessions.insert_result(client, seq, answer);
                Ok(())
            })
        })?;
        if let Some([DIGEST_VERSION, stored @ ..]) = self.meta(DIGEST)?.as_deref() {
            let (at, digest): (u64, Digest) = decode(stored)?;
            if at == index {
                copy.verify(digest)?;
            }
        }
        self.head.replace(Head::of(&state, copy.read.get()));
        is_intact.then_some(state).ok_or_else(|| damaged("tables"))
    }

    /// Commits changes. The commit is synced to disk only if the caller passes a `summary` of when
    /// keys last changed.
    pub(super) fn save(
        &self,
        changes: &[Change],
        applied: Position,
        engine: &Bytes,
        summary: Option<&Summary>,
    ) -> Result<(), StoreError> {
        let mut transaction = self.db()?.begin_write()?;
        match summary {
            Some(summary) => {
                let summary = encode(&(applied.index, summary))?;
                transaction
                    .open_table(META)?
                    .insert(SUMMARY, summary.as_slice())?;
            }
            None => transaction.set_durability(Durability::None)?,
        }
        let (mut digest, engine) = (self.head.borrow().digest, engine.clone());
        save_changes(&transaction, changes, &mut digest)?;
        self.commit(
            transaction,
            Head {
                applied,
                engine,
                digest,
            },
        )
    }

    pub(super) fn is_open(&self) -> bool {
        self.db.is_some()
    }

    /// Closes the file. Every later operation fails.
    pub(super) fn close(&mut self) {
        (self.db, self.file) = (None, None);
    }

    fn db(&self) -> io::Result<&OpenDatabase> {
        self.db.as_ref().ok_or_else(closed)
    }

    /// Returns another handle to the file, unless this is a custom backend.
    pub(super) fn file(&self) -> io::Result<Option<File>> {
        self.file.as_ref().map(File::try_clone).transpose()
    }

    /// Shrinks the file if it is much larger than its content. `live` is the size of a snapshot of
    /// that content, in bytes.
    pub(super) fn compact_if_sparse(&mut self, live: u64) -> Result<(), StoreError> {
        let metadata = self.file.as_ref().map(File::metadata).transpose()?;
        // Allow a factor of six, because redb rounds each value's size up to a power of two, and
        // grows the file by doubling.
        if metadata.is_some_and(|file| file.len() > 6 * live + SLACK_BYTES) {
            let db = self.db.as_mut().ok_or_else(closed)?;
            match db.compact(redb::CompactionMode::Balanced) {
                // Compaction fails while a backup reads the database. The next snapshot tries
                // again.
                Ok(_) | Err(redb::CompactionError::TransactionInProgress) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Durably replaces the stored state.
    pub(super) fn replace(&self, state: &StateMachine) -> Result<(), StoreError> {
        let transaction = self.db()?.begin_write()?;
        transaction.delete_table(RECORDS)?;
        transaction.delete_table(LEASES)?;
        transaction.delete_table(SESSIONS)?;
        transaction.delete_table(RESULTS)?;
        open_all(&transaction)?;
        let (store, sessions) = state.parts();
        let mut digest = Digest::default();
        {
            let mut leases = transaction.open_table(LEASES)?;
            for (id, ttl_ms) in store.leases() {
                digest.set(&mut leases, id, Some(ttl_ms))?;
            }
            let mut records = transaction.open_table(RECORDS)?;
            for (key, record) in store.records_from(Bound::Unbounded) {
                digest.set(&mut records, key, Some(&encode(record)?))?;
            }
            let mut acknowledged = transaction.open_table(SESSIONS)?;
            let mut results = transaction.open_table(RESULTS)?;
            for (client, session) in sessions.iter() {
                digest.set(&mut acknowledged, client, Some(session.ack_below()))?;
                for (seq, answer) in session.results() {
                    digest.set(&mut results, (client, seq), Some(&encode(answer)?))?;
                }
            }
        }
        self.commit(transaction, Head::of(state, digest))
    }

    /// Returns a view of the current state, which later commits do not affect.
    pub(super) fn copy(&self) -> Result<ReadView, StoreError> {
        Ok(ReadView {
            transaction: self.db()?.begin_read()?,
            head: self.head.borrow().clone(),
            read: Cell::default(),
        })
    }
}

impl Head {
    fn of(state: &StateMachine, digest: Digest) -> Self {
        Head {
            applied: state.applied(),
            engine: state.engine().clone(),
            digest,
        }
    }
}

/// A consistent, read-only view of the stored state.
pub(super) struct ReadView {
    transaction: ReadTransaction,
    head: Head,
    /// The digest of the rows that have been read.
    read: Cell<Digest>,
}

type Each = Result<(), StoreError>;

impl ReadView {
    pub(super) fn applied(&self) -> Position {
        self.head.applied
    }

    pub(super) fn engine(&self) -> &Bytes {
        &self.head.engine
    }

    /// Writes the state as a snapshot, and returns its size in bytes. The snapshot gets its
    /// checksum only if the rows are those that were written.
    pub(super) fn write(self, limits: &Limits, out: &mut impl Write) -> Result<u64, StoreError> {
        let mut writer = SnapshotWriter::new(out, self.applied(), limits, self.engine())?;
        self.each_lease(|id, ttl_ms| Ok(writer.lease(id, ttl_ms)?))?;
        self.each_record(|key, record| Ok(writer.record(&key, &record)?))?;
        self.each_session(|client, ack_below| {
            writer.session(client, ack_below)?;
            self.each_result(client, |seq, answer| Ok(writer.result(seq, &answer)?))
        })?;
        self.verify(self.head.digest)?;
        Ok(writer.finish()?)
    }

    /// Call it after reading each row once.
    fn verify(&self, written: Digest) -> Result<(), StoreError> {
        match self.read.get() == written {
            true => Ok(()),
            false => Err(damaged("its content differs from what was written")),
        }
    }

    fn on_row<K: redb::Key, V: redb::Value>(
        &self,
        table: TableDefinition<'_, K, V>,
        key: K::SelfType<'_>,
        value: V::SelfType<'_>,
    ) {
        let mut read = self.read.get();
        read.add::<K, V>(&table, &key, &value);
        self.read.set(read);
    }

    fn each_lease(&self, mut each: impl FnMut(u64, u64) -> Each) -> Each {
        for lease in self.transaction.open_table(LEASES)?.iter()? {
            let (id, ttl_ms) = lease?;
            self.on_row(LEASES, id.value(), ttl_ms.value());
            each(id.value(), ttl_ms.value())?;
        }
        Ok(())
    }

    fn each_record(&self, mut each: impl FnMut(Bytes, Versioned) -> Each) -> Each {
        for record in self.transaction.open_table(RECORDS)?.iter()? {
            let (key, record) = record?;
            self.on_row(RECORDS, key.value(), record.value());
            each(Bytes::copy_from_slice(key.value()), decode(record.value())?)?;
        }
        Ok(())
    }

    fn each_session(&self, mut each: impl FnMut(u128, u64) -> Each) -> Each {
        for session in self.transaction.open_table(SESSIONS)?.iter()? {
            let (client, ack_below) = session?;
            self.on_row(SESSIONS, client.value(), ack_below.value());
            each(client.value(), ack_below.value())?;
        }
        Ok(())
    }

    fn each_result(&self, client: u128, mut each: impl FnMut(u64, Answer) -> Each) -> Each {
        let results = self.transaction.open_table(RESULTS)?;
        for result in results.range((client, 0)..=(client, u64::MAX))? {
            let (key, answer) = result?;
            self.on_row(RESULTS, key.value(), answer.value());
            each(key.value().1, decode(answer.value())?)?;
        }
        Ok(())
    }
}

fn open_all(transaction: &WriteTransaction) -> Result<(), StoreError> {
    transaction.open_table(RECORDS)?;
    transaction.open_table(LEASES)?;
    transaction.open_table(SESSIONS)?;
    transaction.open_table(RESULTS)?;
    Ok(())
}

fn save_changes(
    transaction: &WriteTransaction,
    changes: &[Change],
    digest: &mut Digest,
) -> Result<(), StoreError> {
    let mut records = transaction.open_table(RECORDS)?;
    let mut leases = transaction.open_table(LEASES)?;
    let mut sessions = transaction.open_table(SESSIONS)?;
    let mut results = transaction.open_table(RESULTS)?;
    for change in changes {
        match change {
            Change::Record { key, record } => {
                let record = record.as_ref().map(encode).transpose()?;
                digest.set(&mut records, key, record.as_deref())?;
            }
            Change::Lease { id, ttl_ms } => digest.set(&mut leases, *id, *ttl_ms)?,
            // Remove all of the session's cached responses. The unacknowledged ones are inserted
            // again by the `Change::Result` items that follow.
            Change::Session { client, ack_below } => {
                digest.set(&mut sessions, *client, *ack_below)?;
                let cached = results.range((*client, 0)..=(*client, u64::MAX))?;
                for key in Vec::from_iter(cached.map(|row| row.map(|(key, _)| key.value()))) {
                    digest.set(&mut results, key?, None)?;
                }
            }
            Change::Result {
                client,
                seq,
                answer,
            } => {
                digest.set(&mut results, (*client, *seq), Some(&encode(answer)?))?;
            }
        }
    }
    Ok(())
}

fn closed() -> io::Error {
    io::Error::other("`state.redb` is closed")
}

fn damaged(what: &str) -> StoreError {
    let what = what.to_owned();
    StoreError::Damaged { what }
}

fn encode(value: &impl Serialize) -> Result<Vec<u8>, StoreError> {
    postcard::to_stdvec(value).map_err(|error| damaged(&error.to_string()))
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, StoreError> {
    postcard::from_bytes(bytes).map_err(|error| damaged(&error.to_string()))
}
