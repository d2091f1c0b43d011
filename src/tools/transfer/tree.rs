//! Creates the directories and links of an inbox.

use std::io;
use std::time::SystemTime;

use super::digest::Digest;
use super::failure::Failure;
use super::inbox::{Claim, Inbox, bad_name, parse_name, shown};
use super::mode;
use super::name::{self, FileName};
use super::part::Candidate;
use super::place::Place;
use super::protocol::{Entry, Problem, Properties};
use super::spelling::Spellings;
use super::status::Status;

fn parse(path: &[u8]) -> Result<Vec<FileName>, Failure> {
    let names = path.split(|byte| *byte == b'/').map(FileName::parse);
    let names = names.collect::<Result<_, _>>();
    names.map_err(|problem| bad_name(path, problem))
}

fn child(within: &Place, name: &[u8]) -> Result<Place, Failure> {
    Ok(within.child(parse_name(within, name)?.as_os_str()))
}

fn failed(place: &Place) -> impl Fn(io::Error) -> Failure {
    |error| Failure::updating(&place.path(), error)
}

fn require_directory(place: &Place) -> Result<Status, Failure> {
    match place.status() {
        Ok(found) if found.is_dir() => Ok(found),
        Err(error) if error.kind() != io::ErrorKind::NotADirectory => Err(failed(place)(error)),
        _ => Err(Failure::Refused {
            problem: Problem::Exists,
            text: format!("{} exists and is not a directory", shown(place.relative())),
        }),
    }
}

/// Returns an existing directory. The components of `path` are separated by `/`.
pub(super) fn locate(inbox: &Inbox, path: &[u8]) -> Result<Place, Failure> {
    let mut place = inbox.directory().clone();
    if !path.is_empty() {
        for name in parse(path)? {
            place = place.child(name.as_os_str());
        }
        require_directory(&place)?;
    }
    Ok(place)
}

/// Creates a directory unless it exists. Returns whether it is new.
fn create(place: &Place, mode: u16) -> Result<bool, Failure> {
    match place.create_directory(mode | 0o700) {
        Ok(()) => Ok(true),
        Err(error) if place.status().is_err() => Err(failed(place)(error)),
        Err(_) => require_directory(place).map(|_| false),
    }
}

/// Makes `entry` a directory that is no more readable than its source.
pub(super) fn begin_directory(
    within: &Place,
    entry: &Entry,
    spellings: &mut Spellings,
) -> Result<(), Failure> {
    let (place, Properties { mode, modified }) = (child(within, &entry.name)?, entry.properties);
    spellings.check(&place)?;
    let is_new = create(&place, mode)?;
    let found = require_directory(&place)?;
    // An archived directory stays writable for its owner until its end.
    let mode = match (modified, is_new) {
        (Some(_), true) => mode | 0o700,
        (Some(_), false) => mode::limited(&found, mode) | 0o700,
        (None, _) => mode::limited(&found, mode),
    };
    set_mode(&place, &found, mode)
}

fn set_mode(place: &Place, found: &Status, mode: u16) -> Result<(), Failure> {
    let set = mode::change(found, mode).map_or(Ok(()), |it| place.set_directory_mode(it));
    set.map_err(failed(place))
}

/// Gives a directory its final mode and time.
pub(super) fn end_directory(inbox: &Inbox, within: &Place, entry: &Entry) -> Result<(), Failure> {
    let place = child(within, &entry.name)?;
    let found = require_directory(&place)?;
    if mode::is_applied(&found, entry.properties) {
        return Ok(());
    }
    inbox.check_mode(&shown(place.relative()), &found, entry.properties)?;
    let applied = place
        .open_directory()
        .and_then(|it| mode::apply(&it, entry.properties));
    applied.map_err(failed(&place))
}

/// Creates a symbolic link. Its target is stored as text, and never resolved.
pub(super) fn symlink(
    claim: &Claim,
    target: &[u8],
    modified: Option<SystemTime>,
) -> Result<(), Failure> {
    let target = name::to_os_string(target).ok_or_else(|| bad_name(target, "it is not UTF-8"))?;
    if !claim.target().read_link().is_ok_and(|it| it == target) {
        claim.check_free()?;
        create_link(claim, |new| new.create_symlink(&target))?;
    }
    let set = modified.map_or(Ok(()), |time| claim.target().set_link_time(time));
    set.map_err(failed(claim.target()))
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
    let original = child(&locate(inbox, directory)?, name)?;
    if Candidate::examine(&original, size..=size).is_none_or(|it| it.digest() != digest) {
        let error = io::Error::other("the file to link to is missing or differs");
        return Err(failed(claim.target())(error));
    }
    match (original.status(), claim.target().status()) {
        (Ok(one), Ok(other)) if cfg!(unix) && one.is_same_file(&other) => Ok(()),
        _ => {
            claim.check_free_for(size, digest)?;
            // The link gets its name by a rename, which a job that watches the inbox notices.
            create_link(claim, |name| name.create(|new| original.hard_link(new)))
        }
    }
}

/// Creates the claimed name with `make`. Replaces an existing entry atomically.
fn create_link(claim: &Claim, make: impl Fn(&Place) -> io::Result<()>) -> Result<(), Failure> {
    let made = match make(claim.target()) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            claim.check_appeared()?;
            claim.target().replace(make)
        }
        made => made,
    };
    made.map_err(failed(claim.target()))
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn subdirectory_cannot_escape_the_inbox() {
        let [directory, outside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        std::os::unix::fs::symlink(outside.path(), directory.path().join("link")).unwrap();
        let inbox = Inbox::open(directory.path().into(), true).unwrap();
        for path in ["..", "a/../..", "/a", "a//b", "a/", "link", "link/a"] {
            let located = locate(&inbox, path.as_bytes());
            assert!(matches!(located, Err(Failure::Refused { .. })), "{path}");
        }
    }
}
