//! The snapshot format, which is the same on disk and in a state transfer.
//!
//! Snapshots are written and read as streams, so that none is held in memory in its encoded form.

use std::io::{self, BufReader, BufWriter, Cursor, Read, Seek, Write};

use aqueduct_rpc::internal::Fingerprint;
use aqueduct_rpc::msg::CodecError;
use crc32c::{Crc32cReader, Crc32cWriter};
use serde::de::DeserializeOwned;

use crate::error::FormatError;
use crate::history::History;
use crate::machine::{State, StateMachine};
use crate::store::is_store;

const MAGIC: [u8; 4] = *b"AQCS";
const WITHOUT_HISTORY: u8 = 1;
const WITH_HISTORY: u8 = 2;
const CHECKSUM_BYTES: u64 = 4;
const BUFFER_BYTES: usize = 256 << 10;
/// Keeps index arithmetic from overflowing.
const INDEX_MAX: u64 = u64::MAX / 2;

/// The committed state of a chain.
#[derive(Debug)]
pub struct Snapshot<S> {
    /// The [`Chain::id`](crate::Chain::id).
    pub chain: u64,
    /// The state.
    pub state: State<S>,
}

impl<S: StateMachine> Snapshot<S> {
    /// Returns the stored form.
    ///
    /// # Errors
    /// If postcard cannot serialize the state machine.
    pub fn encode(&self) -> Result<Vec<u8>, FormatError> {
        let mut bytes = Vec::new();
        self.write(&mut bytes).map_err(FormatError::invalid)?;
        Ok(bytes)
    }

    /// Parses the stored form.
    ///
    /// # Errors
    /// If it is corrupt, has another version, or is from another state machine.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        Encoded::check(Cursor::new(bytes))?.decode()
    }

    /// Writes the snapshot in format 2, which adds the IDs that identify the history of its writes.
    /// If there are no such IDs, it uses format 1.
    pub(crate) fn write(&self, writer: impl Write) -> io::Result<()> {
        let (chain, state) = (self.chain, &self.state);
        let mut writer = Remembering {
            inner: BufWriter::with_capacity(BUFFER_BYTES, Crc32cWriter::new(writer)),
            error: None,
        };
        let encoded = match &state.history {
            history if history.is_empty() => {
                postcard::to_io(&(MAGIC, WITHOUT_HISTORY, chain, state), &mut writer)
            }
            history => postcard::to_io(&(MAGIC, WITH_HISTORY, chain, history, state), &mut writer),
        };
        if let Err(error) = encoded {
            return Err(writer.error.unwrap_or_else(|| io::Error::other(error)));
        }
        let checksum = writer.inner.get_ref().crc32c();
        writer.inner.write_all(&checksum.to_be_bytes())?;
        writer.inner.flush()
    }
}

/// Returns what a snapshot of this state must decode to. `Store` is known to be readable, and is
/// exempt because reading it back would double its memory.
pub(crate) fn fingerprint<S: StateMachine>(state: &State<S>) -> io::Result<Option<Fingerprint>> {
    let fingerprint = (!is_store::<S>()).then(|| Fingerprint::of(state));
    fingerprint.transpose().map_err(unreadable)
}

pub(crate) fn unreadable(error: CodecError) -> io::Error {
    let why = format!("cannot take a snapshot, but the log is intact: {error}");
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// An encoded snapshot whose checksum has been verified.
pub(crate) struct Encoded<R> {
    reader: R,
    content_bytes: u64,
}

impl<R: Read + Seek> Encoded<R> {
    pub(crate) fn check(mut reader: R) -> Result<Self, FormatError> {
        let mut check = || -> io::Result<_> {
            let len = reader.seek(io::SeekFrom::End(0))?;
            let Some(content_bytes) = len.checked_sub(CHECKSUM_BYTES) else {
                return Ok(None);
            };
            reader.rewind()?;
            let content = Crc32cReader::new((&mut reader).take(content_bytes));
            let mut content = BufReader::with_capacity(BUFFER_BYTES, content);
            io::copy(&mut content, &mut io::sink())?;
            let (computed, mut stored) = (content.get_ref().crc32c(), [0; 4]);
            reader.read_exact(&mut stored)?;
            Ok((computed.to_be_bytes() == stored).then_some(content_bytes))
        };
        let content_bytes = check().map_err(FormatError::invalid)?;
        let content_bytes = content_bytes.ok_or(FormatError::invalid("its checksum is wrong"))?;
        Ok(Encoded {
            reader,
            content_bytes,
        })
    }

    /// Decodes all but the state machine.
    pub(crate) fn head(&mut self) -> Result<Snapshot<()>, FormatError> {
        Ok(self.read("a chain")?.0)
    }

    pub(crate) fn decode<S: StateMachine>(&mut self) -> Result<Snapshot<S>, FormatError> {
        let name = format!("{:?}", S::NAME);
        match self.read(&name)? {
            (snapshot, 0) => Ok(snapshot),
            _ => Err(no_state(&name, "bytes follow the value")),
        }
    }

    /// Returns a snapshot, and the number of bytes that follow it.
    fn read<T: DeserializeOwned>(&mut self, name: &str) -> Result<(Snapshot<T>, u64), FormatError> {
        self.reader.rewind().map_err(FormatError::invalid)?;
        let reader = BufReader::with_capacity(BUFFER_BYTES, &mut self.reader);
        let (mut reader, mut start) = (reader.take(self.content_bytes), [0; 5]);
        if reader.read_exact(&mut start).is_err() || !start.starts_with(&MAGIC) {
            return Err(FormatError::invalid("it is not a chain snapshot"));
        }
        // The scratch buffer must hold the longest value, which can be as long as the file. Its
        // untouched pages take no memory.
        let mut scratch = vec![0; usize::try_from(reader.limit()).map_err(FormatError::invalid)?];
        let input = (&mut reader, &mut scratch[..]);
        let decoded = match start[4] {
            WITHOUT_HISTORY => postcard::from_io(input)
                .map(|((chain, state), _)| (chain, History::default(), state)),
            WITH_HISTORY => postcard::from_io(input).map(|(all, _)| all),
            other => return Err(FormatError::Version(other)),
        };
        let (chain, history, mut state): (_, _, State<T>) =
            decoded.map_err(|error| no_state(name, error))?;
        if state.index() > INDEX_MAX || !history.ends_by(state.index()) {
            return Err(FormatError::invalid("its index is out of range"));
        }
        state.history = history;
        Ok((Snapshot { chain, state }, reader.limit()))
    }
}

fn no_state(name: &str, why: impl std::fmt::Display) -> FormatError {
    FormatError::invalid(format!("it holds no state of {name}: {why}"))
}

/// A writer that saves its I/O error, because postcard reports every such error as a full buffer.
struct Remembering<W> {
    inner: W,
    error: Option<io::Error>,
}

impl<W> Remembering<W> {
    fn remember(&mut self, error: io::Error) -> io::Error {
        self.error.insert(error).kind().into()
    }
}

impl<W: Write> Write for Remembering<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.inner.write(bytes).map_err(|it| self.remember(it))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush().map_err(|it| self.remember(it))
    }
}
