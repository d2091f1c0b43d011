//! Creates the directories and links of an inbox.
//!
//! No path leads through a symbolic link. [`locate`] checks that each component is a directory, and
//! the receiver never removes or replaces one, so no sender can invalidate that check later.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::digest::Digest;
use super::failure::Failure;
use super::inbox::{Claim, Inbox, bad_name, shown};
use super::mode;
use super::name::{self, FileName, PARTIAL_SUFFIX};
use super::part::{Candidate, is_same_file};
use super::protocol::{Entry, Problem, Properties};

fn parse(path: &[u8]) -> Result<Vec<FileName>, Failure> {
    let names = path.split(|byte| *byte == b'/').map(FileName::parse);
    let names = names.collect::<Result<_, _>>();
    names.map_err(|problem| bad_name(path, problem))
}

fn child(within: &Path, name: &[u8]) -> Result<PathBuf, Failure> {
    let parsed = FileName::parse(name).map_err(|problem| bad_name(name, problem))?;
    Ok(within.join(parsed.as_os_str()))
}

fn require_directory(inbox: &Inbox, relative: &Path) -> Result<fs::Metadata, Failure> {
    let full = inbox.directory().join(relative);
    match full.symlink_metadata() {
        Ok(found) if found.is_dir() => Ok(found),
        Ok(_) => Err(Failure::Refused {
            problem: Problem::Exists,
            text: format!("{} exists and is not a directory", shown(relative)),
        }),
        Err(error) => Err(Failure::updating(&full, error)),
    }
}

/// Returns the path of an existing directory, relative to the inbox. The components of `path` are
/// separated by `/`.
pub(super) fn locate(inbox: &Inbox, path: &[u8]) -> Result<PathBuf, Failure> {
    let mut relative = PathBuf::new();
    if !path.is_empty() {
        for name in parse(path)? {
            relative.push(name.as_os_str());
            require_directory(inbox, &relative)?;
        }
    }
    Ok(relative)
}

/// Like [`locate`], but creates missing directories, and appends their parents to `changed`.
pub(super) fn create_all(
    inbox: &Inbox,
    path: &[u8],
    changed: &mut Vec<PathBuf>,
) -> Result<PathBuf, Failure> {
    let mut relative = PathBuf::new();
    for name in parse(path)? {
        relative.push(name.as_os_str());
        changed.extend(create(inbox, &relative, 0o777)?);
    }
    Ok(relative)
}

/// Creates a directory unless it exists. Returns its parent if it is new.
fn create(inbox: &Inbox, relative: &Path, mode: u16) -> Result<Option<PathBuf>, Failure> {
    let (full, builder) = (inbox.directory().join(relative), &mut DirBuilder::new());
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(builder, u32::from(mode) | 0o700);
    #[cfg(not(unix))]
    let _ = mode;
    match builder.create(&full) {
        Ok(()) => Ok(full.parent().map(Path::to_owned)),
        Err(error) if full.symlink_metadata().is_err() => Err(Failure::updating(&full, error)),
        Err(_) => require_directory(inbox, relative).map(|_| None),
    }
}

/// Makes `entry` a directory that is no more readable than its source. Returns its parent if it is
/// new.
pub(super) fn begin_directory(
    inbox: &Inbox,
    within: &Path,
    entry: &Entry,
) -> Result<Option<PathBuf>, Failure> {
    let (relative, Properties { mode, modified }) = (child(within, &entry.name)?, entry.properties);
    let parent = create(inbox, &relative, mode)?;
    let found = require_directory(inbox, &relative)?;
    // An archived directory stays writable for its owner until its end.
    let mode = match (modified, &parent) {
        (Some(_), Some(_)) => mode | 0o700,
        (Some(_), None) => mode::limited(&found, mode) | 0o700,
        (None, _) => mode::limited(&found, mode),
    };
    set_mode(&inbox.directory().join(relative), &found, mode)?;
    Ok(parent)
}

/// Closes the directory `path` to all users but its owner.
pub(super) fn make_private(inbox: &Inbox, path: &[u8]) -> Result<(), Failure> {
    let relative = locate(inbox, path)?;
    let found = require_directory(inbox, &relative)?;
    set_mode(
        &inbox.directory().join(relative),
        &found,
        mode::limited(&found, 0o700),
    )
}

fn set_mode(path: &Path, found: &fs::Metadata, mode: u16) -> Result<(), Failure> {
    let set = mode::change(found, mode).map_or(Ok(()), |it| fs::set_permissions(path, it));
    set.map_err(|error| Failure::updating(path, error))
}

