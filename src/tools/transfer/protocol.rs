//! The wire format of a file transfer, which runs over one reliable byte stream.
//!
//! The sender begins with 8 bytes, [`PREFACE`]. After them both sides send frames:
//!
//! ```text
//!  0        1                                   5
//! +--------+-----------------------------------+------------------ - - -
//! | kind   | length of the body, 32 bits       | body
//! +--------+-----------------------------------+------------------ - - -
//! ```
//!
//! | kind | frame | from | body |
//! |---|---|---|---|
//! | 2 | `Part` | receiver | length of its partial file (64 bits), SHA-256 of that (32 bytes) |
//! | 3 | `Start` | sender | offset of the data: 0, or the length in `Part` (64 bits) |
//! | 4 | `Data` | sender | 1 to [`DATA_MAX`] bytes of the file |
//! | 5 | `End` | sender | SHA-256 of the whole file (32 bytes) |
//! | 7 | `Failed` | both | problem code (8 bits), message (UTF-8, at most [`TEXT_MAX`] bytes) |
//! | 8 | `Directory` | sender | the directory of the next entries: names joined by `/` |
//! | 9 | `Hello` | both | the highest version that this side supports (8 bits) |
//! | 10 | `Entry` | sender | see [`Entry`] |
//! | 11 | `Done` | receiver | index of the entry, counted from 0 (64 bits) |
//! | 12 | `Rejected` | receiver | index of the entry (64 bits), then as in `Failed` |
//! | 13 | `Cancel` | sender | empty |
//! | 14 | `Hole` | sender | a number of zero bytes, from 1 to [`DATA_MAX`] (64 bits) |
//! | 15 | `Batch` | sender | see [`Batch`] |
//! | 16 | `Verdict` | receiver | the answer to the oldest `Batch` (8 bits, in the order of [`Verdict`]) |
//!
//! Numbers are in network byte order. A name has 1 to [`NAME_MAX`] bytes and is UTF-8, unless a Unix
//! sender's file name is not. Each frame's length is checked against the bounds for its kind before
//! the body is read, so a control frame never needs more than [`BODY_MAX`] bytes of memory.
//!
//! The sender begins with `Hello`, and waits for the receiver's. The exchange for each file is:
//!
//! ```text
//! sender     Entry -->            Start, Data, Data, .., End -->
//! receiver             <-- Part                                   <-- Done
//! ```
//!
//! A sender that starts at offset 0 need not wait for `Part`, and no sender needs to wait for
//! `Done`. The sender closes the stream after the last entry.
//!
//! `Directory` selects an existing directory, or the top one if its path is empty. `Rejected` may
//! come at any time, and ends only its entry. `Failed` may replace any frame, and ends the transfer.
//!
//! Each file or stream gets a `Part` and is then open, even if it is rejected. Up to [`OPEN_MAX`]
//! may be open, so resuming does not wait a round trip for each. `Start`, `Data`, `Hole` and `End`
//! refer to the oldest. `End` closes it, and so does `Cancel` in place of any of the four. A
//! canceled entry gets no `Done`.
//!
//! A `Batch` asks whether the receiver has a run of a tree's entries, without naming them. The run
//! starts after the previous batch, or with the top directory if that batch was in another tree.

use std::io::{self, Read, Write};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::digest::Digest;

/// The first bytes that a sender writes: the protocol's name and version.
pub const PREFACE: [u8; 8] = *b"aqfile\x00\x01";
/// The maximum payload of a `Data` frame in bytes.
pub const DATA_MAX: usize = 256 << 10;
/// The longest file name in bytes, as on common file systems.
pub const NAME_MAX: usize = 255;
/// The longest message in a `Failed` frame, in bytes.
pub const TEXT_MAX: usize = 512;
/// The longest body of a frame other than `Data`, in bytes. It is that of a `Batch`.
pub const BODY_MAX: usize = 3 + 3 * DIGEST + PATH_MAX + 1 + NAME_MAX;
/// The most entries in a `Batch`. One that differs costs an offer for each.
pub const BATCH_MAX: usize = 512;
/// The longest path of a directory in bytes.
pub const PATH_MAX: usize = 4_096;
/// The size of a frame header, which holds the kind and the length.
pub const HEADER: usize = 5;
/// The version in a `Hello` frame.
pub const VERSION: u8 = 2;
/// The most files that may be offered ahead of their content.
pub const OPEN_MAX: usize = 4_096;

const DIGEST: usize = 32;
const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// A frame. `Data` represents only the header; its payload follows on the stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Frame {
    Directory {
        path: Vec<u8>,
    },
    Part {
        length: u64,
        digest: Digest,
    },
    Start {
        offset: u64,
    },
    Data {
        length: usize,
    },
    End {
        digest: Digest,
    },
    Failed {
        problem: Problem,
        text: String,
    },
    Hello {
        version: u8,
    },
    Entry(Entry),
    Done {
        index: u64,
    },
    Rejected {
        index: u64,
        problem: Problem,
        text: String,
    },
    Cancel,
    Hole {
        length: usize,
    },
    Batch(Batch),
    Verdict(Verdict),
}

