//! The backup file of a node. It has no type of openraft, so every build can restore it.
//!
//! ```text
//! header with "AQRB" | postcard(index, term, name, members, stage, schema) | postcard(state) | CRC-32C
//! ```
//!
//! The checksum covers all that follows the header.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::entry::Stage;
use super::format::{invalid, unsealed, write_sealed};
use super::state::State;
use crate::directory::restore::Addresses;
use crate::files::backup::{Draft, HeaderError, Magic, backup_header, read_backup_header};
use crate::machine::schema::InUse;
use crate::machine::{Machine, StateMachine, Versions};

pub(super) const MAGIC: Magic = *b"AQRB";
/// The longest encoding of an index.
const INDEX_BYTES_MAX: u64 = 10;

pub(super) struct Backup {
    pub(super) founding_id: Option<u128>,
    pub(super) head: Head,
    pub(super) machine: Box<dyn Machine>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) index: u64,
    pub(super) term: u64,
    name: String,
    pub(super) members: Addresses,
    pub(super) stage: Stage,
    /// The encoded types of the state.
    pub(super) schema: Bytes,
}

impl Backup {
    pub(super) fn new(state: State, name: &str, schema: Bytes, founding_id: Option<u128>) -> Self {
        let members = state.applied.members.nodes();
        let head = Head {
            index: state.applied.index(),
            term: state.applied.last.map_or(0, |id| id.leader_id.term),
            name: name.to_owned(),
            members: members.map(|(id, it)| (*id, it.addr.clone())).collect(),
            stage: state.stage,
            schema,
        };
        Backup {
            founding_id,
            head,
            machine: state.machine,
        }
    }

    /// Writes the backup to `path`, unless that holds anything but an earlier one. This blocks.
    pub(super) fn save(self, path: &Path) -> io::Result<()> {
        let named = |it: io::Error| io::Error::new(it.kind(), format!("{}: {it}", path.display()));
        let draft = Draft::create(path, MAGIC).map_err(named)?;
        write(self.founding_id, &self.head, self.machine, draft.file())?;
        draft.check_is_successor(origin)?;
        draft.publish()
    }

    pub(super) fn write(&self, to: impl Write) -> io::Result<()> {
        write(self.founding_id, &self.head, self.machine.duplicate(), to)
    }

    /// Reads a whole backup, unless it is damaged or this program would misread it.
    pub(super) fn read(mut input: impl Read, versions: &Versions) -> io::Result<Self> {
        let (founding_id, mut bytes) = (read_header(&mut input)?, Vec::new());
        input.read_to_end(&mut bytes)?;
        let head = postcard::take_from_bytes::<Head>(unsealed(&bytes)?);
        let (mut head, body) = head.map_err(invalid)?;
        if head.name != versions.name {
            return Err(invalid(format!("it holds a state of {:?}", head.name)));
        }
        let version = versions.get(head.stage.version()).map_err(invalid)?;
        let (state, commands) = (Some(head.stage.version()), None);
        let schema = versions
            .schema()
            .adopt(Some(&head.schema), InUse { state, commands });
        head.schema = schema.map_err(invalid)?;
        let machine = (version.decode)(body).map_err(invalid)?;
        Ok(Backup {
            founding_id,
            head,
            machine,
        })
    }
}

fn write(
    founding_id: Option<u128>,
    head: &Head,
    machine: Box<dyn Machine>,
    mut to: impl Write,
) -> io::Result<()> {
    to.write_all(&backup_header(MAGIC, founding_id))?;
    write_sealed(head, machine, to)
}

fn read_header(input: &mut impl Read) -> io::Result<Option<u128>> {
    read_backup_header(MAGIC, input).map_err(|error| match error {
        HeaderError::Io(error) => error,
        error => invalid(error),
    })
}

/// Reads the founding ID and the index of a backup.
fn origin(mut file: &File) -> io::Result<(Option<u128>, u64)> {
    let (founding_id, mut start) = (read_header(&mut file)?, Vec::new());
    file.take(INDEX_BYTES_MAX).read_to_end(&mut start)?;
    Ok((founding_id, postcard::from_bytes(&start).map_err(invalid)?))
}

/// Decodes a backup and encodes it again, for the fuzzer.
pub fn recode_backup<S: StateMachine>(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut again = Vec::new();
    Backup::read(bytes, &Versions::of::<S>())?.write(&mut again)?;
    Ok(again)
}