/// Gives a directory its final mode and time.
pub(super) fn end_directory(inbox: &Inbox, within: &Path, entry: &Entry) -> Result<(), Failure> {
    let relative = child(within, &entry.name)?;
    let found = require_directory(inbox, &relative)?;
    if !cfg!(unix) || mode::is_applied(&found, entry.properties) {
        return Ok(());
    }
    inbox.check_mode(&shown(&relative), &found, entry.properties)?;
    let full = inbox.directory().join(relative);
    let applied = File::open(&full).and_then(|it| mode::apply(&it, entry.properties));
    applied.map_err(|error| Failure::updating(&full, error))
}

/// Creates a symbolic link. Its target is stored as text, and never resolved.
pub(super) fn symlink(
    claim: &Claim,
    target: &[u8],
    modified: Option<SystemTime>,
) -> Result<(), Failure> {
    let target = name::to_os_string(target).ok_or_else(|| bad_name(target, "it is not UTF-8"))?;
    if !fs::read_link(claim.target()).is_ok_and(|it| it.as_os_str() == target) {
        claim.check_free()?;
        place(claim, |path| system::symlink(Path::new(&target), path))?;
    }
    let set = modified.map_or(Ok(()), |time| system::set_link_time(claim.target(), time));
    set.map_err(|error| Failure::updating(claim.target(), error))
}

/// Creates a hard link to the file at the path `target` in the inbox, which must have `size` and
/// `digest`.
pub(super) fn hard_link(
    inbox: &Inbox,
    claim: &Claim,
    target: &[u8],
    (size, digest): (u64, Digest),
) -> Result<(), Failure> {
    let (directory, name) = match target.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&target[..slash], &target[slash + 1..]),
        None => (&[][..], target),
    };
    let original = inbox
        .directory()
        .join(child(&locate(inbox, directory)?, name)?);
    if Candidate::examine(&original, size..=size).is_none_or(|it| it.digest() != digest) {
        let error = io::Error::other("the file to link to is missing or differs");
        return Err(Failure::updating(claim.target(), error));
    }
    match (
        original.symlink_metadata(),
        claim.target().symlink_metadata(),
    ) {
        (Ok(one), Ok(other)) if cfg!(unix) && is_same_file(&one, &other) => Ok(()),
        _ => {
            claim.check_free_for(size, digest)?;
            place(claim, |path| fs::hard_link(&original, path))
        }
    }
}

/// Creates the claimed name with `make`. Replaces an existing entry atomically.
fn place(claim: &Claim, make: impl Fn(&Path) -> io::Result<()>) -> Result<(), Failure> {
    let made = match make(claim.target()) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            let new = tempfile::Builder::new()
                .suffix(PARTIAL_SUFFIX)
                .make_in(claim.directory(), make);
            new.and_then(|it| Ok(it.persist(claim.target())?))
        }
        made => made,
    };
    made.map_err(|error| Failure::updating(claim.target(), error))
}

#[cfg(unix)]
mod system {
    pub(super) use std::os::unix::fs::symlink;

    use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT, utimensat};

    use super::super::protocol::unix_nanos;
    use super::{Path, SystemTime, io};

    pub(super) fn set_link_time(path: &Path, time: SystemTime) -> io::Result<()> {
        let nanos = unix_nanos(time);
        let times = Timestamps {
            last_access: Timespec {
                tv_sec: 0,
                tv_nsec: UTIME_OMIT,
            },
            last_modification: Timespec {
                tv_sec: nanos.div_euclid(1_000_000_000) as _,
                tv_nsec: nanos.rem_euclid(1_000_000_000) as _,
            },
        };
        Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    }
}

#[cfg(not(unix))]
mod system {
    use super::{Path, SystemTime, io};

    pub(super) fn symlink(_: &Path, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn set_link_time(_: &Path, _: SystemTime) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn subdirectory_cannot_escape_the_inbox() {
        let [directory, outside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        system::symlink(outside.path(), directory.path().join("link")).unwrap();
        let inbox = Inbox::open(directory.path().into(), true).unwrap();
        for path in ["..", "a/../..", "/a", "a//b", "a/", "link", "link/a"] {
            let created = create_all(&inbox, path.as_bytes(), &mut Vec::new());
            assert!(matches!(created, Err(Failure::Refused { .. })), "{path}");
            let located = locate(&inbox, path.as_bytes());
            assert!(matches!(located, Err(Failure::Refused { .. })), "{path}");
        }
        let counts = [directory.path(), outside.path()].map(|it| fs::read_dir(it).unwrap().count());
        assert_eq!(counts, [1, 0]);
    }
}
