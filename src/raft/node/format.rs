//! The format of a snapshot, which is the same on disk and in a transfer.
//!
//! ```text
//! "AQRS" | version 1 | postcard(cluster ID, last entry, membership) | postcard(state) | CRC-32C
//! ```

use std::io::{self, Write};

use super::state::{Applied, MachineType, State};
use crate::leader_mode::check_applied;
use crate::machine::StateMachine;

const MAGIC: [u8; 4] = *b"AQRS";
const VERSION: u8 = 1;
/// Keeps index arithmetic from overflowing.
const INDEX_MAX: u64 = u64::MAX / 2;

/// The snapshots of one cluster.
#[derive(Clone, Copy)]
pub(super) struct Format {
    pub(super) cluster: u128,
    pub(super) machine: MachineType,
}

impl Format {
    /// Writes a snapshot, unless it could not be read back.
    pub(super) fn write(self, state: State, mut to: impl Write) -> io::Result<()> {
        let head = postcard::to_stdvec(&(MAGIC, VERSION, self.cluster, state.applied));
        let (head, body) = (
            head.map_err(invalid)?,
            state.machine.encode().map_err(invalid)?,
        );
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&head), &body);
        to.write_all(&head)?;
        to.write_all(&body)?;
        to.write_all(&checksum.to_be_bytes())
    }

    pub(super) fn decode(self, bytes: &[u8]) -> io::Result<State> {
        let content = match bytes.split_last_chunk() {
            Some((content, sum)) if crc32c::crc32c(content).to_be_bytes() == *sum => content,
            _ => return Err(invalid("its checksum is wrong")),
        };
        let ((applied, body), name) = (self.split_head(content)?, self.machine.name);
        let machine = (self.machine.decode)(body);
        let machine =
            machine.map_err(|it| invalid(format!("it holds no state of {name:?}: {it}")))?;
        Ok(State { applied, machine })
    }

    /// Decodes what precedes the state, without verifying the checksum.
    pub(super) fn split_head(self, bytes: &[u8]) -> io::Result<(Applied, &[u8])> {
        let head = match bytes.strip_prefix(&MAGIC) {
            Some([VERSION, head @ ..]) => head,
            Some([other, ..]) => {
                return Err(invalid(format!("this release cannot read format {other}")));
            }
            _ => return Err(invalid("it is not a snapshot")),
        };
        let (cluster, head) = postcard::take_from_bytes::<u128>(head).map_err(invalid)?;
        check_applied(head)?;
        let (applied, body) = postcard::take_from_bytes::<Applied>(head).map_err(invalid)?;
        if cluster != self.cluster {
            Err(invalid("it belongs to another cluster or state machine"))
        } else if applied.index() > INDEX_MAX {
            Err(invalid("its index is out of range"))
        } else {
            Ok((applied, body))
        }
    }
}

fn invalid(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}

/// Decodes a snapshot of the cluster ID 0 and encodes it again, for the fuzzer.
pub fn recode_snapshot<S: StateMachine>(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let (cluster, machine, mut again) = (0, MachineType::of::<S>(), Vec::new());
    let format = Format { cluster, machine };
    format.write(format.decode(bytes)?, &mut again)?;
    Ok(again)
}
