//! The snapshot format, which is the same on disk and in a state transfer.

use aqueduct_rpc::msg::{Codec, Postcard};

use crate::error::FormatError;
use crate::machine::{State, StateMachine};

const MAGIC: &[u8] = b"AQCS";
const VERSION: u8 = 1;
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
        let bytes = postcard::to_extend(&(VERSION, self.chain, &self.state), MAGIC.to_vec());
        let mut bytes = bytes.map_err(FormatError::invalid)?;
        bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
        Ok(bytes)
    }

    /// Parses the stored form.
    ///
    /// # Errors
    /// If it is corrupt, has another version, or is from another state machine.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let checked = bytes.split_last_chunk();
        let checked = checked.filter(|(rest, sum)| crc32c::crc32c(rest).to_be_bytes() == **sum);
        let (content, _) = checked.ok_or_else(|| FormatError::invalid("its checksum is wrong"))?;
        let (chain, state): (u64, State<S>) = match content.strip_prefix(MAGIC) {
            Some([VERSION, rest @ ..]) => Postcard.decode(rest).map_err(|error| {
                FormatError::invalid(format!("it holds no state of {:?}: {error}", S::NAME))
            })?,
            Some([other, ..]) => return Err(FormatError::Version(*other)),
            _ => return Err(FormatError::invalid("it is not a chain snapshot")),
        };
        if state.index() > INDEX_MAX {
            return Err(FormatError::invalid("its index is out of range"));
        }
        Ok(Snapshot { chain, state })
    }
}
