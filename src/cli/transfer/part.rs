//! Examines existing partial files, and writes new ones.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use super::digest::{Digest, Hasher};
use super::mode;
use super::protocol::{DATA_MAX, Properties};

/// Opens `path` for reading if it leads to the regular file that `expected` describes.
///
/// The type is checked first, because opening a FIFO blocks and opening a device has side effects.
pub(crate) fn open_regular(path: &Path, expected: &Metadata) -> io::Result<Option<File>> {
    if !expected.is_file() {
        return Err(io::Error::other("it is not a plain file"));
    }
    let file = File::open(path)?;
    Ok(is_same_file(expected, &file.metadata()?).then_some(file))
}

/// An existing file that may be a prefix of the offered one. It holds no file descriptor, so many
/// offers can be open at once.
pub(crate) struct Candidate {
    path: PathBuf,
    metadata: Metadata,
    hasher: Hasher,
}

impl Candidate {
    /// Hashes the file at `path`, if it is a readable regular file whose length is within `sizes`.
    ///
    /// A symbolic link is not followed, because it could lead out of the directory.
    pub(crate) fn examine(path: &Path, sizes: RangeInclusive<u64>) -> Option<Candidate> {
        let metadata = path.symlink_metadata().ok()?;
        sizes
            .contains(&metadata.len())
            .then(|| Candidate::hash(path, metadata))?
    }

    /// Hashes the file at `path`, if it is still the regular file that `metadata` describes.
    pub(crate) fn hash(path: &Path, metadata: Metadata) -> Option<Candidate> {
        let mut file = open_regular(path, &metadata).ok()??;
        let mut hasher = Hasher::default();
        hasher.update_from(&mut file, metadata.len()).ok()?;
        Some(Candidate {
            path: path.to_owned(),
            metadata,
            hasher,
        })
    }

    /// Opens the file for reading, unless another has taken its place.
    pub(crate) fn open(&self) -> io::Result<File> {
        let found = self.path.symlink_metadata()?;
        let file = match is_same_file(&self.metadata, &found) {
            true => open_regular(&self.path, &found)?,
            false => None,
        };
        file.ok_or_else(|| io::Error::other("another process replaced it"))
    }

    /// Returns whether `found` describes this file with the content that was hashed.
    pub(crate) fn is_current(&self, found: &Metadata) -> bool {
        is_same_file(&self.metadata, found)
            && found.len() == self.length()
            && found.modified().ok() == self.metadata.modified().ok()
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
            self.is_current(&now) && !has_other_links(&now) && !now.permissions().readonly()
        };
        if !self.path.symlink_metadata().is_ok_and(is_unchanged) {
            return None;
        }
        let mut file = appending().open(&self.path).ok()?;
        file.seek(SeekFrom::Start(self.length())).ok()?;
        file.metadata().is_ok_and(is_unchanged).then(|| Part {
            file,
            hasher: self.hasher.clone(),
            length: self.length(),
            is_seekable: true,
        })
    }
}

/// A partial file that is being written, or standard output in its place.
pub(crate) struct Part {
    file: File,
    hasher: Hasher,
    length: u64,
    is_seekable: bool,
}

impl Part {
    /// Creates an empty file at `path`, which must be a name reserved for partial files.
    ///
    /// An earlier partial file is unlinked instead of truncated, so that its other hard links keep
    /// their content. Anything else at `path` is left alone and causes `AlreadyExists`.
    pub(crate) fn create(path: &Path, mode: u16) -> io::Result<Part> {
        remove_stale(path)?;
        let mut options = appending();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, u32::from(mode) & 0o777 | 0o600);
        #[cfg(not(unix))]
        let _ = mode;
        Ok(Part::new(options.create_new(true).open(path)?, true))
    }

    pub(crate) fn stdout() -> io::Result<Part> {
        #[cfg(unix)]
        let output = std::os::fd::AsFd::as_fd(&io::stdout()).try_clone_to_owned()?;
        #[cfg(windows)]
        let output =
            std::os::windows::io::AsHandle::as_handle(&io::stdout()).try_clone_to_owned()?;
        Ok(Part::new(output.into(), false))
    }

    fn new(file: File, is_seekable: bool) -> Part {
        Part {
            file,
            hasher: Hasher::default(),
            length: 0,
            is_seekable,
        }
    }

    /// Makes the file no more readable than a source with `mode`.
    pub(crate) fn restrict(&self, mode: u16) -> io::Result<()> {
        mode::apply(
            &self.file,
            Properties {
                mode,
                modified: None,
            },
        )
    }

    /// Appends the first `length` bytes of `file`.
    pub(crate) fn copy_from(&mut self, mut file: File, length: u64) -> io::Result<()> {
        let mut buffer = vec![0; DATA_MAX];
        while self.length < length {
            let bytes = &mut buffer[..(length - self.length).min(DATA_MAX as u64) as usize];
            file.read_exact(bytes)?;
            self.append(bytes)?;
        }
        Ok(())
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

    /// Appends `zeros` without allocating disk space for them.
    pub(crate) fn append_hole(&mut self, zeros: &[u8]) -> io::Result<()> {
        if !self.is_seekable {
            return self.append(zeros);
        }
        self.check_length()?;
        self.length += zeros.len() as u64;
        self.hasher.update(zeros);
        self.file.set_len(self.length)?;
        self.file.seek(SeekFrom::Start(self.length)).map(drop)
    }

    fn check_length(&self) -> io::Result<Metadata> {
        let found = Some(self.file.metadata()?).filter(|it| it.len() == self.length);
        found.ok_or_else(|| io::Error::other("another process changed the partial file"))
    }

    /// Closes the file, after checking that no other process has resized or replaced it at `path`.
    pub(crate) fn close(self, path: &Path) -> io::Result<Closed> {
        let closed = Closed(self.check_length()?);
        closed.check(&path.symlink_metadata()?)?;
        Ok(closed)
    }

    /// Removes everything after the first `length` bytes, and closes the file.
    pub(crate) fn roll_back(self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }
}

/// Returns the options for writing a partial file. In append mode, a file that another process
/// truncates stays too short, instead of being filled with zeros. Windows cannot resize such a file.
fn appending() -> OpenOptions {
    let mut options = File::options();
    options.write(true).append(cfg!(unix));
    options
}

/// A complete partial file that is waiting to be synced and renamed. It holds no file descriptor,
/// so many such files can wait at once.
pub(crate) struct Closed(Metadata);

impl Closed {
    /// Sets the mode and time, and writes the file to the disk.
    pub(crate) fn sync(&self, path: &Path, properties: Properties) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(path)?;
        self.check(&file.metadata()?)?;
        mode::apply(&file, properties)?;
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
pub(crate) fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    use std::os::unix::fs::MetadataExt;
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

#[cfg(unix)]
pub(crate) fn has_other_links(metadata: &Metadata) -> bool {
    std::os::unix::fs::MetadataExt::nlink(metadata) > 1
}

/// Compares only the file types, because stable Rust exposes file identity only on Unix.
#[cfg(not(unix))]
pub(crate) fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    one.file_type() == other.file_type()
}

/// Always returns false, because stable Rust exposes hard link counts only on Unix.
#[cfg(not(unix))]
pub(crate) fn has_other_links(_: &Metadata) -> bool {
    false
}
