//! Manages a node's snapshot files: the current snapshot, and temporary files being written.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use portable_atomic::AtomicU64;

use crate::files::durable::{DiskFailure, create_directory, sync_name};
use crate::files::private::private_file;

/// The name of the current snapshot.
pub const CURRENT: &str = "current.snap";
const UNFINISHED: &str = "unfinished-";
/// The pause between attempts to get a file descriptor.
const DESCRIPTOR_PAUSE: Duration = Duration::from_millis(50);

/// A directory of snapshot files.
#[derive(Debug)]
pub struct SnapshotDir {
    directory: PathBuf,
    next: AtomicU64,
    /// The lowest log index of a snapshot that may replace the current one. An older snapshot that
    /// finishes later does not.
    published: Mutex<u64>,
    /// A reader has found the current snapshot to be corrupt.
    is_corrupt: AtomicBool,
    failure: DiskFailure,
    /// Whether a [`DescriptorWait`] exists, and the signal of its end.
    may_wait: (Mutex<bool>, Condvar),
}

/// While this exists, the directory waits for a file descriptor instead of failing. openraft stops after
/// any error, although that lack passes and the log is intact.
#[derive(Debug)]
pub(crate) struct DescriptorWait(Arc<SnapshotDir>);

impl DescriptorWait {
    pub(crate) fn new(files: Arc<SnapshotDir>) -> Self {
        files.set_waiting(true);
        DescriptorWait(files)
    }
}

impl Drop for DescriptorWait {
    fn drop(&mut self) {
        self.0.set_waiting(false);
    }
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
            may_wait: Default::default(),
        })
    }

    /// Repeats `open` while it lacks a file descriptor and the node runs. This blocks.
    pub fn with_descriptor<T>(&self, open: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let mut has_warned = false;
        loop {
            let error = match open() {
                // ENFILE and EMFILE on every Unix.
                Err(error) if cfg!(unix) && matches!(error.raw_os_error(), Some(23 | 24)) => error,
                opened => return opened,
            };
            let (may_wait, ended) = &self.may_wait;
            let may_wait = may_wait.lock().unwrap_or_else(PoisonError::into_inner);
            if !*may_wait {
                return Err(error);
            } else if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(%error, "a snapshot waits for a file descriptor");
            }
            drop(ended.wait_timeout(may_wait, DESCRIPTOR_PAUSE));
        }
    }

    fn set_waiting(&self, is: bool) {
        let (may_wait, ended) = &self.may_wait;
        *may_wait.lock().unwrap_or_else(PoisonError::into_inner) = is;
        ended.notify_all();
    }

    /// Returns a second handle to a temporary file.
    pub fn duplicate(&self, unfinished: &TempFile) -> io::Result<File> {
        self.with_descriptor(|| unfinished.file.try_clone())
    }

    /// Returns the size of the current snapshot in bytes, or 0.
    pub fn current_bytes(&self) -> u64 {
        fs::metadata(self.directory.join(CURRENT)).map_or(0, |it| it.len())
    }

    /// Creates an empty temporary file.
    pub fn begin(&self) -> io::Result<TempFile> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.join(format!("{UNFINISHED}{number}"));
        let file =
            self.with_descriptor(|| private_file().create(true).truncate(true).open(&path))?;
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
        // Only opening the directory can lack a descriptor, so a failed sync is never repeated.
        self.with_descriptor(|| sync_name(&self.directory.join(CURRENT)))
    }

    /// Opens the current snapshot, if there is one.
    pub fn current(&self) -> io::Result<Option<File>> {
        match self.with_descriptor(|| File::open(self.directory.join(CURRENT))) {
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

    /// Returns whether there has been a current snapshot.
    pub fn has_published(&self) -> bool {
        *self
            .published
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            > 0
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
