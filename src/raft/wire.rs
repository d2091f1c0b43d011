//! The encoding of Raft requests and responses as RPC bodies (`docs/spec/WIRE.md`, section 17).
//!
//! ```text
//! request:   group u64 | wire u16 | postcard(request)
//! response:  0 u8 | postcard(response)      or      1 u8 | kind u8 | UTF-8 text
//! snapshot:  group u64 | wire u16 | len u32 | postcard(vote, meta) | (len u32 | bytes)*
//!            | 0 u32 | crc32c u32 | bytes u64
//! ```

use aqueduct_rpc::msg::{Codec, CodecError, Postcard};
use bytes::{Buf, BufMut, Bytes};
use openraft::RaftLogId;
use openraft::RaftTypeConfig;
use openraft::raft::AppendEntriesRequest;
use openraft::{CommittedLeaderId, LogId, NodeId, Vote};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The method for `AppendEntries`, including heartbeats and leadership checks.
pub const APPEND: u16 = 0x0101;
/// The method for `RequestVote`.
pub const VOTE: u16 = 0x0102;
/// The method for one snapshot chunk, as produced by openraft 0.9's own chunking.
pub(crate) const INSTALL_CHUNK: u16 = 0x0103;
/// The method for streaming a whole snapshot.
pub const SNAPSHOT: u16 = 0x0104;
/// The method for a pre-vote, which asks how the peer would respond to a `RequestVote`.
pub const PRE_VOTE: u16 = 0x0105;
/// The method with which two nodes compare their records of each other's data directories.
pub(crate) const IDENTIFY: u16 = 0x0108;
/// The method with which a leader asks a follower to start an election.
pub(crate) const CAMPAIGN: u16 = 0x0109;
/// The method that reserves a node without data for the cluster that the caller is creating.
pub(crate) const RESERVE: u16 = 0x010a;
/// The method for an `AppendEntries` whose predecessor may still be in flight.
pub(crate) const APPEND_AHEAD: u16 = 0x010b;
/// The bit of HELLO's `features` with which a node announces [`APPEND_AHEAD`].
pub(crate) const AHEAD_FEATURE: u32 = 2;
/// The method that returns the shapes of the application's types.
pub(crate) const SCHEMA: u16 = 0x010c;
/// The bit of HELLO's `features` with which a node announces [`SCHEMA`].
pub(crate) const SCHEMA_FEATURE: u32 = 4;

/// The method with which a node asks whether it has been removed.
pub(crate) const REMOVAL: u16 = 0x010d;

/// The message version for openraft 0.9.
const WIRE_0_9: u16 = 0x0009;
/// The version bit for openraft's `single-term-leader` feature, which changes leader IDs.
const WIRE_SINGLE_TERM: u16 = 0x0100;

/// The size of the request header.
pub(super) const HEADER_BYTES: usize = 10;
/// The size limit of a snapshot's vote and metadata, which include the membership.
pub(super) const META_BYTES_MAX: usize = 1 << 20;
/// The size of a snapshot's trailer: an empty chunk, the checksum and the byte count.
pub(super) const TRAILER_BYTES: usize = 16;

/// Returns the message format version.
///
/// It reflects the openraft version and whether this build allows only one leader per term. HELLO
/// and every request carry it, so that incompatible builds do not misinterpret each other.
pub fn wire_version<N: NodeId>() -> u16 {
    // With `single-term-leader`, a leader ID is only the term, which here encodes as one byte.
    let id = CommittedLeaderId::<N>::new(1, N::default());
    let is_single = Postcard
        .encode_unchecked(&id)
        .is_ok_and(|bytes| bytes.len() == 1);
    WIRE_0_9 | if is_single { WIRE_SINGLE_TERM } else { 0 }
}

/// Returns whether two message versions differ at most in openraft's `single-term-leader` feature,
/// which affects only the messages between nodes.
pub fn is_client_compatible(one: u16, other: u16) -> bool {
    one | WIRE_SINGLE_TERM == other | WIRE_SINGLE_TERM
}

/// The kind of a peer's error. Its encoding is independent of openraft's error types.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FaultKind {
    /// The peer's Raft has stopped after a disk failure, a panic or a shutdown.
    Fatal,
    /// The peer has no such Raft group.
    NoGroup,
    /// The peer uses a different message format version.
    WireVersion,
    /// The peer could not decode the request.
    Malformed,
    /// A snapshot chunk does not continue from the previous one.
    SnapshotMismatch,
    /// A snapshot arrived corrupted or truncated.
    SnapshotBroken,
    /// A kind that this version does not know.
    Other(u8),
    /// The peer has not admitted this process. It must reconnect and identify itself.
    NotAdmitted,
    /// The peer has rejoined the cluster, and does not vote until it has caught up, or its state
    /// machine is too far behind for more entries.
    CatchingUp,
    /// The peer's own data has been refused.
    Refused,
}

