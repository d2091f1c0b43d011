//! The backup file: a header, followed by a snapshot.
//!
//! ```text
//!   "AQKB" | version u16 | founding ID u128, or 0 | crc32c u32 of the header | snapshot
//! ```

use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};

use aqueduct_raft::internal::{private_file, sync_name};

use super::limits::Limits;
use super::snapshot::{SnapshotError, read_position, read_snapshot};
use super::state::StateMachine;

const MAGIC: &[u8; 4] = b"AQKB";
const VERSION: u16 = 1;
const HEADER_BYTES: usize = 26;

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
    #[error("the backup has format {found}, but this release supports {VERSION}")]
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
    let id = founding_id.unwrap_or(0).to_be_bytes();
    let mut header = [&MAGIC[..], &VERSION.to_be_bytes(), &id].concat();
    header.extend(crc32c::crc32c(&header).to_be_bytes());
    header
}

fn read_header(input: &mut impl Read) -> Result<Option<u128>, BackupError> {
    let mut found = [0; HEADER_BYTES];
    match input.read_exact(&mut found) {
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error.into()),
        Ok(()) if found.starts_with(MAGIC) => {}
        _ => return Err(BackupError::NotABackup),
    }
    let [_, _, _, _, high, low, id @ .., _, _, _, _] = found;
    let (version, id) = (u16::from_be_bytes([high, low]), u128::from_be_bytes(id));
    if version != VERSION {
        return Err(BackupError::Version { found: version });
    }
    if header(Some(id)) != found {
        return Err(BackupError::Header);
    }
    Ok(Some(id).filter(|id| *id != 0))
}

/// Returns the founding ID and the revision of a backup.
fn origin(mut file: &File) -> Result<(Option<u128>, u64), BackupError> {
    file.rewind()?;
    Ok((read_header(&mut file)?, read_position(&mut file)?.index))
}

/// A backup that is being written. It replaces its destination only once it is complete.
#[derive(Debug)]
pub(super) struct Draft {
    path: PathBuf,
    destination: PathBuf,
    pub(super) file: File,
}

impl Draft {
    /// Fails if the destination exists and is neither empty nor a backup.
    pub(super) fn create(destination: &Path) -> io::Result<Self> {
        if destination.try_exists()? {
            let metadata = fs::metadata(destination)?;
            let mut magic = Vec::new();
            if metadata.is_file() {
                File::open(destination)?.take(4).read_to_end(&mut magic)?;
            }
            if !metadata.is_file() || (!magic.is_empty() && magic != MAGIC) {
                let text = "it exists and is not a backup, so it is not replaced";
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
            }
        }
        let mut path = destination.as_os_str().to_owned();
        path.push(format!(".{:08x}.part", getrandom::u32().unwrap_or(0)));
        Ok(Draft {
            file: private_file().create_new(true).open(&path)?,
            path: path.into(),
            destination: destination.to_owned(),
        })
    }

    /// Verifies the content, and returns its revision.
    pub(super) fn verify(&mut self) -> Result<u64, BackupError> {
        self.file.rewind()?;
        read_header(&mut self.file)?;
        Ok(super::snapshot::verify_snapshot(&mut self.file)?.index)
    }

    /// Fails if the destination holds a backup that this one is not known to continue.
    pub(super) fn check_is_successor(&self) -> io::Result<()> {
        let old = match File::open(&self.destination) {
            Ok(old) if old.metadata()?.len() > 0 => old,
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => return Ok(()),
        };
        let (cluster, revision) = origin(&self.file).map_err(io::Error::other)?;
        let why = match origin(&old) {
            Err(error) => format!("it holds a backup that cannot be compared ({error})"),
            Ok((old @ Some(_), _)) if old != cluster => {
                "it holds a backup of another cluster, or from before a restore".to_owned()
            }
            Ok((_, old)) if old > revision => {
                format!("it holds revision {old}, and the node has only revision {revision}")
            }
            Ok(_) => return Ok(()),
        };
        let text = format!("{why}, so it is not replaced; move it away, or choose another name");
        Err(io::Error::new(io::ErrorKind::AlreadyExists, text))
    }

    /// Moves the file to its destination, durably.
    pub(super) fn publish(self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.path, &self.destination)?;
        sync_name(&self.destination)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // After `publish`, the temporary file no longer exists and this fails harmlessly.
        let _ = fs::remove_file(&self.path);
    }
}
