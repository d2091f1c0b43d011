//! The files of a directory besides the log. Every function blocks.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aqueduct_raft::internal::{create_directory, private_file, sync_name};
use portable_atomic::AtomicU64;

pub(super) const LOG: &str = "log.redb";
pub(super) const SNAPSHOT: &str = "snapshot";
/// A checkpoint that is being written.
pub(super) const UNFINISHED: &str = "snapshot.unfinished";
/// A snapshot that is being received.
pub(super) const INCOMING: &str = "snapshot.incoming";
pub(super) const RECEIPT: &str = "log.redb.receipt";
const ASIDE: &str = "aside";
/// The kind of a directory below `aside` whose writes the chain may lack.
pub(crate) const UNVERIFIED: &str = "unverified";
/// The kind of a directory below `aside` that has committed writes which the chain lacks.
pub(crate) const OVERWRITTEN: &str = "overwritten";
/// The kind of a directory below `aside` whose state may be right, and the chain's wrong.
pub(crate) const DIFFERED: &str = "differed";
/// The kind of a file below `aside` with writes that were not known to be committed.
pub(super) const UNCOMMITTED: &str = "uncommitted";
/// A file is synced after this many bytes, so that no single sync makes the disk look hung.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// Counts completed disk operations, so that the watchdog can tell a slow disk from a hung one.
#[derive(Clone, Default, Debug)]
pub(crate) struct Steps(Arc<AtomicU64>);

impl Steps {
    pub(crate) fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// A snapshot that has yet to replace the current one.
#[derive(Debug)]
pub(crate) struct NewSnapshot {
    path: PathBuf,
    file: File,
    steps: Steps,
    bytes: u64,
    synced_bytes: u64,
}

impl NewSnapshot {
    pub(super) fn create(path: PathBuf, steps: Steps) -> io::Result<Self> {
        Ok(NewSnapshot {
            file: private_file().create(true).truncate(true).open(&path)?,
            path,
            steps,
            bytes: 0,
            synced_bytes: 0,
        })
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        if self.synced_bytes < self.bytes {
            self.file.sync_all()?;
            self.synced_bytes = self.bytes;
            self.steps.add();
        }
        Ok(())
    }

    /// Replaces the current snapshot, and returns the size.
    pub(super) fn commit(mut self) -> io::Result<u64> {
        self.sync()?;
        let snapshot = self.path.with_file_name(SNAPSHOT);
        fs::rename(&self.path, &snapshot)?;
        sync_name(&snapshot)?;
        self.steps.add();
        Ok(self.bytes)
    }
}

impl Write for NewSnapshot {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes - self.synced_bytes >= UNSYNCED_BYTES_MAX {
            self.sync()?;
        }
        let written = self.file.write(bytes)?;
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Read for &NewSnapshot {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&self.file).read(buffer).inspect(|_| self.steps.add())
    }
}

impl Seek for &NewSnapshot {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        (&self.file).seek(to)
    }
}

/// Returns whether a replica keeps files or directories of this name.
pub(super) fn is_own(name: &str) -> bool {
    let is_aside = |(_, kind)| [UNCOMMITTED, UNVERIFIED, OVERWRITTEN, DIFFERED].contains(&kind);
    [LOG, RECEIPT, SNAPSHOT, ASIDE].contains(&name) || name.split_once('-').is_some_and(is_aside)
}

/// Stores bytes in a new file below `aside`, and returns its path.
pub(super) fn write_aside(directory: &Path, kind: &str, bytes: &[u8]) -> io::Result<PathBuf> {
    let path = next_aside(directory, kind)?;
    let mut file = private_file().create_new(true).open(&path)?;
    // A file that is not on the disk must not look like a copy. The log still has the writes.
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    written.inspect_err(|_| drop(fs::remove_file(&path)))?;
    sync_name(&path)?;
    Ok(path)
}

/// Moves the snapshot and the closed log to a new directory below `aside`, and returns its path.
///
/// The directory is named `moving-KIND` until it is complete, so that [`resume_move`] can finish
/// the move after a crash.
pub(super) fn move_aside(directory: &Path, kind: &str) -> io::Result<PathBuf> {
    let moving = moving(directory, kind);
    create_directory(&moving)?;
    for name in [RECEIPT, LOG, SNAPSHOT] {
        let (from, to) = (directory.join(name), moving.join(name));
        if !from.try_exists()? {
            continue;
        } else if to.try_exists()? {
            let (from, to) = (from.display(), to.display());
            let why = format!("cannot move {from} aside, because {to} exists");
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
        }
        fs::rename(from, to)?;
    }
    sync_name(&moving.join(LOG))?;
    sync_name(&directory.join(LOG))?;
    let path = next_aside(directory, kind)?;
    fs::rename(moving, &path)?;
    sync_name(&path)?;
    Ok(path)
}

/// Finishes an interrupted [`move_aside`], if there is one, and returns its path.
pub(super) fn resume_move(directory: &Path) -> io::Result<Option<PathBuf>> {
    for kind in [UNVERIFIED, OVERWRITTEN, DIFFERED] {
        if moving(directory, kind).try_exists()? {
            let path = move_aside(directory, kind)?;
            tracing::warn!(path = %path.display(), "an interrupted move of data was finished");
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Returns how many directories of this kind are below `aside`.
pub(super) fn count_aside(directory: &Path, kind: &str) -> io::Result<usize> {
    create_directory(&directory.join(ASIDE))?;
    let entries = io::Result::<Vec<_>>::from_iter(fs::read_dir(directory.join(ASIDE))?)?;
    let has_kind = |it: &&fs::DirEntry| it.file_name().to_string_lossy().ends_with(kind);
    Ok(entries.iter().filter(has_kind).count())
}

fn moving(directory: &Path, kind: &str) -> PathBuf {
    directory.join(ASIDE).join(format!("moving-{kind}"))
}

fn next_aside(directory: &Path, kind: &str) -> io::Result<PathBuf> {
    let aside = directory.join(ASIDE);
    create_directory(&aside)?;
    let mut highest = 0_u64;
    for entry in fs::read_dir(&aside)? {
        let name = entry?.file_name();
        let number = name
            .to_str()
            .and_then(|it| it.split('-').next()?.parse().ok());
        highest = highest.max(number.unwrap_or(0));
    }
    Ok(aside.join(format!("{}-{kind}", highest.saturating_add(1))))
}
