//! The snapshot file format, which holds the whole state.
//!
//! ```text
//!   "AQKV" | version u16 | 0 u16 | index u64 | term u64        network byte order
//!   item*                                                      leases, records, sessions
//!   0 u8 | items u64 | crc32c u32                              of everything before it
//!
//!   item = kind u8 | length u32 | postcard(..)
//!   kind = 1 limits, 2 engine, 3 lease, 4 record, 5 session, 6 response (after its session)
//! ```
//!
//! Items are in ascending order, so equal states have equal bytes. The reader checks every length
//! and the order of all items, and returns the state only if the checksum matches.

use std::io::{self, BufReader, Read, Write};
use std::ops::Bound;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::answer::{Answer, Versioned};
use super::limits::ENGINE_BYTES_MAX;
use super::limits::Limits;
use super::state::{Position, StateMachine};

const MAGIC: &[u8; 4] = b"AQKV";
const VERSION: u16 = 1;

const END: u8 = 0;
const LIMITS: u8 = 1;
const ENGINE: u8 = 2;
const LEASE: u8 = 3;
const RECORD: u8 = 4;
const SESSION: u8 = 5;
const RESULT: u8 = 6;

/// A generous bound on the bytes that an encoded item needs in addition to its keys and values.
const ITEM_OVERHEAD: usize = 4 << 10;

/// An error from reading a snapshot. The state is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// An I/O error.
    #[error("the snapshot cannot be read")]
    Io(#[from] io::Error),
    /// The snapshot is truncated.
    #[error("the snapshot is truncated after {at} bytes")]
    Truncated {
        /// The length of the truncated snapshot in bytes.
        at: u64,
    },
    /// The file is not a snapshot.
    #[error("the file is not a snapshot")]
    NotASnapshot,
    /// The snapshot has an unsupported format version.
    #[error("the snapshot has version {found}, this program reads {VERSION}")]
    Version {
        /// The file's format version.
        found: u16,
    },
    /// The snapshot contains an invalid item.
    #[error("the snapshot is damaged at byte {at}: {what}")]
    #[doc(alias = "Corrupt")]
    Damaged {
        /// The byte offset at which the invalid item begins.
        at: u64,
        /// What is wrong with the item.
        what: &'static str,
    },
    /// The checksum does not match.
    #[error("the snapshot is damaged: checksum {found:08x}, not {expected:08x}")]
    Checksum {
        /// The computed checksum.
        found: u32,
        /// The stored checksum.
        expected: u32,
    },
    /// The snapshot was created with limits that differ from this node's.
    #[error("the snapshot was created with different limits: {found:?}")]
    Limits {
        /// The stored limits.
        found: Box<Limits>,
    },
}

/// Writes a snapshot and returns its size. Wrap a file in a `BufWriter`.
///
/// # Errors
///
/// Any error from writing to `out`.
pub fn write_snapshot(state: &StateMachine, out: &mut impl Write) -> io::Result<u64> {
    let (store, sessions) = state.parts();
    let mut writer = SnapshotWriter::new(out, state.applied(), state.limits(), state.engine())?;
    for (id, ttl_ms) in store.leases() {
        writer.lease(id, ttl_ms)?;
    }
    for (key, record) in store.records_from(Bound::Unbounded) {
        writer.record(key, record)?;
    }
    for (client, session) in sessions.iter() {
        writer.session(client, session.ack_below())?;
        for (seq, answer) in session.results() {
            writer.result(seq, answer)?;
        }
    }
    writer.finish()
}

/// Writes a snapshot incrementally, for state that is not in a [`StateMachine`].
///
/// Write all leases, all records, and then each session followed by its responses, each in
/// ascending order.
#[derive(Debug)]
pub(super) struct SnapshotWriter<'w, W> {
    out: &'w mut W,
    crc: u32,
    bytes: u64,
    items: u64,
}

impl<'w, W: Write> SnapshotWriter<'w, W> {
    /// Starts writing a snapshot of the state as of the entry `applied`.
    ///
    /// # Errors
    ///
    /// Any error from writing to `out`. The same applies to the other methods.
    pub(super) fn new(
        out: &'w mut W,
        applied: Position,
        limits: &Limits,
        engine: &Bytes,
    ) -> io::Result<Self> {
        let mut writer = SnapshotWriter {
            out,
            crc: 0,
            bytes: 0,
            items: 0,
        };
        writer.put(MAGIC)?;
        writer.put(&VERSION.to_be_bytes())?;
        writer.put(&[0, 0])?;
        writer.put(&applied.index.to_be_bytes())?;
        writer.put(&applied.term.to_be_bytes())?;
        writer.item(LIMITS, limits)?;
        writer.item(ENGINE, engine)?;
        Ok(writer)
    }

    /// Writes a lease.
    pub(super) fn lease(&mut self, id: u64, ttl_ms: u64) -> io::Result<()> {
        self.item(LEASE, &(id, ttl_ms))
    }