impl FaultKind {
    fn number(self) -> u8 {
        match self {
            FaultKind::Fatal => 1,
            FaultKind::NoGroup => 2,
            FaultKind::WireVersion => 3,
            FaultKind::Malformed => 4,
            FaultKind::SnapshotMismatch => 5,
            FaultKind::SnapshotBroken => 6,
            FaultKind::NotAdmitted => 7,
            FaultKind::CatchingUp => 8,
            FaultKind::Refused => 9,
            FaultKind::Other(number) => number,
        }
    }

    fn of(number: u8) -> Self {
        match number {
            1 => FaultKind::Fatal,
            2 => FaultKind::NoGroup,
            3 => FaultKind::WireVersion,
            4 => FaultKind::Malformed,
            5 => FaultKind::SnapshotMismatch,
            6 => FaultKind::SnapshotBroken,
            7 => FaultKind::NotAdmitted,
            8 => FaultKind::CatchingUp,
            9 => FaultKind::Refused,
            number => FaultKind::Other(number),
        }
    }
}

/// An error returned by a peer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the peer returned {kind:?}: {text}")]
pub(crate) struct Fault {
    /// The kind of error.
    pub(crate) kind: FaultKind,
    /// A human-readable message.
    pub(crate) text: String,
}

impl Fault {
    pub(super) fn new(kind: FaultKind, text: impl ToString) -> Self {
        let text = text.to_string();
        Fault { kind, text }
    }
}

/// Error messages are truncated to this many bytes.
const TEXT_BYTES_MAX: usize = 1_024;

/// A request header: the Raft group and the message version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Header {
    pub(super) group: u64,
    pub(super) wire: u16,
}

impl Header {
    pub(super) fn encode(self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let mut to = &mut bytes[..];
        to.put_u64(self.group);
        to.put_u16(self.wire);
        bytes
    }

    /// Encodes a request with this header.
    pub(super) fn request<T: Serialize>(self, value: &T) -> Result<Bytes, CodecError> {
        let body = postcard::to_io(value, self.encode().to_vec())
            .map_err(|error| CodecError::new(&error.to_string()))?;
        Ok(body.into())
    }

    /// Removes the header from a request. Returns `None` if the request is too short.
    pub(super) fn split(body: &mut Bytes) -> Option<Self> {
        let group = body.try_get_u64().ok()?;
        let wire = body.try_get_u16().ok()?;
        Some(Header { group, wire })
    }
}

/// Encodes a response.
pub(super) fn encode_response<T: Serialize>(response: &Result<T, Fault>) -> Bytes {
    let encoded = match response {
        Ok(value) => {
            postcard::to_io(value, vec![0]).map_err(|error| Fault::new(FaultKind::Malformed, error))
        }
        Err(fault) => Err(fault.clone()),
    };
    let body = encoded.unwrap_or_else(|fault| {
        let mut end = fault.text.len().min(TEXT_BYTES_MAX);
        while !fault.text.is_char_boundary(end) {
            end -= 1;
        }
        [&[1, fault.kind.number()], &fault.text.as_bytes()[..end]].concat()
    });
    body.into()
}

/// Decodes a response. The outer error means that the response is malformed. The inner error is one
/// that the peer reported.
pub(super) fn decode_response<T: DeserializeOwned>(
    mut body: Bytes,
) -> Result<Result<T, Fault>, CodecError> {
    match body.try_get_u8() {
        Ok(0) => Postcard.decode(&body).map(Ok),
        Ok(1) => {
            let kind = body
                .try_get_u8()
                .map_err(|_| CodecError::new("error response without a kind"))?;
            let text = &body[..body.len().min(TEXT_BYTES_MAX)];
            let fault = Fault::new(FaultKind::of(kind), String::from_utf8_lossy(text));
            Ok(Err(fault))
        }
        _ => Err(CodecError::new("unknown response tag")),
    }
}

/// The trailer after a snapshot's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Trailer {
    pub(super) crc32c: u32,
    pub(super) bytes: u64,
}

impl Trailer {
    /// Adds a chunk to the checksum and the byte count.
    pub(super) fn add(&mut self, chunk: &[u8]) {
        self.crc32c = crc32c::crc32c_append(self.crc32c, chunk);
        self.bytes += u64::try_from(chunk.len()).expect("a length fits in u64");
    }

    /// Encodes the terminating empty chunk and this trailer.
    pub(super) fn encode(self) -> [u8; TRAILER_BYTES] {
        let mut bytes = [0; TRAILER_BYTES];
        let mut to = &mut bytes[..];
        to.put_u32(0);
        to.put_u32(self.crc32c);
        to.put_u64(self.bytes);
        bytes
    }
}

