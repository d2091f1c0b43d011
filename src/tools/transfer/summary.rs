//! Summarizes a run of a tree's entries in one digest, so that unchanged ones need no offers.
//!
//! Both sides visit a directory, then its other entries by name, then its subdirectories by name.
//! For each entry that [`Summary::includes`], the digest covers the length of its path, the path,
//! its type, and the SHA-256 of its content or link target. For an archive, it also covers the mode
//! and time. It ends with one byte per entry: the bits that let other users read it.
//!
//! If the sides disagree on the order or the selection, the digests differ, and the entries are
//! offered one by one. So that costs only bytes.

use std::ffi::OsString;
use std::io;

use super::digest::{Digest, Hasher};
use super::mode;
use super::protocol::unix_nanos;
use super::status::{FileType, Status};

/// A larger file is offered by itself. That costs about 0.2% of its size, and a change in its batch
/// does not make both sides read it twice.
pub(super) const FILE_MAX: u64 = 64 << 10;

pub(super) struct Summary {
    is_archive: bool,
    hasher: Hasher,
    readers: Vec<u16>,
}

impl Summary {
    pub(super) fn new(is_archive: bool) -> Self {
        let (hasher, readers) = Default::default();
        Summary {
            is_archive,
            hasher,
            readers,
        }
    }

    /// Returns whether an entry belongs in the summary. A hard link of an archive does not.
    pub(super) fn includes(&self, status: &Status) -> bool {
        let is_linked = self.is_archive && status.has_other_links;
        match status.file_type {
            FileType::File => status.len <= FILE_MAX && !is_linked,
            FileType::Directory => true,
            FileType::Symlink => self.is_archive,
            FileType::Other => false,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.readers.len()
    }

    pub(super) fn add(&mut self, path: &[u8], status: &Status, content: Digest) {
        self.hasher.update(&(path.len() as u64).to_be_bytes());
        self.hasher.update(path);
        self.hasher
            .update(&[status.is_dir().into(), status.is_symlink().into()]);
        self.hasher.update(&content.0);
        if self.is_archive {
            let time = status.modified.map_or(i128::MIN, unix_nanos);
            self.hasher.update(&mode::of(status).to_be_bytes());
            self.hasher.update(&time.to_be_bytes());
        }
        self.readers.push(mode::readers(status));
    }

    /// Adds a directory or a symbolic link.
    pub(super) fn add_other(
        &mut self,
        path: &[u8],
        status: &Status,
        read_link: impl FnOnce() -> io::Result<OsString>,
    ) -> io::Result<()> {
        let mut target = Hasher::default();
        if status.is_symlink() {
            target.update(read_link()?.as_encoded_bytes());
        }
        self.add(path, status, target.digest());
        Ok(())
    }

    /// Returns the digests of a copy that is made with a umask of 022, 027 and 077. None of these
    /// is more readable than its source. The first is also the digest of the entries as they are.
    pub(super) fn digests(&self) -> [Digest; 3] {
        [0o022, 0o027, 0o077].map(|umask| {
            let mut hasher = self.hasher.clone();
            hasher.update(&Vec::from_iter(
                self.readers.iter().map(|it| (it & !umask) as u8),
            ));
            hasher.digest()
        })
    }
}