    /// Writes a record.
    pub(super) fn record(&mut self, key: &Bytes, record: &Versioned) -> io::Result<()> {
        self.item(RECORD, &(key, record))
    }

    /// Writes a session.
    pub(super) fn session(&mut self, client: u128, ack_below: u64) -> io::Result<()> {
        self.item(SESSION, &(client, ack_below))
    }

    /// Writes a cached response that belongs to the most recently written session.
    pub(super) fn result(&mut self, seq: u64, answer: &Answer) -> io::Result<()> {
        self.item(RESULT, &(seq, answer))
    }

    /// Completes the snapshot and returns its size in bytes.
    pub(super) fn finish(mut self) -> io::Result<u64> {
        self.put(&[END])?;
        let items = self.items;
        self.put(&items.to_be_bytes())?;
        let crc = self.crc;
        self.put(&crc.to_be_bytes())?;
        self.out.flush()?;
        Ok(self.bytes)
    }

    fn item<T: Serialize>(&mut self, kind: u8, item: &T) -> io::Result<()> {
        let body = postcard::to_stdvec(item).map_err(io::Error::other)?;
        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        self.items += 1;
        self.put(&[kind])?;
        self.put(&length.to_be_bytes())?;
        self.put(&body)
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        self.bytes += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        self.out.write_all(bytes)
    }
}

/// Reads a snapshot. Invalid input causes neither a panic nor memory use beyond the limits.
///
/// # Errors
/// If it is invalid or incomplete, or has different limits.
pub fn read_snapshot(
    input: &mut impl Read,
    limits: &Limits,
) -> Result<StateMachine, SnapshotError> {
    let mut reader = Reader::new(input);
    let applied = reader.head()?;
    let mut loader = Loader::new(*limits, applied);
    loop {
        let begin = reader.at;
        let damaged = |what| SnapshotError::Damaged { at: begin, what };
        let [kind] = reader.array()?;
        if kind == END {
            reader.end()?;
            return loader.finish().map_err(damaged);
        }
        let body = reader.body(loader.length_max(kind), begin)?;
        loader.take(kind, &body, begin)?;
    }
}

/// Reads only a snapshot's log position and engine metadata.
///
/// # Errors
/// As [`read_snapshot`].
pub(super) fn read_snapshot_head(
    input: &mut impl Read,
    limits: &Limits,
) -> Result<(Position, Bytes), SnapshotError> {
    let mut reader = Reader::new(input);
    let applied = reader.head()?;
    let mut loader = Loader::new(*limits, applied);
    for expected in [LIMITS, ENGINE] {
        let begin = reader.at;
        let [kind] = reader.array()?;
        if kind != expected {
            let what = "invalid first items";
            return Err(SnapshotError::Damaged { at: begin, what });
        }
        let body = reader.body(loader.length_max(kind), begin)?;
        loader.take(kind, &body, begin)?;
    }
    Ok((applied, loader.state.engine().clone()))
}

/// Reads only a snapshot's log position.
pub(super) fn read_position(input: &mut impl Read) -> Result<Position, SnapshotError> {
    Reader::new(input).head()
}

/// Checks a snapshot's framing and checksum without loading it, and returns its position.
pub(super) fn verify_snapshot(input: &mut impl Read) -> Result<Position, SnapshotError> {
    /// Exceeds the size of any item, because a request has at most 4 MiB.
    const ITEM_BYTES_MAX: usize = 64 << 20;
    let mut reader = Reader::new(input);
    let applied = reader.head()?;
    while reader.array()? != [END] {
        reader.body(ITEM_BYTES_MAX, reader.at)?;
    }
    reader.end().map(|()| applied)
}

struct Reader<R> {
    input: BufReader<R>,
    crc: u32,
    at: u64,
    items: u64,
}

impl<R: Read> Reader<R> {
    fn new(input: R) -> Self {
        Reader {
            input: BufReader::new(input),
            crc: 0,
            at: 0,
            items: 0,
        }
    }

    fn head(&mut self) -> Result<Position, SnapshotError> {
        if &self.array()? != MAGIC {
            return Err(SnapshotError::NotASnapshot);
        }
        let found = u16::from_be_bytes(self.array()?);
        if found != VERSION {
            return Err(SnapshotError::Version { found });
        }
        if self.array()? != [0, 0] {
            let what = "reserved field is set";
            return Err(SnapshotError::Damaged { at: 6, what });
        }
        let index = u64::from_be_bytes(self.array()?);
        let term = u64::from_be_bytes(self.array()?);
        Ok(Position { index, term })
    }

    fn body(&mut self, length_max: usize, begin: u64) -> Result<Vec<u8>, SnapshotError> {
        let length = u32::from_be_bytes(self.array()?);
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if length > length_max {
            let what = "unknown or oversized item";
            return Err(SnapshotError::Damaged { at: begin, what });
        }
        let mut body = vec![0; length];
        self.fill(&mut body)?;
        self.items += 1;
        Ok(body)
    }