/// A run of entries. `summary` defines their order and digests.
///
/// The body holds flags (8 bits: 1 is `is_directory`, 2 `is_archive`), `count` (16 bits), `digests`
/// and `last`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    /// The path of the entry with which the run ends.
    pub last: Vec<u8>,
    /// Whether that entry is a directory.
    pub is_directory: bool,
    pub is_archive: bool,
    /// The number of entries in the digests, at most [`BATCH_MAX`].
    pub count: u16,
    /// The receiver's own digest must be one of these.
    pub digests: [Digest; 3],
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Different,
    /// The entries in the digest count as received.
    Same,
    /// The top directory does not exist.
    New,
}

impl Batch {
    fn encode(&self) -> Vec<u8> {
        let flags = [to_bits([self.is_directory, self.is_archive])];
        let digests = self.digests.map(|it| it.0);
        [
            &flags[..],
            &self.count.to_be_bytes(),
            digests.as_flattened(),
            &self.last,
        ]
        .concat()
    }

    fn decode(mut fields: Fields<'_>) -> Result<Batch, FrameError> {
        let ([flags], count) = (fields.take()?, u16::from_be_bytes(fields.take()?));
        if usize::from(count) > BATCH_MAX {
            return Err(FrameError::Malformed("a batch is too long"));
        }
        Ok(Batch {
            digests: [fields.take()?, fields.take()?, fields.take()?].map(Digest),
            last: fields.0.to_vec(),
            is_directory: flags & 1 != 0,
            is_archive: flags & 2 != 0,
            count,
        })
    }
}

/// Something to store in the selected directory.
///
/// The body holds the kind (8 bits, in the order of [`Kind`]), flags (8 bits), mode (16 bits), size
/// (64 bits), modification time if flag 4 is set (signed nanoseconds since 1970, 128 bits), length
/// of the name (8 bits), name, and the fields of the kind. Flags 1 and 2 are `resume` and
/// `may_exist`.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Entry {
    pub kind: Kind,
    pub name: Vec<u8>,
    pub size: u64,
    pub properties: Properties,
    pub resume: bool,
    /// An identical existing entry counts as received.
    pub may_exist: bool,
}

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub enum Kind {
    #[default]
    File,
    /// A file whose size is unknown until its end.
    Stream,
    Directory,
    /// Sets the mode and time of a directory whose entries are complete.
    DirectoryEnd,
    Symlink {
        target: Vec<u8>,
    },
    /// Another name for the file at the path `target`, which must have `digest`.
    HardLink {
        digest: Digest,
        target: Vec<u8>,
    },
}

/// The mode and time of an entry.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Properties {
    /// The nine permission bits of the source, and a directory's sticky bit.
    pub mode: u16,
    /// If present, the copy gets this time and exactly `mode`. Otherwise `mode` is an upper limit
    /// for users other than the owner.
    pub modified: Option<SystemTime>,
}

impl Entry {
    fn encode(&self) -> Vec<u8> {
        let (kind, rest) = match &self.kind {
            Kind::File => (0, Vec::new()),
            Kind::Stream => (1, Vec::new()),
            Kind::Directory => (2, Vec::new()),
            Kind::DirectoryEnd => (3, Vec::new()),
            Kind::Symlink { target } => (4, target.clone()),
            Kind::HardLink { digest, target } => (5, [&digest.0[..], target].concat()),
        };
        let Properties { mode, modified } = self.properties;
        let flags = to_bits([self.resume, self.may_exist, modified.is_some()]);
        let mut body = vec![kind, flags];
        body.extend_from_slice(&mode.to_be_bytes());
        body.extend_from_slice(&self.size.to_be_bytes());
        if let Some(time) = modified {
            body.extend_from_slice(&unix_nanos(time).to_be_bytes());
        }
        body.push(u8::try_from(self.name.len()).expect("no name is longer than NAME_MAX"));
        body.extend_from_slice(&self.name);
        body.extend_from_slice(&rest);
        body
    }

