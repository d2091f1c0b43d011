//! The operations on a [`Place`], as `*at` calls.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::{self, AtFlags, Mode, OFlags, Timespec, Timestamps};
use rustix::io::{Errno, retry_on_intr};

use super::{Access, Place};
use crate::transfer::protocol::unix_nanos;
use crate::transfer::status::{FileType, Status};

const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC);
/// Opens a directory to look up names. On Linux, that needs no permission to read it.
#[cfg(any(target_os = "linux", target_os = "android"))]
const SEARCH: OFlags = DIRECTORY.union(OFlags::PATH);
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const SEARCH: OFlags = DIRECTORY;

impl Place {
    /// Calls `act` with the entry's directory and name.
    fn at<T>(&self, act: impl Fn(&OwnedFd, &OsStr) -> Result<T, Errno>) -> Result<T, Errno> {
        let (parent, name) = self.split();
        retry_on_intr(|| act(&open_beneath(&self.inbox, parent)?, name))
    }

    /// Calls `act` with the directory and name of this entry, and those of `other`.
    fn at_both<T>(
        &self,
        other: &Place,
        act: impl Fn(&OwnedFd, &OsStr, &OwnedFd, &OsStr) -> Result<T, Errno>,
    ) -> Result<T, Errno> {
        let (parent, new) = other.split();
        self.at(
            |at, old| match (&self.inbox, self.split().0) == (&other.inbox, parent) {
                true => act(at, old, at, new),
                false => other.at(|to, new| act(at, old, to, new)),
            },
        )
    }

    fn split(&self) -> (&Path, &OsStr) {
        let parent = self.relative.parent().unwrap_or(Path::new(""));
        (parent, self.relative.file_name().unwrap_or(OsStr::new(".")))
    }