    fn end(&mut self) -> Result<(), SnapshotError> {
        let at = self.at;
        let items = u64::from_be_bytes(self.array()?);
        let found = self.crc;
        let expected = u32::from_be_bytes(self.array()?);
        if found != expected {
            return Err(SnapshotError::Checksum { found, expected });
        }
        if items != self.items {
            let what = "item count mismatch";
            return Err(SnapshotError::Damaged { at, what });
        }
        match self.input.read(&mut [0])? {
            0 => Ok(()),
            _ => Err(SnapshotError::Damaged {
                at: self.at,
                what: "trailing data",
            }),
        }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], SnapshotError> {
        let mut bytes = [0; N];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    fn fill(&mut self, into: &mut [u8]) -> Result<(), SnapshotError> {
        let at = self.at;
        self.input
            .read_exact(into)
            .map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => SnapshotError::Truncated { at },
                _ => SnapshotError::Io(error),
            })?;
        self.crc = crc32c::crc32c_append(self.crc, into);
        self.at += u64::try_from(into.len()).unwrap_or(u64::MAX);
        Ok(())
    }
}

/// Builds a state from snapshot items, and checks their order and consistency.
struct Loader {
    limits: Limits,
    state: StateMachine,
    /// The sort key of the last item. The next item's must be greater.
    last: SortKey,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Head,
    Limits,
    Engine,
    Lease(u64),
    Record(Bytes),
    /// A session (`None`) sorts before its responses (`Some` sequence number).
    Session(u128, Option<u64>),
}

impl Loader {
    fn new(limits: Limits, applied: Position) -> Self {
        let mut state = StateMachine::new(limits);
        state.set_applied(applied);
        Loader {
            limits,
            state,
            last: SortKey::Head,
        }
    }

    fn length_max(&self, kind: u8) -> usize {
        let limits = &self.limits;
        let carried = match kind {
            LIMITS | LEASE | SESSION => 0,
            ENGINE => ENGINE_BYTES_MAX,
            RECORD => limits.key_bytes + limits.value_bytes,
            RESULT => limits.value_bytes.max(limits.txn_bytes) + 64 * limits.txn_ops,
            _ => return 0,
        };
        carried + ITEM_OVERHEAD
    }

    fn take(&mut self, kind: u8, body: &[u8], at: u64) -> Result<(), SnapshotError> {
        let damaged = |what| SnapshotError::Damaged { at, what };
        let before = self.last.clone();
        let fits = match kind {
            LIMITS => self.take_limits(body, at)?,
            ENGINE => {
                self.state.set_engine(decode(body).map_err(damaged)?);
                self.last = SortKey::Engine;
                true
            }
            LEASE => self.take_lease(decode(body).map_err(damaged)?),
            RECORD => self.take_record(decode(body).map_err(damaged)?),
            SESSION => self.take_session(decode(body).map_err(damaged)?),
            RESULT => self.take_result(decode(body).map_err(damaged)?),
            _ => return Err(damaged("unknown item type")),
        };
        if self.last <= before {
            return Err(damaged("an item out of order"));
        }
        fits.then_some(())
            .ok_or(damaged("item is inconsistent with the state"))
    }

    fn take_limits(&mut self, body: &[u8], at: u64) -> Result<bool, SnapshotError> {
        let found: Limits = decode(body).map_err(|what| SnapshotError::Damaged { at, what })?;
        self.last = SortKey::Limits;
        if found != self.limits {
            let found = Box::new(found);
            return Err(SnapshotError::Limits { found });
        }
        Ok(true)
    }

    fn take_lease(&mut self, (id, ttl_ms): (u64, u64)) -> bool {
        self.last = SortKey::Lease(id);
        let (store, _) = self.state.parts_mut();
        store.insert_lease(id, ttl_ms) && store.lease_count() <= self.limits.leases
    }

    fn take_record(&mut self, (key, record): (Bytes, Versioned)) -> bool {
        self.last = SortKey::Record(key.clone());
        let (store, _) = self.state.parts_mut();
        store.insert_record(key, record) && store.bytes() <= self.limits.store_bytes
    }

    fn take_session(&mut self, (client, ack_below): (u128, u64)) -> bool {
        self.last = SortKey::Session(client, None);
        let (_, sessions) = self.state.parts_mut();
        sessions.insert(client, ack_below) && sessions.len() <= self.limits.sessions
    }

    fn take_result(&mut self, (seq, answer): (u64, Answer)) -> bool {
        let SortKey::Session(client, _) = self.last else {
            return false;
        };
        self.last = SortKey::Session(client, Some(seq));
        let (_, sessions) = self.state.parts_mut();
        sessions.insert_result(client, seq, answer)
    }

    fn finish(self) -> Result<StateMachine, &'static str> {
        if self.last < SortKey::Engine {
            return Err("missing header items");
        }
        Ok(self.state)
    }
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, &'static str> {
    match postcard::take_from_bytes(body) {
        Ok((item, [])) => Ok(item),
        Ok(_) => Err("trailing data in an item"),
        Err(_) => Err("undecodable item"),
    }
}
