//! Examines existing partial files, and writes new ones.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use super::digest::{Digest, Hasher};
use super::protocol::{Attributes, DATA_MAX};

/// Opens `path` for reading if it leads to a regular file.
///
/// The type is checked first, because opening a FIFO blocks and opening a device has side effects.
pub(crate) fn open_regular(path: &Path) -> io::Result<File> {
    let require_regular = |metadata: Metadata| match metadata.is_file() {
        true => Ok(()),
        false => Err(io::Error::other("it is not a plain file")),
    };
    require_regular(path.metadata()?)?;
    let file = File::open(path)?;
    require_regular(file.metadata()?)?;
    Ok(file)
}

/// An existing file that may be a prefix of the offered one. It is open for reading only.
pub(crate) struct Candidate {
    path: PathBuf,
    file: File,
    metadata: Metadata,
    hasher: Hasher,
}

impl Candidate {
    /// Hashes the file at `path`, if it is a readable regular file whose length is within `sizes`.
    ///
    /// A symbolic link is not followed, because it could lead out of the directory.
    pub(crate) fn examine(path: &Path, sizes: RangeInclusive<u64>) -> Option<Candidate> {
        let metadata = path.symlink_metadata().ok()?;
        if !metadata.is_file() || !sizes.contains(&metadata.len()) {
            return None;
        }
        let mut file = open_regular(path).ok()?;
        if !is_same_file(&metadata, &file.metadata().ok()?) {
            return None;
        }
        let mut hasher = Hasher::default();
        hasher.update_from(&mut file, metadata.len()).ok()?;
        Some(Candidate {
            path: path.to_owned(),
            file,
            metadata,
            hasher,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn length(&self) -> u64 {
        self.metadata.len()
    }

    pub(crate) fn digest(&self) -> Digest {
        self.hasher.digest()
    }

    /// Opens the file for appending. Returns `None` if the file is read-only or has changed since
    /// it was hashed. Also returns `None` if it has another hard link, because appending would
    /// change the content under that name too.
    pub(crate) fn reopen(&self) -> Option<Part> {
        let is_unchanged = |now: Metadata| {
            is_same_file(&self.metadata, &now)
                && !has_other_links(&now)
                && !now.permissions().readonly()
                && now.len() == self.length()
                && now.modified().ok() == self.metadata.modified().ok()
        };
        if !self.path.symlink_metadata().is_ok_and(is_unchanged) {
            return None;
        }
        let mut file = OpenOptions::new().write(true).open(&self.path).ok()?;
        file.seek(SeekFrom::Start(self.length())).ok()?;
        file.metadata().is_ok_and(is_unchanged).then(|| Part {
            file,
            hasher: self.hasher.clone(),
            length: self.length(),
        })
    }

    /// Appends the content to `part`, which hashes it again.
    pub(crate) fn copy_to(mut self, part: &mut Part) -> io::Result<()> {
        self.file.rewind()?;
        let mut buffer = vec![0; DATA_MAX];
        while part.length < self.length() {
            let left = usize::try_from(self.length() - part.length).unwrap_or(DATA_MAX);
            let bytes = &mut buffer[..left.min(DATA_MAX)];
            self.file.read_exact(bytes)?;
            part.append(bytes)?;
        }
        Ok(())
    }
}

/// A partial file that is being written.
pub(crate) struct Part {
    file: File,
    hasher: Hasher,
    length: u64,
}

impl Part {
    /// Creates an empty file at `path`, which must be a name reserved for partial files.
    ///
    /// An earlier partial file is unlinked instead of truncated, so that its other hard links keep
    /// their content. Anything else at `path` is left alone and causes `AlreadyExists`.
    pub(crate) fn create(path: &Path, attributes: Attributes) -> io::Result<Part> {
        remove_stale(path)?;
        let mut options = File::options();
        #[cfg(unix)]
        {
            let access = if attributes.is_executable {
                0o777
            } else {
                0o666
            };
            let users = if attributes.is_private { 0o700 } else { 0o777 };
            std::os::unix::fs::OpenOptionsExt::mode(&mut options, access & users);
        }
        #[cfg(not(unix))]
        let _ = attributes;
        Ok(Part {
            file: options.write(true).create_new(true).open(path)?,
            hasher: Hasher::default(),
            length: 0,
        })
    }

    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    pub(crate) fn digest(&self) -> Digest {
        self.hasher.digest()
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.hasher.update(bytes);
        self.length += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        Ok(())
    }

    /// Closes the file, after checking that no other process has replaced it at `path`.
    pub(crate) fn close(self, path: &Path) -> io::Result<Closed> {
        let closed = Closed(self.file.metadata()?);
        closed.check(&path.symlink_metadata()?)?;
        Ok(closed)
    }

    /// Removes everything after the first `length` bytes, and closes the file.
    pub(crate) fn roll_back(self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }
}

/// A complete partial file that is waiting to be synced and renamed. It holds no file descriptor,
/// so many such files can wait at once.
pub(crate) struct Closed(Metadata);

impl Closed {
    /// Writes the content to the disk.
    pub(crate) fn sync(&self, path: &Path) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(path)?;
        self.check(&file.metadata()?)?;
        file.sync_all()
    }

    /// Fails unless `found` describes this file, unchanged.
    pub(crate) fn check(&self, found: &Metadata) -> io::Result<()> {
        match is_same_file(&self.0, found) && self.0.len() == found.len() {
            true => Ok(()),
            false => Err(io::Error::other(
                "another process replaced the partial file",
            )),
        }
    }
}

/// Unlinks `path`, a name reserved for partial files, if it is a regular file.
pub(crate) fn remove_stale(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_file() => fs::remove_file(path),
        _ => Ok(()),
    }
}

#[cfg(unix)]
fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    use std::os::unix::fs::MetadataExt;
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

#[cfg(unix)]
fn has_other_links(metadata: &Metadata) -> bool {
    std::os::unix::fs::MetadataExt::nlink(metadata) > 1
}

/// Compares only the file types, because stable Rust exposes file identity only on Unix.
#[cfg(not(unix))]
fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    one.file_type() == other.file_type()
}

/// Always returns false, because stable Rust exposes hard link counts only on Unix.
#[cfg(not(unix))]
fn has_other_links(_: &Metadata) -> bool {
    false
}
