//! The metadata of a directory entry. `std` cannot read its own type through a directory handle.

use std::fs::{File, Metadata};
use std::io;
use std::time::SystemTime;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FileType {
    File,
    Directory,
    Symlink,
    Other,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Status {
    pub(super) file_type: FileType,
    pub(super) len: u64,
    /// The permission, set-ID and sticky bits, or the usual ones on a system that has none.
    pub(super) mode: u16,
    pub(super) modified: Option<SystemTime>,
    /// The device and inode. Stable Rust exposes them, and the link count, only on Unix.
    pub(super) identity: Option<(u64, u64)>,
    pub(super) has_other_links: bool,
}

impl Status {
    pub(super) fn of(file: &File) -> io::Result<Status> {
        Ok(Status::from(&file.metadata()?))
    }

    pub(super) fn is_file(&self) -> bool {
        self.file_type == FileType::File
    }

    pub(super) fn is_dir(&self) -> bool {
        self.file_type == FileType::Directory
    }

    pub(super) fn is_symlink(&self) -> bool {
        self.file_type == FileType::Symlink
    }

    pub(super) fn is_same_file(&self, other: &Status) -> bool {
        (self.file_type, self.identity) == (other.file_type, other.identity)
    }
}

impl From<&Metadata> for Status {
    fn from(it: &Metadata) -> Status {
        #[cfg(unix)]
        let (mode, identity, links) = {
            use std::os::unix::fs::MetadataExt;
            (
                (it.mode() & 0o7777) as u16,
                Some((it.dev(), it.ino())),
                it.nlink(),
            )
        };
        #[cfg(not(unix))]
        let (mode, identity, links) = (if it.is_dir() { 0o755 } else { 0o644 }, None, 1);
        Status {
            file_type: match it.file_type() {
                kind if kind.is_file() => FileType::File,
                kind if kind.is_dir() => FileType::Directory,
                kind if kind.is_symlink() => FileType::Symlink,
                _ => FileType::Other,
            },
            len: it.len(),
            mode,
            modified: it.modified().ok(),
            identity,
            has_other_links: links > 1,
        }
    }
}