    fn decode(mut fields: Fields<'_>) -> Result<Entry, FrameError> {
        let [kind, flags] = fields.take()?;
        let mode = u16::from_be_bytes(fields.take()?) & 0o1777;
        let size = fields.number()?;
        let modified = (flags & 4 != 0).then(|| fields.time()).transpose()?;
        let [length] = fields.take()?;
        let split = fields.0.split_at_checked(length.into());
        let (name, rest) = split.ok_or(FrameError::Malformed("a frame is too short"))?;
        let mut rest = Fields(rest);
        let kind = match kind {
            0 => Kind::File,
            1 => Kind::Stream,
            2 => Kind::Directory,
            3 => Kind::DirectoryEnd,
            4 => Kind::Symlink {
                target: rest.0.to_vec(),
            },
            5 => Kind::HardLink {
                digest: Digest(rest.take()?),
                target: rest.0.to_vec(),
            },
            _ => return Err(FrameError::Malformed("unknown entry type")),
        };
        Ok(Entry {
            kind,
            name: name.to_vec(),
            size,
            properties: Properties { mode, modified },
            resume: flags & 1 != 0,
            may_exist: flags & 2 != 0,
        })
    }
}

/// Returns the nanoseconds since 1970, which are negative for an earlier time.
pub fn unix_nanos(time: SystemTime) -> i128 {
    match time.duration_since(UNIX_EPOCH) {
        Ok(after) => after.as_nanos() as i128,
        Err(before) => -(before.duration().as_nanos() as i128),
    }
}

/// Packs `flags` into a byte, with the first as the lowest bit.
fn to_bits<const N: usize>(flags: [bool; N]) -> u8 {
    let flags = flags.into_iter().rev();
    flags.fold(0, |bits, flag| bits << 1 | u8::from(flag))
}

/// The error code in a `Failed` frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Problem {
    /// Any failure without a code of its own.
    Other,
    /// The file exists already, and may not be overwritten.
    Exists,
    /// The name is invalid, or could refer to a path outside the directory.
    BadName,
    /// Another sender is sending a file of this name.
    Busy,
    /// The receiver's disk is full.
    DiskFull,
    /// The receiver cannot write to the destination.
    NotWritable,
    /// The digest of the received data differs from the sender's.
    DigestMismatch,
    /// The recipient of this code violated the protocol.
    Protocol,
}

impl Problem {
    const ALL: [Problem; 8] = [
        Problem::Other,
        Problem::Exists,
        Problem::BadName,
        Problem::Busy,
        Problem::DiskFull,
        Problem::NotWritable,
        Problem::DigestMismatch,
        Problem::Protocol,
    ];

    fn code(self) -> u8 {
        let position = Problem::ALL.iter().position(|problem| *problem == self);
        position
            .and_then(|position| u8::try_from(position).ok())
            .unwrap_or(0)
    }

    /// Decodes a problem code. An unknown code, such as one from a later version, becomes `Other`.
    fn from_code(code: u8) -> Problem {
        Problem::ALL
            .get(usize::from(code))
            .copied()
            .unwrap_or(Problem::Other)
    }
}

