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
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest};
use openraft::type_config::alias::LogIdOf;
use openraft::vote::RaftLeaderId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::types::StandardTypes;
use crate::types::leader_mode::{LeaderId, is_single};

/// The method for `AppendEntries`, including heartbeats and leadership checks.
pub const APPEND: u16 = 0x0101;
/// The method for `RequestVote`.
pub const VOTE: u16 = 0x0102;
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
/// The method that returns the shapes of the application's types.
pub(crate) const SCHEMA: u16 = 0x010c;
/// The method with which a node asks whether it has been removed.
pub(crate) const REMOVAL: u16 = 0x010d;
/// The method for a `RequestVote` with the vote of the leader that has released its followers.
pub(crate) const RELEASED_VOTE: u16 = 0x010e;
/// The method with which a leader whose disk has stalled asks how long a sync takes.
pub(crate) const TIME_SYNC: u16 = 0x010f;

/// A bit that every node sets in HELLO's `features`, because a node of 0.4.0 refuses a peer without it.
pub(crate) const V2_FEATURE: u32 = 8;

/// The message version.
const WIRE_BASE: u16 = 0x0009;
/// The version bit for one leader per term, which changes leader IDs.
const WIRE_SINGLE_TERM: u16 = 0x0100;
/// The message version of a [`RaftNode`](crate::RaftNode) and a store.
pub const WIRE_VERSION: u16 = wire_version::<LeaderId>();

/// The size of the request header.
pub(super) const HEADER_BYTES: usize = 10;
/// The size limit of a snapshot's vote and metadata, which include the membership.
pub(super) const META_BYTES_MAX: usize = 1 << 20;
/// The size of a snapshot's trailer: an empty chunk, the checksum and the byte count.
pub(super) const TRAILER_BYTES: usize = 16;

/// Returns the message version for these leader IDs. HELLO and every request carry it, so that
/// incompatible builds do not misinterpret each other.
pub(crate) const fn wire_version<L: RaftLeaderId>() -> u16 {
    WIRE_BASE
        | if is_single::<L>() {
            WIRE_SINGLE_TERM
        } else {
            0
        }
}

/// Returns whether two message versions differ at most in their leader IDs, which only the messages
/// between nodes contain.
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
        let end = fault.text.floor_char_boundary(TEXT_BYTES_MAX);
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

/// The response to an append.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub enum AppendResponse<C: StandardTypes> {
    /// The peer has stored the entries.
    Success,
    /// This number is not used.
    Reserved(Never),
    /// The peer lacks the entry before them.
    Conflict,
    /// The peer has this later vote.
    HigherVote(C::Vote),
    /// The peer lacks the entry before them, and has these, which include its last one.
    ConflictAmong(Vec<LogIdOf<C>>),
}

/// A value that cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Never {}

impl<C: StandardTypes> AppendResponse<C> {
    pub(crate) fn of(result: AppendResult<C>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
            Err(AppendError::Conflict { hint, .. }) => {
                hint.map_or(Self::Conflict, |it| Self::ConflictAmong(it.log_ids))
            }
        }
    }
}

/// The request for a vote or a pre-vote.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct Ballot<C: StandardTypes> {
    pub(crate) vote: C::Vote,
    pub(crate) last_log_id: Option<LogIdOf<C>>,
}

impl<C: StandardTypes> Ballot<C> {
    pub(crate) fn of(request: &VoteRequest<C>) -> Self {
        let (vote, last_log_id) = (request.vote.clone(), request.last_log_id.clone());
        Ballot { vote, last_log_id }
    }

    pub(crate) fn into_request(self) -> VoteRequest<C> {
        VoteRequest::new(self.vote, self.last_log_id)
    }
}

/// Returns whether the entries cannot follow `prev_log_id` in their leader's log. A node that accepted
/// such a request would diverge permanently.
pub(crate) fn has_inconsistent_entries<C: StandardTypes>(rpc: &AppendEntriesRequest<C>) -> bool {
    let mut before = rpc.prev_log_id.clone();
    for id in rpc.entries.iter().map(|it| it.log_id()) {
        let next = before
            .as_ref()
            .map_or(Some(0), |it| it.index.checked_add(1));
        if next != Some(id.index) || before.as_ref() > Some(&id) {
            return true;
        }
        before = Some(id);
    }
    // A leader cannot have entries from a later leader.
    let leader = rpc.vote.leader_id().to_committed();
    !rpc.entries.is_empty() && before.is_some_and(|last| last.leader_id > leader)
}

#[cfg(test)]
mod tests {
    use openraft::Vote;
    use openraft::raft::VoteResponse;
    use openraft::vote::leader_id_std;

    use super::*;

    openraft::declare_raft_types!(Several);
    openraft::declare_raft_types!(Single: LeaderId = leader_id_std::LeaderId<u64, u64>);

    #[test]
    fn request_encoding_matches_documented_layout() {
        fn check<C: StandardTypes<NodeId = u64>>(wire: u16, vote: &[u8]) {
            let header = Header {
                group: 0x0102_0304_0506_0708,
                wire,
            };
            assert_eq!(wire_version::<C::LeaderId>(), wire);
            let request = VoteRequest::<C>::new(Vote::new(5, 3), None);
            let mut body = header.request(&Ballot::of(&request)).unwrap();
            // The committed flag and the absent log ID follow the leader ID.
            let group = [1, 2, 3, 4, 5, 6, 7, 8];
            assert_eq!(
                body,
                [&group[..], &wire.to_be_bytes(), vote, &[0, 0]].concat()
            );
            assert_eq!(Header::split(&mut body), Some(header));
            let decoded = Postcard.decode::<Ballot<C>>(&body).unwrap();
            assert_eq!(decoded.into_request(), request);
        }
        check::<Several>(0x0009, &[5, 3]);
        check::<Single>(0x0109, &[5, 1, 3]);
        assert_eq!(Header::split(&mut Bytes::from_static(&[0; 9])), None);
    }

    #[test]
    fn a_conflict_carries_its_hint() {
        let log_id = openraft::testing::log_id::<Single>(2, 1, 9);
        let encoded = |hint| {
            let conflict = Err(AppendError::<Single>::Conflict { log_id, hint });
            encode_response(&Ok(AppendResponse::of(conflict)))
        };
        assert_eq!(encoded(None), [0, 2][..]);
        let hint = openraft::raft::ConflictHint::new(vec![log_id]);
        assert_eq!(encoded(Some(hint)), [0, 4, 1, 2, 9][..]);
    }

    #[test]
    fn responses_and_errors_round_trip() {
        let response = VoteResponse::<Several>::new(Vote::new(5, 3), None, true);
        let body = encode_response(&Ok(response.clone()));
        assert_eq!(body[0], 0);
        assert_eq!(
            decode_response::<VoteResponse<Several>>(body),
            Ok(Ok(response))
        );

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
}
