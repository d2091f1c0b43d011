//! The format of a snapshot, which is the same on disk and in a transfer.
//!
//! ```text
//! "AQRS" | 1 | postcard(cluster ID, last entry, membership)                    | postcard(state) | CRC-32C
//! "AQRS" | 2 | postcard(cluster ID, last entry, membership, version, sessions) | postcard(state) | CRC-32C
//! ```
//!
//! A node writes format 1 until it has applied the first upgrade.

use std::io::{self, Write};

use serde::Serialize;

use super::entry::Stage;
use super::state::State;
use crate::machine::sessions::Sessions;
use crate::machine::{Machine, StateMachine, Versions};
use crate::types::applied::Applied;
use crate::types::leader_mode::check_applied;

const MAGIC: [u8; 4] = *b"AQRS";
const BARE: u8 = 1;
const WITH_SESSIONS: u8 = 2;
/// Keeps index arithmetic from overflowing.
const INDEX_MAX: u64 = u64::MAX / 2;

/// The snapshots of one cluster.
#[derive(Clone)]
pub(super) struct Format {
    pub(super) cluster: u128,
    pub(super) versions: Versions,
}

/// The start of a snapshot, which has no type of the application.
pub(super) struct Head<'a> {
    pub(super) applied: Applied,
    pub(super) stage: Stage,
    rest: &'a [u8],
}

impl Format {
    /// Writes a snapshot, unless it could not be read back.
    pub(super) fn write(&self, state: State, to: impl Write) -> io::Result<()> {
        let origin = (self.cluster, state.applied);
        match state.stage {
            Stage::Bare => write_sealed(&(MAGIC, BARE, origin), state.machine, to),
            Stage::Version(version) => {
                let head = (MAGIC, WITH_SESSIONS, origin, version, state.sessions);
                write_sealed(&head, state.machine, to)
            }
        }
    }

    /// Verifies a whole snapshot's checksum, and decodes its start.
    pub(super) fn verify<'a>(&self, bytes: &'a [u8]) -> io::Result<Head<'a>> {
        self.head(unsealed(bytes)?)
    }

    /// Decodes the rest of a verified snapshot.
    pub(super) fn decode(&self, head: Head<'_>) -> io::Result<State> {
        let (sessions, body) = match head.stage {
            Stage::Bare => (Sessions::default(), head.rest),
            Stage::Version(_) => postcard::take_from_bytes(head.rest).map_err(invalid)?,
        };
        let version = self.versions.get(head.stage.version()).map_err(invalid)?;
        let (machine, name) = ((version.decode)(body), self.versions.name);
        Ok(State {
            applied: head.applied,
            stage: head.stage,
            sessions,
            has_commands: true,
            machine: machine
                .map_err(|it| invalid(format!("it holds no state of {name:?}: {it}")))?,
        })
    }

    /// Decodes the start of a snapshot, without verifying the checksum.
    pub(super) fn head<'a>(&self, bytes: &'a [u8]) -> io::Result<Head<'a>> {
        let (format, head) = match bytes.strip_prefix(&MAGIC) {
            Some([format @ (BARE | WITH_SESSIONS), head @ ..]) => (*format, head),
            Some([other, ..]) => {
                return Err(invalid(format!("this release cannot read format {other}")));
            }
            _ => return Err(invalid("it is not a snapshot")),
        };
        let (cluster, head) = postcard::take_from_bytes::<u128>(head).map_err(invalid)?;
        check_applied(head)?;
        let (applied, rest) = postcard::take_from_bytes::<Applied>(head).map_err(invalid)?;
        if cluster != self.cluster {
            return Err(invalid("it belongs to another cluster or state machine"));
        } else if applied.index() > INDEX_MAX {
            return Err(invalid("its index is out of range"));
        }
        let (stage, rest) = match format {
            BARE => (Stage::Bare, rest),
            _ => postcard::take_from_bytes(rest)
                .map(|(version, rest)| (Stage::Version(version), rest))
                .map_err(invalid)?,
        };
        Ok(Head {
            applied,
            stage,
            rest,
        })
    }
}

/// Writes a head, a state and their checksum, unless the state could not be read back.
pub(super) fn write_sealed(
    head: &impl Serialize,
    machine: Box<dyn Machine>,
    mut to: impl Write,
) -> io::Result<()> {
    let head = postcard::to_stdvec(head).map_err(invalid)?;
    let body = machine.encode().map_err(invalid)?;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&head), &body);
    to.write_all(&head)?;
    to.write_all(&body)?;
    to.write_all(&checksum.to_be_bytes())
}

/// Verifies and removes the checksum that ends the bytes.
pub(super) fn unsealed(bytes: &[u8]) -> io::Result<&[u8]> {
    match bytes.split_last_chunk() {
        Some((content, sum)) if crc32c::crc32c(content).to_be_bytes() == *sum => Ok(content),
        _ => Err(invalid("its checksum is wrong")),
    }
}

pub(super) fn invalid(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}

/// Decodes a snapshot of the cluster ID 0 and encodes it again, for the fuzzer.
pub fn recode_snapshot<S: StateMachine>(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let (cluster, versions, mut again) = (0, Versions::of::<S>(), Vec::new());
    let format = Format { cluster, versions };
    format.write(format.decode(format.verify(bytes)?)?, &mut again)?;
    Ok(again)
}