/// Why no frame could be read.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The stream ended between two frames.
    #[error("the stream ended")]
    Ended,
    /// The stream failed, or ended inside a frame.
    #[error(transparent)]
    Stream(#[from] io::Error),
    /// The bytes are not a frame of this protocol.
    #[error("{0}")]
    Malformed(&'static str),
}

impl Frame {
    /// Writes the frame. For `Data`, writes only the header.
    pub fn write(&self, stream: &mut impl Write) -> io::Result<()> {
        let (kind, body) = self.encode();
        let length = match self {
            Frame::Data { length } => *length,
            _ => body.len(),
        };
        let length = u32::try_from(length).expect("no frame is longer than DATA_MAX");
        stream.write_all(&[&[kind][..], &length.to_be_bytes(), &body].concat())
    }

    fn encode(&self) -> (u8, Vec<u8>) {
        match self {
            Frame::Part { length, digest } => {
                let mut body = length.to_be_bytes().to_vec();
                body.extend_from_slice(&digest.0);
                (2, body)
            }
            Frame::Directory { path } => (8, path.clone()),
            Frame::Start { offset } => (3, offset.to_be_bytes().to_vec()),
            Frame::Data { .. } => (4, Vec::new()),
            Frame::End { digest } => (5, digest.0.to_vec()),
            Frame::Failed { problem, text } => {
                let mut body = vec![problem.code()];
                body.extend_from_slice(shortened(text).as_bytes());
                (7, body)
            }
            Frame::Hello { version } => (9, vec![*version]),
            Frame::Entry(entry) => (10, entry.encode()),
            Frame::Done { index } => (11, index.to_be_bytes().to_vec()),
            Frame::Rejected {
                index,
                problem,
                text,
            } => {
                let text = shortened(text).as_bytes();
                (
                    12,
                    [&index.to_be_bytes()[..], &[problem.code()], text].concat(),
                )
            }
            Frame::Cancel => (13, Vec::new()),
            Frame::Hole { length } => (14, (*length as u64).to_be_bytes().to_vec()),
            Frame::Batch(batch) => (15, batch.encode()),
            Frame::Verdict(verdict) => (16, vec![*verdict as u8]),
        }
    }

    /// Reads one frame. For `Data`, reads only the header.
    ///
    /// # Errors
    ///
    /// Fails if the stream fails or ends, or if the frame is malformed.
    pub fn read(stream: &mut impl Read) -> Result<Frame, FrameError> {
        let mut header = [0; HEADER];
        if !read_or_end(stream, &mut header)? {
            return Err(FrameError::Ended);
        }
        let [kind, length @ ..] = header;
        let length = usize::try_from(u32::from_be_bytes(length))
            .map_err(|_| FrameError::Malformed("a frame is too long"))?;
        let allowed = match kind {
            2 => 8 + DIGEST..=8 + DIGEST,
            3 | 11 | 14 => 8..=8,
            4 => 1..=DATA_MAX,
            5 => DIGEST..=DIGEST,
            7 => 1..=1 + TEXT_MAX,
            8 => 0..=PATH_MAX,
            9 | 16 => 1..=1,
            10 => 13..=29 + NAME_MAX + DIGEST + PATH_MAX,
            12 => 9..=9 + TEXT_MAX,
            13 => 0..=0,
            15 => 4 + 3 * DIGEST..=BODY_MAX,
            _ => return Err(FrameError::Malformed("unknown frame type")),
        };
        if !allowed.contains(&length) {
            return Err(FrameError::Malformed("a frame has an invalid length"));
        }
        if kind == 4 {
            return Ok(Frame::Data { length });
        }
        let mut body = [0; BODY_MAX];
        let body = &mut body[..length];
        stream.read_exact(body)?;
        Frame::decode(kind, body)
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Frame, FrameError> {
        let mut fields = Fields(body);
        Ok(match kind {
            8 => Frame::Directory {
                path: body.to_vec(),
            },
            2 => Frame::Part {
                length: fields.number()?,
                digest: Digest(fields.take()?),
            },
            3 => Frame::Start {
                offset: fields.number()?,
            },
            5 => Frame::End {
                digest: Digest(fields.take()?),
            },
            9 => Frame::Hello {
                version: u8::from_be_bytes(fields.take()?),
            },
            10 => Frame::Entry(Entry::decode(fields)?),
            11 => Frame::Done {
                index: fields.number()?,
            },
            12 => Frame::Rejected {
                index: fields.number()?,
                problem: Problem::from_code(u8::from_be_bytes(fields.take()?)),
                text: fields.text()?,
            },
            13 => Frame::Cancel,
            14 => match usize::try_from(fields.number()?) {
                Ok(length @ 1..=DATA_MAX) => Frame::Hole { length },
                _ => return Err(FrameError::Malformed("a hole has an invalid length")),
            },
            15 => Frame::Batch(Batch::decode(fields)?),
            16 => Frame::Verdict(match fields.take()? {
                [1] => Verdict::Same,
                [2] => Verdict::New,
                _ => Verdict::Different,
            }),
            _ => {
                let [code] = fields.take()?;
                Frame::Failed {
                    problem: Problem::from_code(code),
                    text: fields.text()?,
                }
            }
        })
    }
}

/// Fills `buffer`. Returns `false` if the stream ended before the first byte.
fn read_or_end(stream: &mut impl Read, buffer: &mut [u8]) -> io::Result<bool> {
    let first = loop {
        match stream.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            other => break other?,
        }
    };
    if first > 0 {
        stream.read_exact(&mut buffer[first..])?;
    }
    Ok(first > 0)
}

/// The part of a body that is not decoded yet.
struct Fields<'b>(&'b [u8]);

impl Fields<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], FrameError> {
        let (field, rest) = self
            .0
            .split_first_chunk()
            .ok_or(FrameError::Malformed("a frame is too short"))?;
        self.0 = rest;
        Ok(*field)
    }

    fn number(&mut self) -> Result<u64, FrameError> {
        Ok(u64::from_be_bytes(self.take()?))
    }

    fn time(&mut self) -> Result<SystemTime, FrameError> {
        let nanos = i128::from_be_bytes(self.take()?);
        let seconds = u64::try_from(nanos.unsigned_abs() / NANOS_PER_SECOND).ok();
        let fraction = (nanos.unsigned_abs() % NANOS_PER_SECOND) as u32;
        let time = seconds.and_then(|seconds| match nanos < 0 {
            true => UNIX_EPOCH.checked_sub(Duration::new(seconds, fraction)),
            false => UNIX_EPOCH.checked_add(Duration::new(seconds, fraction)),
        });
        time.ok_or(FrameError::Malformed("a time is out of range"))
    }

    fn text(&mut self) -> Result<String, FrameError> {
        let text = std::str::from_utf8(self.0);
        Ok(text
            .map_err(|_| FrameError::Malformed("a text is not UTF-8"))?
            .to_owned())
    }
}

/// Truncates `text` to at most `TEXT_MAX` bytes, at a character boundary.
fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_MAX)]
}

#[cfg(test)]
mod tests;
