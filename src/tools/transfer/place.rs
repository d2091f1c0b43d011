//! The receiver's only access to the entries of its inbox.
//!
//! Invariant: no operation follows a symbolic link below the inbox, whatever other processes do
//! meanwhile. Each opens the entry's directory from the inbox, and then acts through that handle.
//!
//! No handle is kept between operations. It would follow a directory that is moved out of the
//! inbox, and thousands of pending entries would each need a descriptor.

use std::ffi::OsStr;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::name::PARTIAL_SUFFIX;

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

/// The inbox, or a name below it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Place {
    relative: PathBuf,
    /// The path that the operator gave, which may lead through links.
    inbox: Arc<Path>,
}

/// How to open a file.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    Read,
    /// For setting the mode and the time, also of a read-only file.
    Attributes,
    /// On Unix this appends, so a file that another process truncates stays too short, instead of
    /// being filled with zeros. Windows cannot resize such a file.
    Write,
    /// Like `Write`, for a file that must not exist yet.
    Create {
        #[cfg_attr(windows, expect(dead_code, reason = "Windows has no modes"))]
        mode: u16,
    },
}

impl Place {
    pub(super) fn inbox(path: PathBuf) -> Place {
        let (relative, inbox) = (PathBuf::new(), path.into());
        Place { relative, inbox }
    }

    /// Returns an entry of this directory. `name` must be a single component, other than `..`.
    pub(super) fn child(&self, name: impl AsRef<OsStr>) -> Place {
        let (relative, inbox) = (self.relative.join(name.as_ref()), self.inbox.clone());
        Place { relative, inbox }
    }

    /// Returns the directory of this entry. The inbox is its own parent.
    pub(super) fn parent(&self) -> Place {
        let mut parent = self.clone();
        parent.relative.pop();
        parent
    }

    pub(super) fn relative(&self) -> &Path {
        &self.relative
    }

    /// Returns the whole path, for messages.
    pub(super) fn path(&self) -> PathBuf {
        self.inbox.join(&self.relative)
    }

    /// Renames the file, and fails if `to` exists.
    pub(super) fn rename_without_overwriting(&self, to: &Place) -> io::Result<()> {
        #[cfg(any(target_os = "linux", target_vendor = "apple"))]
        match self.rename_exclusively(to) {
            // Kernels, file systems and sandboxes that lack the call refuse it in different ways.
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {}
            renamed => return renamed,
        }
        self.rename_by_link(to)
    }

    /// Uses a hard link to check atomically that `to` does not exist. On a file system without hard
    /// links, the check and the rename are separate steps.
    fn rename_by_link(&self, to: &Place) -> io::Result<()> {
        match self.hard_link(to) {
            Ok(()) => self.remove_file(),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(error),
            Err(_) if to.exists()? => Err(io::ErrorKind::AlreadyExists.into()),
            Err(_) => self.rename(to),
        }
    }

    /// Like [`Place::replace`], but fails if the entry exists.
    pub(super) fn create(&self, make: impl FnOnce(&Place) -> io::Result<()>) -> io::Result<()> {
        self.with_temporary(|new| make(new).and_then(|()| new.rename_without_overwriting(self)))
    }

    /// Replaces the entry atomically with one that `make` creates under a temporary name.
    pub(super) fn replace(&self, make: impl FnOnce(&Place) -> io::Result<()>) -> io::Result<()> {
        self.with_temporary(|new| make(new).and_then(|()| new.rename(self)))
    }

    /// Calls `act` with an unused name in the same directory, and removes that name if it fails.
    fn with_temporary(&self, act: impl FnOnce(&Place) -> io::Result<()>) -> io::Result<()> {
        let random = RandomState::new().hash_one(());
        let new = self
            .parent()
            .child(format!(".{random:016x}{PARTIAL_SUFFIX}"));
        act(&new).inspect_err(|_| _ = new.remove_file())
    }

    /// Makes new names in this directory survive a power failure. Windows documents no flush of a
    /// directory, so there each file is flushed under its new name.
    pub(super) fn sync_directory(&self) -> io::Result<()> {
        match cfg!(unix) {
            true => self.open_directory()?.sync_all(),
            false => Ok(()),
        }
    }

    pub(super) fn exists(&self) -> io::Result<bool> {
        match self.status() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            status => status.map(|_| true),
        }
    }
}