/// Returns whether the entries cannot follow `prev_log_id` in this leader's log.
///
/// openraft 0.9 reads entries for a follower while the log may be changing, and sends whatever it
/// finds. Entries may have been purged meanwhile. If this node was deposed, a later leader may also
/// have replaced them. A peer that accepted such a request would diverge permanently.
pub(crate) fn has_inconsistent_entries<C: RaftTypeConfig>(rpc: &AppendEntriesRequest<C>) -> bool {
    let mut before = rpc.prev_log_id.as_ref();
    for entry in &rpc.entries {
        let id = entry.get_log_id();
        let follows = id.index == before.map_or(0, |before| before.index + 1);
        if !follows || before > Some(id) {
            return true;
        }
        before = Some(id);
    }
    // A leader cannot have entries from a later leader.
    !rpc.entries.is_empty() && before.is_some_and(|last| last.leader_id > leader_of(&rpc.vote))
}

/// Returns the leader ID in the entries that the holder of this vote creates.
pub(crate) fn leader_of<N: NodeId>(vote: &Vote<N>) -> CommittedLeaderId<N> {
    let leader = vote.leader_id();
    CommittedLeaderId::new(leader.term, leader.voted_for().unwrap_or_default())
}

/// Returns the ID of a request's last entry.
pub(crate) fn last_of<C: RaftTypeConfig>(
    rpc: &AppendEntriesRequest<C>,
) -> Option<LogId<C::NodeId>> {
    rpc.entries.last().map(|entry| entry.get_log_id().clone())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use openraft::raft::{VoteRequest, VoteResponse};
    use openraft::{LeaderId, Vote};

    use super::{
        Fault, FaultKind, Header, WIRE_0_9, decode_response, encode_response, wire_version,
    };
    use aqueduct_rpc::msg::{Codec, Postcard};

    #[test]
    fn request_encoding_matches_documented_layout() {
        let header = Header {
            group: 0x0102_0304_0506_0708,
            wire: 0x0009,
        };
        let request = VoteRequest::<u64>::new(Vote::new(5, 3), None);
        let body = header.request(&request).expect("the value can be encoded");
        // The vote is the term, the node (an `Option` with `single-term-leader`) and the committed
        // flag. The absent log ID follows.
        let vote: &[u8] = match wire_version::<u64>() {
            WIRE_0_9 => &[5, 3],
            _ => &[5, 1, 3],
        };
        let group_and_wire = [1, 2, 3, 4, 5, 6, 7, 8, 0, 9];
        assert_eq!(&body[..], [&group_and_wire, vote, &[0, 0]].concat());
        let mut body = body;
        assert_eq!(Header::split(&mut body), Some(header));
        assert_eq!(Postcard.decode::<VoteRequest<u64>>(&body), Ok(request));
        assert_eq!(Header::split(&mut Bytes::from_static(&[0; 9])), None);
    }

    #[test]
    fn responses_and_errors_round_trip() {
        let response = VoteResponse::<u64>::new(Vote::new(5, 3), None, true);
        let body = encode_response(&Ok(response.clone()));
        assert_eq!(body[0], 0);
        assert_eq!(decode_response::<VoteResponse<u64>>(body), Ok(Ok(response)));

        let fault = Fault::new(FaultKind::Fatal, "the disk");
        let body = encode_response::<()>(&Err(fault.clone()));
        assert_eq!(&body[..], b"\x01\x01the disk");
        assert_eq!(decode_response::<()>(body), Ok(Err(fault)));
    }

    #[test]
    fn malformed_responses_fail_and_error_text_is_bounded() {
        for body in [&b""[..], b"\x02", b"\x01", b"\x00\xff", b"\x00\x05\x06"] {
            let body = Bytes::copy_from_slice(body);
            assert!(decode_response::<bool>(body.clone()).is_err(), "{body:?}");
        }
        let long = [&[1, 200][..], &[0xff; 10_000]].concat();
        let Ok(Err(fault)) = decode_response::<bool>(long.into()) else {
            panic!("an unknown kind must still decode as a fault");
        };
        assert_eq!(fault.kind, FaultKind::Other(200));
        assert!(fault.text.chars().count() <= 1_024);
        let fault = Fault::new(FaultKind::Fatal, "é".repeat(2_000));
        assert!(encode_response::<()>(&Err(fault)).len() <= 1_026);
    }

    #[test]
    fn wire_version_reflects_single_term_leader_feature() {
        let (first, second) = (LeaderId::<u64>::new(7, 1), LeaderId::<u64>::new(7, 2));
        // Leader IDs within a term are ordered only without `single-term-leader`.
        let version = match first < second {
            true => 0x0009,
            false => 0x0109,
        };
        assert_eq!(wire_version::<u64>(), version);
        assert_eq!(wire_version::<u8>(), version);
    }
}
