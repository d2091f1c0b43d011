//! The receiving directory, and how a file gets into place without harming another.
//!
//! Data is written to a partial file with a reserved name (see [`FileName::partial`]). Once its
//! digest is verified, it becomes `NAME` atomically. Only two other files are ever changed:
//!
//! * `NAME` is replaced if the receiver runs with `--force`.
//! * `NAME.part`, the partial file of release 0.1.0, becomes the new partial file if the sender
//!   asks to resume and confirms by its SHA-256 that it is a non-empty prefix of the offered file.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::failure::Failure;
use crate::name::FileName;
use crate::part::{self, Candidate, Part};
use crate::protocol::Problem;
use crate::report::escaped;

/// The start of the name of the file that tests whether the directory is writable.
const PROBE: &str = ".file_transfer.probe.";

/// A directory that receives files from any number of senders at once.
pub(crate) struct Inbox {
    directory: PathBuf,
    overwrite: bool,
    busy: Mutex<BTreeSet<OsString>>,
}

impl Inbox {
    /// Opens `directory` and checks that files can be created in it.
    ///
    /// # Errors
    ///
    /// `Directory`, if it is missing, not a directory, or not writable.
    pub(crate) fn open(directory: PathBuf, overwrite: bool) -> Result<Arc<Inbox>, Failure> {
        // `tempfile` picks a random name and never opens an existing file.
        let probe = tempfile::NamedTempFile::with_prefix_in(PROBE, &directory);
        match probe.and_then(tempfile::NamedTempFile::close) {
            Ok(()) => Ok(Arc::new(Inbox {
                directory,
                overwrite,
                busy: Mutex::default(),
            })),
            Err(source) => Err(Failure::Directory {
                path: directory,
                source,
            }),
        }
    }

    /// Reserves `name` for one transfer.
    ///
    /// # Errors
    ///
    /// `Refused`, if the name is invalid, the file exists, or another sender is sending it.
    pub(crate) fn claim(self: &Arc<Self>, name: &[u8]) -> Result<Claim, Failure> {
        let shown = escaped(name);
        let refused = |problem, text| Err(Failure::Refused { problem, text });
        let name = match FileName::parse(name) {
            Ok(name) => name,
            Err(problem) => {
                return refused(
                    Problem::BadName,
                    format!("\"{shown}\" is refused: {problem}"),
                );
            }
        };
        if !self.busy().insert(name.as_os_str().to_owned()) {
            let text = format!("{shown} is being received from another sender");
            return refused(Problem::Busy, text);
        }
        let claim = Claim {
            target: self.directory.join(name.as_os_str()),
            part: self.directory.join(name.partial()),
            legacy: self.directory.join(name.legacy_partial()),
            adopted: None,
            name,
            inbox: Arc::clone(self),
        };
        if !self.overwrite && claim.target.symlink_metadata().is_ok() {
            let text = format!("{shown} exists already; the receiver's --force overwrites");
            return refused(Problem::Exists, text);
        }
        Ok(claim)
    }

    /// Ignores poisoning, because every update leaves the set consistent.
    fn busy(&self) -> MutexGuard<'_, BTreeSet<OsString>> {
        self.busy.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The right to receive one file, until dropped.
pub(crate) struct Claim {
    inbox: Arc<Inbox>,
    name: FileName,
    target: PathBuf,
    part: PathBuf,
    legacy: PathBuf,
    /// The length that `legacy` had, if it was renamed to `part`.
    adopted: Option<u64>,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.inbox.busy().remove(self.name.as_os_str());
    }
}

impl Claim {
    /// The name of the file.
    pub(crate) fn name(&self) -> &FileName {
        &self.name
    }

    /// Finds what an earlier transfer may have left of a file of `size` bytes. Changes nothing.
    pub(crate) fn candidate(&self, size: u64) -> Option<Candidate> {
        Candidate::examine(&self.part, size).or_else(|| Candidate::examine(&self.legacy, size))
    }

