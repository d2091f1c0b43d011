//! The RPC methods of a replica, and the framing of the link between two replicas.
//!
//! Bodies are postcard. Each unary method responds with a `Result<_, Rejection>`.

use aqueduct_raft::PeerIdentity;
use aqueduct_rpc::msg::{Codec, CodecError, Hello, Postcard};
use bytes::{Buf, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::machine::MESSAGE_BYTES_MAX;
use crate::membership::Role;
use crate::replica::{Ack, Append, BATCH_BYTES};

/// Takes a `Write` and returns its `Outcome`.
pub(crate) const WRITE: u16 = 1;
/// Takes a query of the state machine and returns its answer.
pub(crate) const READ: u16 = 2;
/// Takes a chain ID and returns the tail's `Ack`.
pub(crate) const VERSION: u16 = 3;
/// Takes `()` and returns a [`NodeStatus`].
pub(crate) const STATUS: u16 = 4;
/// Takes [`Frame::Open`], an `Offer` and further frames. Returns a stream of [`Upward`] messages.
pub(crate) const LINK: u16 = 6;
/// Takes a `Member` and returns whether the replica can call that member.
pub(crate) const REACH: u16 = 7;
/// Takes `()` and returns the replica's `Interface`.
pub(crate) const INTERFACE: u16 = 8;
/// Only a replica of 0.4.0 serves it. It takes an epoch, and says whether its state has differed.
pub(crate) const RETIRED_CHECKSUMS: u16 = 10;
/// Takes an epoch, and the caller's ID and `Checksums`. The head returns its `Split`.
pub(crate) const COMPARE: u16 = 11;

/// The version of these messages. It lies outside the range of versions that Raft uses.
const WIRE_VERSION: u16 = 0x4301;
/// The largest request, response or frame.
pub(crate) const BODY_BYTES_MAX: usize = MESSAGE_BYTES_MAX + 2 * BATCH_BYTES;
const NAME_BYTES_MAX: usize = 48;
/// In a HELLO, the chain's ID follows this start of the service name.
const SERVICE_PREFIX: &str = "chain ";

/// What a replica reports about itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The replica ID.
    pub id: u64,
    /// Its position in the chain.
    pub role: Role,
    /// Its epoch, or 0 if it knows none.
    pub epoch: u64,
    /// The index of the last write that it has received.
    pub last: u64,
    /// The index of the last write that it knows to be committed.
    pub committed: u64,
    /// Whether it is a member with a valid lease.
    pub is_serving: bool,
    /// What keeps it from serving or from committing writes, if that is known. Otherwise it says who agrees
    /// with whom, while the members' states differ.
    pub problem: Option<String>,
}

/// A message from a replica to its successor.
#[derive(Debug, Serialize, Deserialize)]
pub enum Frame {
    /// The first frame.
    Open {
        /// The chain ID.
        chain: u64,
        /// The sender's epoch.
        epoch: u64,
    },
    /// A sign of life.
    Heartbeat,
    /// The next part of a snapshot.
    Chunk(Bytes),
    /// The snapshot is complete.
    Install,
    /// Writes, or a new stable index.
    Append(Append),
}

/// A message from a replica to its predecessor.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Upward {
    /// A sign of life.
    Heartbeat,
    /// The response to the offer: the index after which the successor needs writes, or `None` if it
    /// needs a snapshot.
    Start(Option<u64>),
    /// An acknowledgement.
    Ack(Ack),
    /// The index that the sender and all later replicas have recorded as committed.
    Recorded(Ack),
}

/// Encodes a message after its length, which has 4 bytes in network order.
pub(crate) fn frame(message: &impl Serialize) -> Bytes {
    let encoded = postcard::to_extend(message, vec![0; 4]);
    let mut bytes = encoded.expect("postcard encodes numbers, bytes and lists");
    let len = u32::try_from(bytes.len() - 4).expect("batches and commands are bounded");
    bytes[..4].copy_from_slice(&len.to_be_bytes());
    bytes.into()
}

/// Splits a byte stream into messages.
#[derive(Default, Debug)]
pub struct FrameBuffer(BytesMut);

impl FrameBuffer {
    /// Adds received bytes. Call it only when [`FrameBuffer::pop`] has nothing.
    pub fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Returns the next message if it is complete.
    ///
    /// # Errors
    /// If it is malformed or too long.
    pub fn pop<T: DeserializeOwned>(&mut self) -> Result<Option<T>, CodecError> {
        let Some((len, rest)) = self.0.split_first_chunk() else {
            return Ok(None);
        };
        let len = usize::try_from(u32::from_be_bytes(*len)).unwrap_or(usize::MAX);
        if len > BODY_BYTES_MAX {
            return Err(CodecError::new("the frame is too long"));
        }
        let Some(message) = rest.get(..len).map(|it| Postcard.decode(it)).transpose()? else {
            return Ok(None);
        };
        self.0.advance(4 + len);
        Ok(Some(message))
    }
}

/// Returns the service name in the HELLO of a caller that expects the chain with this ID.
pub(crate) fn service_of(chain: u64) -> String {
    format!("{SERVICE_PREFIX}{chain:016x}")
}

/// Returns whether a caller's HELLO names a chain with another ID than this one.
pub(crate) fn wants_other_chain(hello: &Hello, chain: u64) -> bool {
    hello.service.starts_with(SERVICE_PREFIX) && hello.service != service_of(chain)
}

/// A chain's name and the ID of its control plane's cluster.
#[derive(Clone, Debug)]
pub(crate) struct ChainName {
    pub(crate) cluster: u128,
    pub(crate) name: String,
}

impl ChainName {
    pub(crate) fn new(cluster: u128, name: &str) -> Result<Self, String> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
            // No escapes, because a program that prints the error may escape it too.
            let shown = |it: char| {
                if it.escape_debug().len() == 1 {
                    it
                } else {
                    '?'
                }
            };
            let mut chars = name.chars().map(shown);
            let start = String::from_iter(chars.by_ref().take(2 * NAME_BYTES_MAX));
            let rest = chars.next().map_or("", |_| "...");
            return Err(format!(
                "invalid chain name \"{start}\"{rest}: use 1 to {NAME_BYTES_MAX} ASCII letters, \
                 digits, '-', '_' or '.'"
            ));
        }
        let name = name.to_owned();
        Ok(ChainName { cluster, name })
    }

    /// Returns the identity of a replica's directory and connections.
    pub(crate) fn identity(&self, id: u64) -> PeerIdentity {
        let identity = PeerIdentity::of(self.cluster, &(&self.name, id));
        identity.expect("a name and an ID take less than 64 bytes")
    }

    pub(crate) fn hello(&self) -> Hello {
        Hello {
            cluster: self.cluster,
            wire: WIRE_VERSION,
            service: "chain".into(),
            ..Hello::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_reassembled_and_an_oversized_one_is_refused_by_its_length() {
        let (mut buffer, mut received) = (FrameBuffer::default(), Vec::<String>::new());
        for byte in [frame(&"one"), frame(&"two")].concat() {
            buffer.push(&[byte]);
            received.extend(buffer.pop().unwrap());
        }
        assert_eq!(received, ["one", "two"]);
        buffer.push(&u32::try_from(BODY_BYTES_MAX + 1).unwrap().to_be_bytes());
        assert!(buffer.pop::<String>().is_err());
    }
}
