//! What the backup files of a `RaftNode` and of the store share: the header, and how one replaces
//! another.
//!
//! ```text
//!   magic | version u16 | founding ID u128, or 0 | crc32c u32 of the header | content
//! ```

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};

use crate::files::scratch::Scratch;

/// The first bytes of a file, which tell its kind.
pub type Magic = [u8; 4];

/// The format version of a backup.
pub const BACKUP_VERSION: u16 = 1;
const HEADER_BYTES: usize = 26;
/// The longest sequence of symbolic links that is followed, as on Linux.
const LINKS_MAX: usize = 40;

/// An error from reading the header of a backup.
#[derive(Debug, thiserror::Error)]
pub enum HeaderError {
    /// An I/O error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is not a backup of this kind.
    #[error("the file is not a backup")]
    NotABackup,
    /// The backup has this other format.
    #[error("the backup has format {0}, but this release supports {BACKUP_VERSION}")]
    Version(u16),
    /// The checksum does not match.
    #[error("the backup is damaged in its header")]
    Damaged,
}

/// Returns the header for a backup of the cluster with this founding ID.
pub fn backup_header(kind: Magic, founding_id: Option<u128>) -> Vec<u8> {
    let id = founding_id.unwrap_or(0).to_be_bytes();
    let mut header = [&kind[..], &BACKUP_VERSION.to_be_bytes(), &id].concat();
    header.extend(crc32c::crc32c(&header).to_be_bytes());
    header
}

/// Reads a header, and returns the founding ID.
pub fn read_backup_header(kind: Magic, input: &mut impl Read) -> Result<Option<u128>, HeaderError> {
    let mut found = [0; HEADER_BYTES];
    match input.read_exact(&mut found) {
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error.into()),
        Ok(()) if found.starts_with(&kind) => {}
        _ => return Err(HeaderError::NotABackup),
    }
    let [_, _, _, _, high, low, id @ .., _, _, _, _] = found;
    let (version, id) = (u16::from_be_bytes([high, low]), u128::from_be_bytes(id));
    if version != BACKUP_VERSION {
        return Err(HeaderError::Version(version));
    }
    if backup_header(kind, Some(id)) != found {
        return Err(HeaderError::Damaged);
    }
    Ok(Some(id).filter(|id| *id != 0))
}

/// A backup that is being written. It replaces its destination only once it is complete.
#[derive(Debug)]
pub struct Draft {
    destination: PathBuf,
    scratch: Scratch,
}

impl Draft {
    /// Fails if the destination exists and is neither empty nor a backup of this kind. A symbolic
    /// link stands for its target.
    pub fn create(destination: &Path, kind: Magic) -> io::Result<Self> {
        if destination.try_exists()? {
            let metadata = fs::metadata(destination)?;
            let mut magic = Vec::new();
            if metadata.is_file() {
                File::open(destination)?.take(4).read_to_end(&mut magic)?;
            }
            if !metadata.is_file() || (!magic.is_empty() && magic != kind) {
                let text = "it exists and is not a backup, so it is not replaced";
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
            }
        }
        let destination = follow_links(destination)?;
        Ok(Draft {
            scratch: Scratch::beside(&destination)?,
            destination,
        })
    }

    /// Returns the temporary file.
    pub fn file(&self) -> &File {
        &self.scratch.file
    }

    /// Fails if the destination holds a backup that this one is not known to continue. `origin` reads
    /// the founding ID and the revision from the start of a backup.
    pub fn check_is_successor<E: Display>(
        &self,
        origin: impl Fn(&File) -> Result<(Option<u128>, u64), E>,
    ) -> io::Result<()> {
        let old = match File::open(&self.destination) {
            Ok(old) if old.metadata()?.len() > 0 => old,
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => return Ok(()),
        };
        self.file().rewind()?;
        let (cluster, revision) =
            origin(self.file()).map_err(|it| io::Error::other(it.to_string()))?;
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
    pub fn publish(self) -> io::Result<()> {
        self.scratch.persist(&self.destination)
    }
}

/// Returns the name of the file that `path` leads to, which need not exist yet.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let mut target = path.to_owned();
    for _ in 0..=LINKS_MAX {
        if target.is_symlink() {
            target = target.with_file_name(fs::read_link(&target)?);
        } else if target.try_exists()? == path.try_exists()? {
            return Ok(target);
        } else {
            // A link in /proc can lead to a deleted file.
            break;
        }
    }
    Err(io::Error::other("it is a link to a file that has no name"))
}
