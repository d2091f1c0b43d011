//! Examines existing partial files, and writes new ones.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::RangeInclusive;

use super::digest::{Digest, Hasher};
use super::mode;
use super::place::{Access, Place};
use super::protocol::{DATA_MAX, Properties};
use super::status::Status;

/// An existing file that may be a prefix of the offered one. It holds no file descriptor, so many
/// offers can be open at once.
pub(crate) struct Candidate {
    place: Place,
    status: Status,
    hasher: Hasher,
}

impl Candidate {
    /// Hashes the file at `place`, if it is a readable regular file whose length is within `sizes`.
    pub(crate) fn examine(place: &Place, sizes: RangeInclusive<u64>) -> Option<Candidate> {
        let status = place.status().ok()?;
        sizes
            .contains(&status.len)
            .then(|| Candidate::hash(place, status))?
    }

    /// Like [`Candidate::examine`], for a file that may never have been synced. Hashes what the
    /// disk holds: after a failed write, Linux keeps the lost pages in its cache as clean ones, and
    /// a later process gets no error for them.
    pub(crate) fn examine_stored(place: &Place, sizes: RangeInclusive<u64>) -> Option<Candidate> {
        let status = place.status().ok().filter(|it| sizes.contains(&it.len))?;
        #[cfg(any(target_os = "linux", target_os = "android"))]
        {
            let file = open_same(place, &status, Access::Read).ok()?;
            file.sync_data().ok()?;
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).ok()?;
        }
        Candidate::hash(place, status)
    }

    /// Hashes the file at `place`, if it is still the regular file that `status` describes.
    pub(crate) fn hash(place: &Place, status: Status) -> Option<Candidate> {
        let mut file = open_same(place, &status, Access::Read).ok()?;
        let mut hasher = Hasher::default();
        hasher.update_from(&mut file, status.len).ok()?;
        Some(Candidate {
            place: place.clone(),
            status,
            hasher,
        })
    }

    /// Opens the file for reading, unless another has taken its place.
    pub(crate) fn open(&self, access: Access) -> io::Result<File> {
        open_same(&self.place, &self.status, access)
    }

    /// Returns whether `found` describes this file with the content that was hashed.
    pub(crate) fn is_current(&self, found: &Status) -> bool {
        self.status.is_same_file(found)
            && found.len == self.length()
            && found.modified == self.status.modified
    }

    pub(crate) fn place(&self) -> &Place {
        &self.place
    }

    pub(crate) fn length(&self) -> u64 {
        self.status.len
    }

    pub(crate) fn digest(&self) -> Digest {
        self.hasher.digest()
    }

    /// Opens the file for appending. Returns `None` if the file is read-only or has changed since
    /// it was hashed. Also returns `None` if it has another hard link, because appending would
    /// change the content under that name too.
    pub(crate) fn reopen(&self) -> Option<Part> {
        let is_unchanged =
            |now: Status| self.is_current(&now) && !now.has_other_links && now.mode & 0o222 != 0;
        let mut file = open_same(&self.place, &self.status, Access::Write).ok()?;
        file.seek(SeekFrom::Start(self.length())).ok()?;
        Status::of(&file).is_ok_and(is_unchanged).then(|| Part {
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
    /// Creates an empty file at `place`, which must be a name reserved for partial files.
    ///
    /// An earlier partial file is unlinked instead of truncated, so that its other hard links keep
    /// their content. Anything else at `place` is left alone and causes `AlreadyExists`.
    pub(crate) fn create(place: &Place, mode: u16) -> io::Result<Part> {
        let mode = mode & 0o777 | 0o600;
        let create = || place.open(Access::Create { mode });
        let file = create().or_else(|_| remove_stale(place).and_then(|()| create()))?;
        Ok(Part::new(file, true))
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

    fn check_length(&self) -> io::Result<Status> {
        let found = Some(Status::of(&self.file)?).filter(|it| it.len == self.length);
        found.ok_or_else(|| io::Error::other("another process changed the partial file"))
    }

    /// Closes the file, after checking that no other process has resized or replaced it at `place`.
    pub(crate) fn close(self, place: &Place) -> io::Result<Closed> {
        let closed = Closed(self.check_length()?);
        closed.check(&place.status()?)?;
        Ok(closed)
    }

    /// Removes everything after the first `length` bytes, and closes the file.
    pub(crate) fn roll_back(self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }
}

/// A complete partial file that is waiting to be synced and renamed. It holds no file descriptor,
/// so many such files can wait at once.
pub(crate) struct Closed(Status);

impl Closed {
    /// Sets the mode and time, and returns the file for syncing.
    pub(crate) fn finish(&self, place: &Place, properties: Properties) -> io::Result<File> {
        let file = open_same(place, &self.0, Access::Write)?;
        self.check(&Status::of(&file)?)?;
        mode::apply(&file, properties)?;
        Ok(file)
    }

    /// Fails unless `found` describes this file, unchanged.
    pub(crate) fn check(&self, found: &Status) -> io::Result<()> {
        match self.0.is_same_file(found) && self.0.len == found.len {
            true => Ok(()),
            false => Err(io::Error::other(
                "another process replaced the partial file",
            )),
        }
    }
}

/// Unlinks `place`, a name reserved for partial files, if it is a regular file.
pub(crate) fn remove_stale(place: &Place) -> io::Result<()> {
    match place.status() {
        Ok(status) if status.is_file() => place.remove_file(),
        _ => Ok(()),
    }
}

/// Opens the regular file that `expected` describes, unless another has taken its place.
///
/// The name is checked first, because opening a FIFO blocks and opening a device has side effects.
fn open_same(place: &Place, expected: &Status, access: Access) -> io::Result<File> {
    let check = |found: Status| match found.is_file() && found.is_same_file(expected) {
        true => Ok(()),
        false => Err(io::Error::other("another process replaced it")),
    };
    check(place.status()?)?;
    let file = place.open(access)?;
    check(Status::of(&file)?).map(|()| file)
}