    fn open_with(&self, flags: OFlags, mode: u16) -> io::Result<File> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(self
            .at(|at, name| fs::openat(at, name, flags, bits(mode)))?
            .into())
    }

    pub(crate) fn open(&self, access: Access) -> io::Result<File> {
        let write = OFlags::WRONLY | OFlags::APPEND;
        match access {
            Access::Read | Access::Attributes => self.open_with(OFlags::RDONLY, 0),
            Access::Write => self.open_with(write, 0),
            Access::Create { mode } => self.open_with(write | OFlags::CREATE | OFlags::EXCL, mode),
        }
    }

    pub(crate) fn open_directory(&self) -> io::Result<File> {
        self.open_with(DIRECTORY, 0)
    }

    pub(crate) fn status(&self) -> io::Result<Status> {
        Ok(self.at(status_at)?)
    }

    /// Returns each name in the directory, and whether it is a directory.
    pub(crate) fn list(&self) -> io::Result<Vec<(OsString, bool)>> {
        let mut children = Vec::new();
        for child in fs::Dir::new(self.open_directory()?)? {
            let child = child?;
            let name = OsStr::from_bytes(child.file_name().to_bytes());
            let is_directory = match child.file_type() {
                _ if name == "." || name == ".." => continue,
                fs::FileType::Unknown => self.child(name).status()?.is_dir(),
                known => known == fs::FileType::Directory,
            };
            children.push((name.to_owned(), is_directory));
        }
        Ok(children)
    }

    pub(crate) fn create_directory(&self, mode: u16) -> io::Result<()> {
        Ok(self.at(|at, name| fs::mkdirat(at, name, bits(mode)))?)
    }

    pub(crate) fn set_directory_mode(&self, mode: u16) -> io::Result<()> {
        match self.open_directory() {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                self.set_unreadable_mode(bits(mode))
            }
            directory => Ok(fs::fchmod(directory?, bits(mode))?),
        }
    }

    /// Goes through `/proc`, as glibc does, because the `fchmodat` of Linux always follows links.
    #[cfg(any(target_os = "linux", target_os = "android"))]
    fn set_unreadable_mode(&self, mode: Mode) -> io::Result<()> {
        let directory = self.open_with(SEARCH, 0)?;
        let number = std::os::fd::AsRawFd::as_raw_fd(&directory);
        Ok(fs::chmod(format!("/proc/self/fd/{number}"), mode)?)
    }

    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    fn set_unreadable_mode(&self, mode: Mode) -> io::Result<()> {
        Ok(self.at(|at, name| fs::chmodat(at, name, mode, AtFlags::SYMLINK_NOFOLLOW))?)
    }

    pub(crate) fn remove_file(&self) -> io::Result<()> {
        Ok(self.at(|at, name| fs::unlinkat(at, name, AtFlags::empty()))?)
    }

    pub(crate) fn rename(&self, to: &Place) -> io::Result<()> {
        Ok(self.at_both(to, |at, old, to, new| fs::renameat(at, old, to, new))?)
    }

    /// Fails if `to` exists. Unlike a link and an unlink, this raises the `IN_MOVED_TO` of
    /// inotify(7), for which a job that watches the inbox waits.
    #[cfg(any(target_os = "linux", target_vendor = "apple"))]
    pub(super) fn rename_exclusively(&self, to: &Place) -> io::Result<()> {
        let flags = fs::RenameFlags::NOREPLACE;
        Ok(self.at_both(to, |at, old, to, new| {
            fs::renameat_with(at, old, to, new, flags)
        })?)
    }

    /// Gives the file the further name `to`.
    pub(crate) fn hard_link(&self, to: &Place) -> io::Result<()> {
        Ok(self.at_both(to, |at, old, to, new| {
            fs::linkat(at, old, to, new, AtFlags::empty())
        })?)
    }

    pub(crate) fn create_symlink(&self, target: &OsStr) -> io::Result<()> {
        Ok(self.at(|at, name| fs::symlinkat(target, at, name))?)
    }

    pub(crate) fn read_link(&self) -> io::Result<OsString> {
        let target = self.at(|at, name| fs::readlinkat(at, name, Vec::new()))?;
        Ok(OsString::from_vec(target.into_bytes()))
    }

    pub(crate) fn set_link_time(&self, time: SystemTime) -> io::Result<()> {
        let nanos = unix_nanos(time);
        let times = Timestamps {
            last_access: Timespec {
                tv_sec: 0,
                tv_nsec: fs::UTIME_OMIT,
            },
            last_modification: Timespec {
                tv_sec: nanos.div_euclid(1_000_000_000) as _,
                tv_nsec: nanos.rem_euclid(1_000_000_000) as _,
            },
        };
        Ok(self.at(|at, name| fs::utimensat(at, name, &times, AtFlags::SYMLINK_NOFOLLOW))?)
    }
}

/// Opens the directory `path` below `inbox`. Only `inbox` may lead through links.
fn open_beneath(inbox: &Path, path: &Path) -> Result<OwnedFd, Errno> {
    if let Some(directory) = open_without_links(fs::CWD, &inbox.join(path)) {
        return Ok(directory);
    }
    let inbox = fs::open(inbox, SEARCH, Mode::empty())?;
    if let Some(directory) = open_without_links(inbox.as_fd(), path) {
        return Ok(directory);
    }
    path.iter().try_fold(inbox, |at, name| {
        match fs::openat(at, name, SEARCH | OFlags::NOFOLLOW, Mode::empty()) {
            // Systems differ in how they refuse a link.
            Err(Errno::LOOP | Errno::MLINK) => Err(Errno::NOTDIR),
            opened => opened,
        }
    })
}

/// Opens a directory at any depth in one call, which needs Linux 5.6 and a path without links.
#[cfg_attr(
    not(target_os = "linux"),
    expect(unused_variables, reason = "only Linux has the call")
)]
fn open_without_links(at: BorrowedFd<'_>, path: &Path) -> Option<OwnedFd> {
    #[cfg(target_os = "linux")]
    return fs::openat2(
        at,
        path,
        SEARCH,
        Mode::empty(),
        fs::ResolveFlags::NO_SYMLINKS,
    )
    .ok();
    #[cfg(not(target_os = "linux"))]
    None
}

fn bits(mode: u16) -> Mode {
    Mode::from_raw_mode(mode as _)
}

