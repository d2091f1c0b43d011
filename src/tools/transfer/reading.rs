//! Reads a file, and checks that the bytes are one version of it, or a prefix if that is wanted.

use std::fs::{File, Metadata};
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::digest::{Digest, Hasher};
use super::failure::Failure;
use super::source::{Source, unreadable};
use super::status::Status;

/// A file modified within this time is read twice, because a further write may not change its
/// timestamps. They are coarse, and a write through a memory mapping updates them only if the page
/// was clean. Linux cleans a page after about 30 s.
const RECENT: Duration = Duration::from_secs(60);

/// The metadata that differs between versions of a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version {
    pub(super) size: u64,
    modified: Option<SystemTime>,
    /// The device, inode and status change time. A program can restore only the modification time.
    status: (u64, u64, i64, i64),
    pub(super) has_other_names: bool,
}

impl Version {
    pub(super) fn of(metadata: &Metadata) -> Version {
        #[cfg(unix)]
        let (status, has_other_names) = {
            use std::os::unix::fs::MetadataExt;
            let it = metadata;
            (
                (it.dev(), it.ino(), it.ctime(), it.ctime_nsec()),
                it.nlink() > 1,
            )
        };
        #[cfg(not(unix))]
        let (status, has_other_names) = Default::default();
        Version {
            size: metadata.len(),
            modified: metadata.modified().ok(),
            status,
            has_other_names,
        }
    }
}

/// What has become of a file whose bytes, as read, may be stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    Unchanged,
    /// The bytes are now a prefix of the file.
    Grown,
}

/// An open file.
pub(super) struct Reading {
    path: PathBuf,
    file: File,
    pub(super) metadata: Metadata,
    /// The checksum of the bytes read, for a comparison with a second read.
    checksum: crc32fast::Hasher,
    is_recent: bool,
}

impl Reading {
    pub(super) fn open(source: &Source) -> Result<Reading, Failure> {
        let (path, metadata) = (source.path.clone(), source.metadata()?);
        let file = open_regular(&path, &metadata).map_err(unreadable(&path))?;
        let age = metadata.modified().ok().and_then(|it| it.elapsed().ok());
        Ok(Reading {
            file: file.ok_or_else(|| Failure::Changed(path.clone()))?,
            checksum: crc32fast::Hasher::new(),
            is_recent: age.is_none_or(|it| it < RECENT),
            path,
            metadata,
        })
    }

    /// Returns whether the file occupies less space than its size.
    pub(super) fn has_holes(&self) -> bool {
        #[cfg(unix)]
        let blocks = std::os::unix::fs::MetadataExt::blocks(&self.metadata);
        #[cfg(not(unix))]
        let blocks = u64::MAX;
        blocks < self.metadata.len().div_ceil(512)
    }

    fn failure(&self, error: io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Failure::Changed(self.path.clone()),
            _ => unreadable(&self.path)(error),
        }
    }

    pub(super) fn fill(&mut self, buffer: &mut [u8]) -> Result<(), Failure> {
        self.read_exact(buffer).map_err(|error| self.failure(error))
    }

    fn rewind(&mut self) -> Result<(), Failure> {
        self.checksum.reset();
        self.file.rewind().map_err(|error| self.failure(error))
    }

    /// Skips the first `length` bytes if they have `digest`. Returns the number of bytes skipped,
    /// and a hasher over them.
    pub(super) fn skip(&mut self, length: u64, digest: Digest) -> Result<(u64, Hasher), Failure> {
        if length > 0 && length <= self.metadata.len() {
            let mut hasher = Hasher::default();
            hasher
                .update_from(self, length)
                .map_err(|error| self.failure(error))?;
            if hasher.digest() == digest {
                return Ok((length, hasher));
            }
            self.rewind()?;
        }
        Ok((0, Hasher::default()))
    }

    /// Fails unless the file has stayed the same since it was opened, or `may_grow` and still starts
    /// with the bytes read. Call it after the last byte.
    pub(super) fn finish(mut self, buffer: &mut [u8], may_grow: bool) -> Result<Outcome, Failure> {
        let outcome = self.compare_metadata(may_grow)?;
        if outcome == Outcome::Unchanged && !self.is_recent {
            return Ok(outcome);
        }
        let (first, mut left) = (self.checksum.clone().finalize(), self.metadata.len());
        self.rewind()?;
        while left > 0 {
            let length = left.min(buffer.len() as u64);
            self.fill(&mut buffer[..length as usize])?;
            left -= length;
        }
        match self.checksum.clone().finalize() == first {
            true => self.compare_metadata(may_grow),
            false => Err(Failure::Changed(self.path)),
        }
    }

    fn compare_metadata(&mut self, may_grow: bool) -> Result<Outcome, Failure> {
        // Files in `/proc` are longer than their size.
        let beyond = self.file.read(&mut [0]).map_err(|it| self.failure(it))?;
        let now = self.file.metadata().map_err(|it| self.failure(it))?;
        if now.len() > self.metadata.len() {
            match may_grow {
                true => Ok(Outcome::Grown),
                false => Err(Failure::Grown(self.path.clone())),
            }
        } else if beyond == 0 && Version::of(&now) == Version::of(&self.metadata) {
            Ok(Outcome::Unchanged)
        } else {
            Err(Failure::Changed(self.path.clone()))
        }
    }
}

impl Read for Reading {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.file.read(buffer)?;
        self.checksum.update(&buffer[..length]);
        Ok(length)
    }
}

/// Opens `path` for reading if it leads to the regular file that `expected` describes.
///
/// The type is checked first, because opening a FIFO blocks and opening a device has side effects.
fn open_regular(path: &Path, expected: &Metadata) -> io::Result<Option<File>> {
    if !expected.is_file() {
        return Err(io::Error::other("it is not a plain file"));
    }
    let file = File::open(path)?;
    Ok(Status::of(&file)?
        .is_same_file(&expected.into())
        .then_some(file))
}

#[cfg(test)]
mod tests {
    use super::super::source::Sources;
    use super::*;

    #[test]
    fn a_longer_file_counts_as_grown_only_if_it_may_grow_and_its_start_is_unchanged() {
        for (later, may_grow, outcome) in [
            ("old", true, None),
            ("old+", true, Some(Outcome::Grown)),
            ("old+", false, None),
            ("new+", true, None),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, "old").unwrap();
            file.as_file().set_modified(SystemTime::UNIX_EPOCH).unwrap();
            let sources = Sources::files(&[file.path().into()], false).unwrap();
            let mut reading = Reading::open(&sources.walk().next().unwrap().unwrap()).unwrap();
            reading.fill(&mut [0; 3]).unwrap();
            std::fs::write(&file, later).unwrap();
            assert_eq!(
                reading.finish(&mut [0; 2], may_grow).ok(),
                outcome,
                "{later}"
            );
        }
    }

    #[test]
    fn change_without_a_new_timestamp_is_detected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "old").unwrap();
        let sources = Sources::files(&[file.path().into()], false).unwrap();
        let mut reading = Reading::open(&sources.walk().next().unwrap().unwrap()).unwrap();
        reading.fill(&mut [0; 3]).unwrap();
        std::fs::write(&file, "new").unwrap();
        reading.metadata = file.path().metadata().unwrap();
        assert!(matches!(
            reading.finish(&mut [0; 2], true),
            Err(Failure::Changed(_))
        ));
    }
}