    /// Opens the partial file. It starts with `prefix`, which the sender must have confirmed.
    ///
    /// # Errors
    ///
    /// `Target` or `DiskFull`.
    pub(crate) fn open_part(&mut self, prefix: Option<Candidate>) -> Result<Part, Failure> {
        if let Some(part) = prefix.as_ref().and_then(|prefix| self.adopt(prefix)) {
            return Ok(part);
        }
        let failed = |source| Failure::writing(&self.part, source);
        let mut part = Part::create(&self.part).map_err(failed)?;
        if let Some(prefix) = prefix {
            prefix.copy_to(&mut part).map_err(failed)?;
        }
        Ok(part)
    }

    /// Makes `prefix` itself the partial file. Returns `None` if it must be copied instead.
    fn adopt(&mut self, prefix: &Candidate) -> Option<Part> {
        if prefix.path() == self.part {
            return prefix.reopen();
        }
        // The lock keeps other senders from delivering a file named `NAME.part` meanwhile.
        let busy = self.inbox.busy();
        if busy.contains(&self.name.legacy_partial()) {
            return None;
        }
        let part = prefix.reopen()?;
        part::remove_stale(&self.part).ok()?;
        rename_without_overwriting(&self.legacy, &self.part).ok()?;
        self.adopted = Some(part.length());
        Some(part)
    }

    /// Syncs `part`, gives it its final name, and syncs the directory.
    ///
    /// # Errors
    ///
    /// `Refused` if a file of that name appeared meanwhile, `Target` or `DiskFull` otherwise.
    pub(crate) fn commit(self, part: Part) -> Result<(), Failure> {
        self.place(part).map_err(|source| match source.kind() {
            io::ErrorKind::AlreadyExists => Failure::Refused {
                problem: Problem::Exists,
                text: format!("{} appeared while it was received", self.name.shown()),
            },
            _ => Failure::writing(&self.target, source),
        })
    }

    fn place(&self, part: Part) -> io::Result<()> {
        part.sync()?;
        part.close(&self.part)?;
        if self.inbox.overwrite {
            fs::rename(&self.part, &self.target)?;
        } else {
            rename_without_overwriting(&self.part, &self.target)?;
        }
        sync_directory(&self.inbox.directory)
    }

    /// Removes a partial file whose digest is wrong. An adopted `NAME.part` is restored instead.
    pub(crate) fn discard(self, part: Part) {
        let result = match self.adopted {
            Some(length) => part
                .roll_back(length)
                .and_then(|()| rename_without_overwriting(&self.part, &self.legacy)),
            None => part
                .close(&self.part)
                .and_then(|()| fs::remove_file(&self.part)),
        };
        if let Err(error) = result {
            let path = escaped(self.part.as_os_str().as_encoded_bytes());
            eprintln!("cannot remove {path}: {error}");
        }
    }

    /// The path of the partial file, for messages.
    pub(crate) fn part_path(&self) -> &Path {
        &self.part
    }
}

/// Uses a hard link, which unlike a rename fails if `to` exists. On a file system without links,
/// the check and the rename are two steps.
fn rename_without_overwriting(from: &Path, to: &Path) -> io::Result<()> {
    match fs::hard_link(from, to) {
        Ok(()) => fs::remove_file(from),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(error),
        Err(_) if to.symlink_metadata().is_ok() => Err(io::ErrorKind::AlreadyExists.into()),
        Err(_) => fs::rename(from, to),
    }
}

