//! Items for the other crates of this project. They are not part of the public API.

pub use crate::address::{check_addresses, port_of};
#[cfg(fuzzing)]
pub use crate::admission::check_admission;
pub use crate::applied::Applied;
pub use crate::audit::{Audit, Checksum, Digest, Mismatch, Unsaved};
pub use crate::backup::{
    BACKUP_VERSION, Draft, HeaderError, Magic, backup_header, read_backup_header,
};
pub use crate::directory::{DirectoryError, open_log};
pub use crate::durable::{
    DiskFailure, OpenDatabase, begin_database, create_directory, intercept_syncs, is_damage,
    retry_while_busy, sync_name,
};
pub use crate::large_requests::LargeRequests;
pub use crate::leader_mode::{
    CommittedLeaderId, LeaderId, LogId, Membership, StoredMembership, check_applied, log_id,
};
pub use crate::local::{
    BasicTypes, CLOSE_TIMEOUT, Closing, Failure, Leadership, LocalConfig, LocalNode, MemberState,
    Members, Problem, Proposal, SnapshotInterval, StartError, Term, Unserved,
};
pub use crate::monitor::{Monitor, since_quorum};
pub use crate::net::{Contact, Errand, Link};
#[cfg(feature = "node")]
pub use crate::node::{apply_proposals, recode_backup, recode_snapshot, start_on};
pub use crate::private::{make_private, private_file};
pub use crate::replicated::{Adapter, Replicated};
pub use crate::restore::{
    LOG, Probe, Restorable, RestoreError, SAVED, STATE, Source, Survivor, UNFINISHED,
    create_snapshot, probe, recover, restore,
};
pub use crate::schema::{InUse, Schema};
pub use crate::scratch::Scratch;
pub use crate::sessions::{ClientSession, Lookup, Sessions, Ticket};
pub use crate::snapshots::{CURRENT, SnapshotDir, TempFile, Transfer, is_intact};
pub use crate::wire::{
    APPEND, AppendResponse, PRE_VOTE, SNAPSHOT, VOTE, WIRE_VERSION, is_client_compatible,
};
