//! Items for the other crates of this project. They are not part of the public API.

#[cfg(fuzzing)]
pub use crate::admission::decision::check_admission;
pub use crate::directory::restore::{
    LOG, Probe, Restorable, RestoreError, SAVED, STATE, Source, Survivor, UNFINISHED,
    create_snapshot, probe, recover, restore,
};
pub use crate::directory::{DirectoryError, open_log};
pub use crate::files::backup::{
    BACKUP_VERSION, Draft, HeaderError, Magic, backup_header, read_backup_header,
};
pub use crate::files::durable::{
    DiskFailure, OpenDatabase, begin_database, create_directory, intercept_syncs, is_damage,
    retry_while_busy, sync_name,
};
pub use crate::files::private::{make_private, private_file};
pub use crate::files::scratch::Scratch;
pub use crate::files::snapshots::{CURRENT, SnapshotDir, TempFile, Transfer, is_intact};
pub use crate::local::replicated::{Adapter, Replicated};
pub use crate::local::{
    BasicTypes, CLOSE_TIMEOUT, Closing, Failure, Leadership, LocalConfig, LocalNode, MemberState,
    Members, Problem, Proposal, SnapshotInterval, StartError, Term, Unserved,
};
pub use crate::machine::Machine;
pub use crate::machine::audit::{
    AUDIT_TICK, Audit, Checked, Checksum, Checksums, Clock, Digest, SET_ASIDE_MAX, Sample, Sampler,
    Split, Unsaved,
};
pub use crate::machine::schema::{InUse, Schema};
pub use crate::machine::sessions::{ClientSession, Lookup, Sessions, Ticket};
pub use crate::monitor::{Monitor, since_quorum};
pub use crate::net::large_requests::LargeRequests;
pub use crate::net::{Contact, Errand, Link};
#[cfg(feature = "node")]
pub use crate::node::{apply_proposals, recode_backup, recode_snapshot, start_on};
pub use crate::types::address::{check_addresses, port_of};
pub use crate::types::applied::Applied;
pub use crate::types::leader_mode::{
    CommittedLeaderId, LeaderId, LogId, Membership, StoredMembership, check_applied, log_id,
};
pub use crate::wire::{
    APPEND, AppendResponse, PRE_VOTE, SNAPSHOT, VOTE, WIRE_VERSION, is_client_compatible,
};