fn status_at(at: &OwnedFd, name: &OsStr) -> Result<Status, Errno> {
    let it = fs::statat(at, name, AtFlags::SYMLINK_NOFOLLOW)?;
    // The types of the fields differ between systems.
    let seconds = Duration::from_secs(i64::unsigned_abs(it.st_mtime as _));
    let second = match it.st_mtime < 0 {
        true => UNIX_EPOCH.checked_sub(seconds),
        false => UNIX_EPOCH.checked_add(seconds),
    };
    Ok(Status {
        file_type: match fs::FileType::from_raw_mode(it.st_mode as _) {
            fs::FileType::RegularFile => FileType::File,
            fs::FileType::Directory => FileType::Directory,
            fs::FileType::Symlink => FileType::Symlink,
            _ => FileType::Other,
        },
        len: it.st_size as _,
        mode: (it.st_mode & 0o7777) as _,
        modified: second.and_then(|at| at.checked_add(Duration::from_nanos(it.st_mtime_nsec as _))),
        identity: Some((it.st_dev as _, it.st_ino as _)),
        has_other_links: it.st_nlink > 1,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn neither_way_to_rename_overwrites() {
        for rename in [Place::rename_without_overwriting, Place::rename_by_link] {
            let directory = tempfile::tempdir().unwrap();
            let inbox = Place::inbox(directory.path().into());
            let [part, taken, free] = ["part", "taken", "free"].map(|it| inbox.child(it));
            fs::write(part.path(), "new").unwrap();
            fs::write(taken.path(), "old").unwrap();
            let refusal = rename(&part, &taken).unwrap_err();
            assert_eq!(refusal.kind(), io::ErrorKind::AlreadyExists);
            rename(&part, &free).unwrap();
            assert!(!part.exists().unwrap());
            assert_eq!(
                [taken, free].map(|it| fs::read(it.path()).unwrap()),
                [b"old", b"new"]
            );
        }
    }

    #[test]
    fn inbox_may_be_a_link() {
        let directory = tempfile::tempdir().unwrap();
        let [real, link] = ["real", "link"].map(|it| directory.path().join(it));
        fs::create_dir_all(real.join("a/b")).unwrap();
        std::os::unix::fs::symlink(&real, &link).unwrap();
        std::os::unix::fs::symlink("a", real.join("alias")).unwrap();
        let inbox = Place::inbox(link);
        let [file, aliased] = ["a", "alias"].map(|it| inbox.child(it).child("b").child("file"));
        file.open(Access::Create { mode: 0o600 }).unwrap();
        assert!(aliased.status().is_err());
        file.rename(&inbox.child("top")).unwrap();
        assert!(real.join("top").is_file());
    }

    #[test]
    fn no_operation_follows_a_link() {
        let [inside, outside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (inbox, create) = (
            Place::inbox(inside.path().into()),
            Access::Create { mode: 0o600 },
        );
        let (own, sub) = (inbox.child("own"), inbox.child("sub"));
        own.open(create).unwrap();
        sub.create_directory(0o700).unwrap();
        fs::write(outside.path().join("old"), "old").unwrap();
        for link in [inbox.child("link"), sub.child("link")] {
            link.create_symlink(outside.path().as_os_str()).unwrap();
            let [old, new] = ["old", "new"].map(|it| link.child(it));
            let results = [
                link.list().map(drop),
                link.open(Access::Read).map(drop),
                link.set_directory_mode(0o777),
                old.status().map(drop),
                old.open(Access::Write).map(drop),
                old.set_link_time(UNIX_EPOCH),
                old.hard_link(&inbox.child("copy")),
                old.remove_file(),
                new.open(create).map(drop),
                new.create_directory(0o700),
                new.create_symlink("x".as_ref()),
                own.hard_link(&new),
                own.rename(&new),
                own.rename_without_overwriting(&new),
            ];
            assert!(results.iter().all(Result::is_err), "{results:?}");
        }
        sub.set_unreadable_mode(bits(0o710)).unwrap();
        assert_eq!(sub.status().unwrap().mode & 0o777, 0o710);
    }
}