/// A new name survives a power failure only after its directory is synced.
fn sync_directory(directory: &Path) -> io::Result<()> {
    if cfg!(unix) {
        File::open(directory)?.sync_all()
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receive(inbox: &Arc<Inbox>, name: &str, content: &[u8]) -> Result<(), Failure> {
        let mut claim = inbox.claim(name.as_bytes())?;
        let mut part = claim.open_part(None)?;
        part.append(content).unwrap();
        claim.commit(part)
    }

    fn claim_in(directory: &tempfile::TempDir) -> Claim {
        let inbox = Inbox::open(directory.path().into(), true).unwrap();
        inbox.claim(b"a").unwrap()
    }

    #[test]
    fn a_file_is_overwritten_only_by_force() {
        let directory = tempfile::tempdir().unwrap();
        let careful = Inbox::open(directory.path().into(), false).unwrap();
        receive(&careful, "a", b"first").unwrap();
        let error = receive(&careful, "a", b"second").unwrap_err();
        assert!(matches!(
            error,
            Failure::Refused {
                problem: Problem::Exists,
                ..
            }
        ));
        assert_eq!(fs::read(directory.path().join("a")).unwrap(), b"first");
        let forceful = Inbox::open(directory.path().into(), true).unwrap();
        receive(&forceful, "a", b"second").unwrap();
        assert_eq!(fs::read(directory.path().join("a")).unwrap(), b"second");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_file_that_appears_during_the_transfer_is_not_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let inbox = Inbox::open(directory.path().into(), false).unwrap();
        let mut claim = inbox.claim(b"a").unwrap();
        let part = claim.open_part(None).unwrap();
        fs::write(directory.path().join("a"), "somebody else's").unwrap();
        let error = claim.commit(part).unwrap_err();
        assert!(matches!(
            error,
            Failure::Refused {
                problem: Problem::Exists,
                ..
            }
        ));
        assert_eq!(
            fs::read(directory.path().join("a")).unwrap(),
            b"somebody else's"
        );
    }

    #[test]
    fn one_name_has_one_sender_at_a_time() {
        let directory = tempfile::tempdir().unwrap();
        let inbox = Inbox::open(directory.path().into(), false).unwrap();
        let claim = inbox.claim(b"a").unwrap();
        let Err(error) = inbox.claim(b"a") else {
            panic!("claimed twice")
        };
        assert!(matches!(
            error,
            Failure::Refused {
                problem: Problem::Busy,
                ..
            }
        ));
        drop(claim);
        inbox.claim(b"a").unwrap();
    }

    #[test]
    fn only_a_partial_file_that_is_not_too_long_is_a_candidate() {
        let directory = tempfile::tempdir().unwrap();
        let claim = claim_in(&directory);
        for path in [&claim.legacy, &claim.part] {
            fs::write(path, "abcd").unwrap();
            for (size, length) in [(4, Some(4)), (9, Some(4)), (3, None)] {
                assert_eq!(claim.candidate(size).map(|found| found.length()), length);
            }
            assert_eq!(claim.candidate(9).unwrap().path(), path);
        }
    }

    #[test]
    fn a_candidate_that_grows_after_it_was_hashed_is_copied() {
        let directory = tempfile::tempdir().unwrap();
        let mut claim = claim_in(&directory);
        fs::write(&claim.legacy, "ab").unwrap();
        let candidate = claim.candidate(4);
        fs::write(&claim.legacy, "ab and more").unwrap();
        claim.open_part(candidate).unwrap().append(b"cd").unwrap();
        assert_eq!(fs::read(&claim.legacy).unwrap(), b"ab and more");
        assert_eq!(fs::read(&claim.part).unwrap(), b"abcd");
    }

    #[test]
    fn the_write_probe_leaves_existing_files_alone() {
        let directory = tempfile::tempdir().unwrap();
        let name = format!("{PROBE}{}", std::process::id());
        fs::write(directory.path().join(&name), "precious").unwrap();
        Inbox::open(directory.path().into(), false).unwrap();
        assert_eq!(fs::read(directory.path().join(name)).unwrap(), b"precious");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[cfg(unix)]
    #[test]
    fn a_partial_file_that_is_a_symbolic_link_is_not_followed() {
        let directory = tempfile::tempdir().unwrap();
        let victim = directory.path().join("victim");
        fs::write(&victim, "precious").unwrap();
        let mut claim = claim_in(&directory);
        std::os::unix::fs::symlink(&victim, &claim.part).unwrap();
        assert!(claim.candidate(9).is_none());
        assert!(claim.open_part(None).is_err());
        assert_eq!(fs::read(&claim.part).unwrap(), b"precious");
    }

    #[cfg(unix)]
    #[test]
    fn a_partial_file_that_another_receiver_replaced_is_not_committed() {
        let directory = tempfile::tempdir().unwrap();
        let (mut first, mut second) = (claim_in(&directory), claim_in(&directory));
        let replaced = first.open_part(None).unwrap();
        let mut part = second.open_part(None).unwrap();
        part.append(b"second").unwrap();
        assert!(first.commit(replaced).is_err());
        second.commit(part).unwrap();
        assert_eq!(fs::read(directory.path().join("a")).unwrap(), b"second");
    }
}
