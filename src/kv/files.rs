//! The snapshot files of a node: one that counts, and those that are being written.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

pub(super) const CURRENT: &str = "current.snap";
const UNFINISHED: &str = "unfinished-";

/// A folder with snapshots.
#[derive(Debug)]
pub(super) struct Files {
    folder: PathBuf,
    next: AtomicU64,
    /// The index of the snapshot that counts: an older one, built meanwhile, does not take its place.
    published: Mutex<u64>,
    /// Somebody has read the one that counts, and it is not what was written.
    is_damaged: AtomicBool,
}

/// A file that does not count. Dropped without being published, it is removed.
#[derive(Debug)]
pub(super) struct Unfinished {
    path: PathBuf,
    pub(super) file: File,
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        // One that was published has no such name any more; what stays is removed at the next start.
        let _ = fs::remove_file(&self.path);
    }
}

impl Files {
    /// Opens the folder, and removes what was not finished when the node ended.
    pub(super) fn open(folder: &Path) -> io::Result<Self> {
        fs::create_dir_all(folder)?;
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let name = entry.file_name();
            if name.to_string_lossy().starts_with(UNFINISHED) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(Files {
            folder: folder.to_owned(),
            next: AtomicU64::new(0),
            published: Mutex::new(0),
            is_damaged: AtomicBool::new(false),
        })
    }

    /// A new file, empty, that does not count yet.
    pub(super) fn begin(&self) -> io::Result<Unfinished> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let path = self.folder.join(format!("{UNFINISHED}{number}"));
        let mut options = File::options();
        let file = options
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(&path)?;
        Ok(Unfinished { path, file })
    }

    /// From now on this file, of this index, counts: it is on the disk whole, or the one before is. A newer one keeps its place.
    pub(super) fn publish(&self, unfinished: &Unfinished, index: u64) -> io::Result<()> {
        unfinished.file.sync_all()?;
        let mut published = self
            .published
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if index < *published {
            return Ok(());
        }
        fs::rename(&unfinished.path, self.folder.join(CURRENT))?;
        *published = index;
        self.is_damaged.store(false, Ordering::Relaxed);
        if cfg!(unix) {
            // The name is on the disk too.
            File::open(&self.folder)?.sync_all()?;
        }
        Ok(())
    }

    /// The snapshot that counts.
    pub(super) fn current(&self) -> io::Result<Option<File>> {
        match File::open(self.folder.join(CURRENT)) {
            Ok(file) => Ok(Some(file)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The one that counts has this index: it was published in an earlier life of the node.
    pub(super) fn on_found(&self, index: u64) {
        let mut published = self
            .published
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *published = index.max(*published);
    }

    /// The one that counts does not any more.
    pub(super) fn discard(&self) -> io::Result<()> {
        fs::remove_file(self.folder.join(CURRENT))
    }

    /// The one that counts is not as it was written: the next that is wanted has to be a new one.
    pub(super) fn on_damage(&self) {
        self.is_damaged.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }
}
