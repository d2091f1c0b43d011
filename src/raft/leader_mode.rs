//! Recognizes stored data of a build that differs in openraft's feature `single-term-leader`.
//!
//! The feature changes the encoding of log IDs and votes, and no file records it. The values show it
//! nonetheless, because they have the shape of only one mode. Data that fits both modes or neither
//! passes these checks, and is left to the caller's decoder.

use std::io;

use aqueduct_rpc::msg::Postcard;
use openraft::{BasicNode, CommittedLeaderId, Membership};
use serde::de::DeserializeOwned;

/// A log ID with the feature: the term and the index.
pub(crate) type SingleId = (u64, u64);
/// A log ID without the feature: the term, the leader and the index.
pub(crate) type SeveralId<N> = (u64, N, u64);

/// Returns whether this build has the feature.
pub(crate) fn is_single_term_leader() -> bool {
    // The leader ID is then only the term, which here encodes as one byte.
    let id = Postcard.encode_unchecked(&CommittedLeaderId::new(1, 1_u64));
    id.is_ok_and(|bytes| bytes.len() == 1)
}

/// Fails if a stored value has only the shape of the mode that this build lacks.
pub(crate) fn check(fits_single: bool, fits_several: bool) -> io::Result<()> {
    let with = match (fits_single, fits_several, is_single_term_leader()) {
        (true, false, false) => "with",
        (false, true, true) => "without",
        _ => return Ok(()),
    };
    let text = format!(
        "it was written by a build {with} openraft's feature `single-term-leader`, and only such a \
         build can open it"
    );
    Err(io::Error::new(io::ErrorKind::Unsupported, text))
}

/// Checks bytes that begin with a state's last log ID and its `StoredMembership`.
pub fn check_applied(bytes: &[u8]) -> io::Result<()> {
    fn fits<Id: DeserializeOwned>(bytes: &[u8]) -> bool {
        type Members = Membership<u64, BasicNode>;
        match postcard::take_from_bytes::<(Option<Id>, Option<Id>, Members)>(bytes) {
            Ok(((Some(_), Some(_), members), _)) => {
                let mut voters = members.voter_ids().peekable();
                voters.peek().is_some() && voters.all(|id| members.get_node(&id).is_some())
            }
            _ => false,
        }
    }
    check(fits::<SingleId>(bytes), fits::<SeveralId<u64>>(bytes))
}
