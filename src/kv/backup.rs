//! The backup file: a header, followed by a snapshot.
//!
//! ```text
//!   "AQKB" | version u16 | founding ID u128, or 0 | crc32c u32 of the header | snapshot
//! ```

use std::fs::File;
use std::io::{self, Read, Seek};

use aqueduct_raft::internal::{
    BACKUP_VERSION, HeaderError, Magic, backup_header, read_backup_header,
};

use super::limits::Limits;
use super::snapshot::{SnapshotError, read_position, read_snapshot, verify_snapshot};
use super::state::StateMachine;

pub(super) const MAGIC: Magic = *b"AQKB";

/// An error from reading a backup.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// An I/O error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is not a backup.
    #[error("the file is not a backup")]
    NotABackup,
    /// The backup was written by a newer release.
    #[error("the backup has format {found}, but this release supports {BACKUP_VERSION}")]
    Version {
        /// The file's format version.
        found: u16,
    },
    /// The header's checksum does not match.
    #[error("the backup is damaged in its header")]
    Header,
    /// The content is corrupt or truncated, or was written by a store with different `Limits`.
    #[error("the backup is unusable")]
    Content(#[from] SnapshotError),
}

/// The content of a backup.
#[derive(Debug)]
#[non_exhaustive]
pub struct Backup {
    /// The random ID that the backed-up cluster was given when it was created, if it had one.
    pub founding_id: Option<u128>,
    /// The state.
    pub state: StateMachine,
}

/// Reads and verifies a whole backup. Even invalid input cannot use more memory than `limits`
/// allows.
///
/// # Errors
/// Fails if the backup is invalid or incomplete, or was written by a store with different limits.
pub fn read_backup(input: &mut impl Read, limits: &Limits) -> Result<Backup, BackupError> {
    let founding_id = read_header(input)?;
    let state = read_snapshot(input, limits)?;
    Ok(Backup { founding_id, state })
}

pub(super) fn header(founding_id: Option<u128>) -> Vec<u8> {
    backup_header(MAGIC, founding_id)
}

fn read_header(input: &mut impl Read) -> Result<Option<u128>, BackupError> {
    read_backup_header(MAGIC, input).map_err(|error| match error {
        HeaderError::Io(error) => BackupError::Io(error),
        HeaderError::NotABackup => BackupError::NotABackup,
        HeaderError::Version(found) => BackupError::Version { found },
        HeaderError::Damaged => BackupError::Header,
    })
}

/// Reads the founding ID and the revision of a backup.
pub(super) fn origin(mut file: &File) -> Result<(Option<u128>, u64), BackupError> {
    Ok((read_header(&mut file)?, read_position(&mut file)?.index))
}

/// Verifies the content of a backup, and returns its revision.
pub(super) fn verify(mut file: &File) -> Result<u64, BackupError> {
    file.rewind()?;
    read_header(&mut file)?;
    Ok(verify_snapshot(&mut file)?.index)
}
