//! Manages a node's snapshot files: the current snapshot, and temporary files being written.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use portable_atomic::AtomicU64;

use crate::durable::{DiskFailure, create_directory, sync_name};
use crate::private::private_file;

/// The name of the current snapshot.
pub const CURRENT: &str = "current.snap";
const UNFINISHED: &str = "unfinished-";

/// A directory of snapshot files.
#[derive(Debug)]
pub struct SnapshotDir {
    directory: PathBuf,
    next: AtomicU64,
    /// The log index of the current snapshot. An older snapshot that finishes later does not
    /// replace it.
    published: Mutex<u64>,
    /// A reader has found the current snapshot to be corrupt.
    is_corrupt: AtomicBool,
    failure: DiskFailure,
}

/// A temporary snapshot file. It is removed on drop unless it has been published.
#[derive(Debug)]
pub struct TempFile {
    path: PathBuf,
    /// The open file.
    pub file: File,
}

impl Drop for TempFile {
    fn drop(&mut self) {
        // A published file no longer has this name. Any leftover is removed at the next start.
        let _ = fs::remove_file(&self.path);
    }
}

impl SnapshotDir {
    /// Opens the directory, and removes temporary files left by an earlier run.
    pub fn open(directory: &Path, failure: DiskFailure) -> io::Result<Self> {
        create_directory(directory)?;
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let name = entry.file_name();
            if name.to_string_lossy().starts_with(UNFINISHED) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(SnapshotDir {
            directory: directory.to_owned(),
            next: AtomicU64::new(0),
            published: Mutex::new(0),
            is_corrupt: AtomicBool::new(false),
            failure,
        })
    }

    /// Creates an empty temporary file.
    pub fn begin(&self) -> io::Result<TempFile> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.join(format!("{UNFINISHED}{number}"));
        let file = private_file().create(true).truncate(true).open(&path)?;
        Ok(TempFile { path, file })
    }

    /// Atomically and durably makes this file the current snapshot, unless the current one has a
    /// higher index. A failure stops the node.
    pub fn publish(&self, unfinished: &TempFile, index: u64) -> io::Result<()> {
        self.replace_current(unfinished, index)
            .inspect_err(|error| {
                self.failure
                    .set(format!("`{CURRENT}` cannot be written: {error}"));
            })
    }

    fn replace_current(&self, unfinished: &TempFile, index: u64) -> io::Result<()> {
        unfinished.file.sync_all()?;
        let mut published = self
            .published
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if index < *published {
            return Ok(());
        }
        fs::rename(&unfinished.path, self.directory.join(CURRENT))?;
        *published = index;
        self.is_corrupt.store(false, Ordering::Relaxed);
        sync_name(&self.directory.join(CURRENT))
    }

    /// Opens the current snapshot, if there is one.
    pub fn current(&self) -> io::Result<Option<File>> {
        match File::open(self.directory.join(CURRENT)) {
            Ok(file) => Ok(Some(file)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Records the index of a snapshot that an earlier run of the node published.
    pub fn on_found(&self, index: u64) {
        let mut published = self
            .published
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *published = index.max(*published);
    }

    /// Deletes the current snapshot.
    pub fn discard(&self) -> io::Result<()> {
        fs::remove_file(self.directory.join(CURRENT))
    }

    /// Marks the current snapshot as corrupt, so that the next request for it builds a new one.
    pub fn mark_corrupt(&self) {
        self.is_corrupt.store(true, Ordering::Relaxed);
    }

    /// Returns whether the current snapshot has been marked as corrupt.
    pub fn is_corrupt(&self) -> bool {
        self.is_corrupt.load(Ordering::Relaxed)
    }
}
