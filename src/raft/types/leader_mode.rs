//! The leader IDs of [`RaftNode`](crate::RaftNode) and the store, which the feature
//! `single-term-leader` selects, and the recognition of stored data with the other kind.
//!
//! The kind changes the encoding of log IDs and votes, and no file records it. The values show it
//! nonetheless, because they have the shape of only one mode. Data that fits both modes or neither
//! passes these checks, and is left to the caller's decoder.

use std::io;

use openraft::BasicNode;
use openraft::vote::RaftLeaderId;
#[cfg(not(feature = "single-term-leader"))]
use openraft::vote::leader_id_adv as mode;
#[cfg(feature = "single-term-leader")]
use openraft::vote::leader_id_std as mode;
use serde::de::DeserializeOwned;

/// The ID of a leader or a candidate.
pub type LeaderId = mode::LeaderId<u64, u64>;
/// The ID of the leader that has created an entry.
pub type CommittedLeaderId = <LeaderId as RaftLeaderId>::Committed;
/// The ID of an entry.
pub type LogId = openraft::LogId<CommittedLeaderId>;
/// The voters and the learners, with their addresses.
pub type Membership = openraft::Membership<u64, BasicNode>;
/// A membership with the ID of its entry.
pub type StoredMembership = openraft::StoredMembership<CommittedLeaderId, Membership>;

/// A log ID with one leader per term: the term and the index.
pub(crate) type SingleId = (u64, u64);
/// A log ID with several: the term, the leader and the index.
pub(crate) type SeveralId<N> = (u64, N, u64);

/// Returns the ID of an entry that `leader` has created in `term`.
pub fn log_id(term: u64, leader: u64, index: u64) -> LogId {
    LogId::new(LeaderId::new(term, leader).to_committed(), index)
}

/// Returns whether a term has only one leader, as in the Raft paper.
pub(crate) const fn is_single<L: RaftLeaderId>() -> bool {
    !L::TOTALLY_ORDERED
}

/// Fails if a stored value has only the shape of the other mode than that of `L`.
pub(crate) fn check<L: RaftLeaderId>(fits_single: bool, fits_several: bool) -> io::Result<()> {
    let with = match (fits_single, fits_several, is_single::<L>()) {
        (true, false, false) => "with",
        (false, true, true) => "without",
        _ => return Ok(()),
    };
    let text = format!(
        "it was written by a build {with} the feature `single-term-leader`, and only a build {with} \
         aqueduct's feature of that name can open it"
    );
    Err(io::Error::new(io::ErrorKind::Unsupported, text))
}

/// Checks bytes that begin with a state's last log ID and its `StoredMembership`.
pub fn check_applied(bytes: &[u8]) -> io::Result<()> {
    fn fits<Id: DeserializeOwned>(bytes: &[u8]) -> bool {
        match postcard::take_from_bytes::<(Option<Id>, Option<Id>, Membership)>(bytes) {
            Ok(((Some(_), Some(_), members), _)) => {
                let mut voters = members.voter_ids().peekable();
                voters.peek().is_some() && voters.all(|id| members.get_node(&id).is_some())
            }
            _ => false,
        }
    }
    check::<LeaderId>(fits::<SingleId>(bytes), fits::<SeveralId<u64>>(bytes))
}
