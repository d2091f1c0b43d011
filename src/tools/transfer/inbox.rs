//! The receiving directory. Stores each received file without damaging existing files.
//!
//! Data is written to a partial file with a reserved name (see `FileName::partial`). Once its
//! digest is verified, it becomes `NAME` atomically. The content of only two other files is
//! ever changed:
//!
//! * `NAME` is replaced if the receiver runs with `--force`.
//! * `NAME.part` is the name that the first release used for a partial file. It is renamed to the
//!   reserved name if the sender asks to resume, and confirms by SHA-256 that the content is a
//!   non-empty prefix of the offered file.

use std::collections::BTreeMap;
use std::collections::btree_map;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::SILENCE;
use super::digest::Digest;
use super::failure::Failure;
use super::mode;
use super::name::FileName;
use super::part::{self, Candidate, Closed, Part};
use super::place::{Access, Place};
use super::protocol::{Entry, Problem, Properties};
use super::report::escaped;
use super::spelling::Spellings;
use super::status::Status;
use crate::transport::Stream;

/// The name prefix of the temporary file that tests whether the directory is writable.
const PROBE: &str = ".file_transfer.probe.";

/// A directory that receives files from any number of senders at once.
pub struct Inbox {
    directory: Place,
    overwrite: bool,
    /// The claimed paths, each with the stream of its sender.
    busy: Mutex<BTreeMap<Place, Option<Stream>>>,
}

impl Inbox {
    /// Opens `directory` and checks that files can be created in it.
    ///
    /// # Errors
    ///
    /// Returns `Directory` if the path is missing, not a directory, or not writable.
    pub fn open(directory: PathBuf, overwrite: bool) -> Result<Arc<Inbox>, Failure> {
        // `tempfile` picks a random name and never opens an existing file.
        let probe = tempfile::NamedTempFile::with_prefix_in(PROBE, &directory);
        match probe.and_then(tempfile::NamedTempFile::close) {
            Ok(()) => Ok(Arc::new(Inbox {
                directory: Place::inbox(directory),
                overwrite,
                busy: Mutex::default(),
            })),
            Err(source) => Err(Failure::Directory {
                path: directory,
                source,
            }),
        }
    }

    /// Like [`Inbox::open`], but creates missing directories, and makes their names durable.
    pub fn create(path: PathBuf, overwrite: bool) -> Result<Arc<Inbox>, Failure> {
        let create = || {
            let path = std::path::absolute(&path)?;
            let missing = path.ancestors().take_while(|it| !it.exists()).count();
            if missing > 0 {
                std::fs::create_dir_all(&path)?;
            }
            let mut parents = path.ancestors().skip(1).take(missing);
            parents.try_for_each(|it| Place::inbox(it.into()).sync_directory())
        };
        match create() {
            Ok(()) => Inbox::open(path, overwrite),
            Err(source) => Err(Failure::Directory { path, source }),
        }
    }

    pub(super) fn directory(&self) -> &Place {
        &self.directory
    }

    /// Replaces the failure of an entry with that of its topmost missing directory, if it has one.
    pub(super) fn root_cause(&self, failure: Failure) -> Failure {
        let (path, skipped) = match &failure {
            // The entry may itself be the directory.
            Failure::Update { path, source } if source.kind() == io::ErrorKind::NotFound => {
                (path, 0)
            }
            Failure::Target { path, .. } | Failure::Update { path, .. } => (path, 1),
            _ => return failure,
        };
        let inbox = self.directory.path();
        let directories = path
            .ancestors()
            .skip(skipped)
            .take_while(|it| it.starts_with(&inbox));
        // The path of the inbox itself may end in a slash, which would make another message.
        let missing =
            directories.filter_map(|it| Some((it.components().collect(), it.metadata().err()?)));
        let topmost = missing.last();
        topmost.map_or(failure, |(path, source)| Failure::Directory {
            path,
            source,
        })
    }

    /// Fails if `properties` would give other users more access to an existing entry, unless the
    /// receiver overwrites.
    pub(super) fn check_mode(
        &self,
        shown: &str,
        found: &Status,
        properties: Properties,
    ) -> Result<(), Failure> {
        let added = properties.mode & !mode::of(found) & 0o077;
        if !cfg!(unix) || self.overwrite || properties.modified.is_none() || added == 0 {
            return Ok(());
        }
        Err(Failure::Refused {
            problem: Problem::Exists,
            text: format!(
                "{shown} exists already with a stricter mode; start the receiver with --force to change it"
            ),
        })
    }

    /// Reserves the name of `entry` in the directory `within`, for one transfer.
    ///
    /// # Errors
    ///
    /// Returns `Refused` if the name is invalid, the file exists, or another sender is sending it.
    pub(super) fn claim(
        self: &Arc<Self>,
        within: &Place,
        entry: &Entry,
        spellings: &mut Spellings,
    ) -> Result<Claim, Failure> {
        let name = parse_name(within, &entry.name)?;
        let target = within.child(name.as_os_str());
        let shown = shown(target.relative());
        if !self.reserve(&target) {
            let text = format!("{shown} is being received from another sender");
            return Err(Failure::Refused {
                problem: Problem::Busy,
                text,
            });
        }
        let claim = Claim {
            is_new: matches!(target.exists(), Ok(false)),
            target,
            part: within.child(name.partial()),
            legacy: within.child(name.legacy_partial()),
            adopted: None,
            shown,
            properties: entry.properties,
            may_exist: entry.may_exist,
            inbox: Arc::clone(self),
        };
        if !claim.is_new {
            spellings.check(&claim.target)?;
        }
        if !entry.may_exist {
            claim.check_was_free()?;
        }
        Ok(claim)
    }

    /// Marks `target` as claimed, unless it is. If its sender is silent, resets that sender's
    /// stream, so that a later attempt succeeds.
    fn reserve(&self, target: &Place) -> bool {
        match self.busy().entry(target.to_owned()) {
            btree_map::Entry::Vacant(entry) => {
                entry.insert(None);
                true
            }
            btree_map::Entry::Occupied(entry) => {
                let holder = entry.get().as_ref();
                if let Some(silent) = holder.filter(|it| it.info().since_heard >= SILENCE) {
                    silent.abort(0);
                }
                false
            }
        }
    }

    /// Locks the set of claimed paths. Ignores poisoning, because every update leaves the set
    /// consistent.
    fn busy(&self) -> MutexGuard<'_, BTreeMap<Place, Option<Stream>>> {
        self.busy.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn shown(path: &Path) -> String {
    escaped(path.as_os_str().as_encoded_bytes())
}

/// Checks the name of an entry of the directory `within`. The error includes that directory.
pub(super) fn parse_name(within: &Place, name: &[u8]) -> Result<FileName, Failure> {
    FileName::parse(name).map_err(|problem| {
        let directory = within.relative().iter().map(|it| it.as_encoded_bytes());
        bad_name(
            &Vec::from_iter(directory.chain([name])).join(&b'/'),
            problem,
        )
    })
}

pub(super) fn bad_name(name: &[u8], problem: &str) -> Failure {
    Failure::Refused {
        problem: Problem::BadName,
        text: format!("\"{}\" is refused: {problem}", escaped(name)),
    }
}

/// An exclusive reservation of one file name, which is released on drop.
pub struct Claim {
    inbox: Arc<Inbox>,
    shown: String,
    properties: Properties,
    may_exist: bool,
    /// Whether the name led to no entry when it was claimed.
    is_new: bool,
    target: Place,
    part: Place,
    legacy: Place,
    /// The original length of `NAME.part` (the path in `legacy`), if that file was renamed to the
    /// partial file's reserved name to resume from it.
    adopted: Option<u64>,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.inbox.busy().remove(&self.target);
    }
}

impl Claim {
    /// Records the sender's stream, so that another sender can take over if this one falls silent.
    pub(crate) fn hold_for(&self, stream: &Stream) {
        let holder = stream.try_clone().ok();
        self.inbox.busy().insert(self.target.clone(), holder);
    }

    /// Returns the file's path within the inbox, in a form that is safe to print.
    pub(crate) fn shown(&self) -> &str {
        &self.shown
    }

    pub(crate) fn target(&self) -> &Place {
        &self.target
    }

    /// Accepts the identical file `existing` as the copy, and updates its mode and time.
    pub(crate) fn keep(&self, existing: &Candidate) -> Result<(), Failure> {
        let failed = |source| Failure::updating(&self.target.path(), source);
        self.check_appeared()?;
        let found = self.target.status().map_err(failed)?;
        if !existing.is_current(&found) {
            return Err(failed(io::Error::other("another process changed it")));
        }
        if mode::is_applied(&found, self.properties) {
            return Ok(());
        }
        self.inbox
            .check_mode(&self.shown, &found, self.properties)?;
        let open = |access| existing.open(access).map_err(failed);
        match found.has_other_links {
            true => self.separate(existing, open(Access::Read)?).map_err(failed),
            false => mode::apply(&open(Access::Attributes)?, self.properties).map_err(failed),
        }
    }

    /// Replaces `existing` with a copy that has the new mode and time, so that its other names keep
    /// theirs.
    fn separate(&self, existing: &Candidate, mut file: File) -> io::Result<()> {
        self.target.replace(|new| {
            let mut copy = new.open(Access::Create { mode: 0o600 })?;
            io::copy(&mut file, &mut copy)?;
            let found = Status::of(&file)?;
            if !existing.is_current(&found) {
                return Err(io::Error::other("another process changed it"));
            }
            mode::set(&copy, mode::of(&found))?;
            mode::apply(&copy, self.properties)?;
            copy.sync_all()
        })
    }

    /// Fails unless the name may be given to a file with `size` and `digest`. That may replace an
    /// identical file.
    pub(crate) fn check_free_for(&self, size: u64, digest: Digest) -> Result<(), Failure> {
        let is_identical = self.existing(size).is_some_and(|it| it.digest() == digest);
        match self.target.status() {
            Ok(found) if is_identical => {
                (self.inbox).check_mode(&self.shown, &found, self.properties)
            }
            _ => self.check_free(),
        }
    }

    /// Sets the mode and time of the complete partial file, and writes it to the disk. If the disk
    /// fails, removes the file, because its cached content would still pass every check.
    pub(crate) fn sync(&self, part: &Closed) -> Result<(), Failure> {
        let path = self.part.path();
        let failed = |source| Failure::writing(&path, source);
        let file = part.finish(&self.part, self.properties).map_err(failed)?;
        file.sync_all().map_err(|source| {
            let outcome = match self.part.remove_file() {
                Ok(()) => "its partial file is discarded".to_owned(),
                Err(error) => format!("cannot remove {}: {error}", shown(&path)),
            };
            Failure::Refused {
                text: format!("the disk did not store {}: {source}; {outcome}", self.shown),
                problem: failed(source).problem(),
            }
        })
    }

    /// Fails if an entry that has appeared since the claim has another name.
    pub(super) fn check_appeared(&self) -> Result<(), Failure> {
        match self.is_new {
            true => Spellings::default().check(&self.target),
            false => Ok(()),
        }
    }

    /// Like [`Claim::check_free`], but relies on what the claim has just found.
    pub(crate) fn check_was_free(&self) -> Result<(), Failure> {
        match self.is_new {
            true => Ok(()),
            false => self.check_free(),
        }
    }

    /// Fails if the file exists and may not be replaced.
    pub(crate) fn check_free(&self) -> Result<(), Failure> {
        let failed = |source| Failure::updating(&self.target.path(), source);
        if self.inbox.overwrite || !self.target.exists().map_err(failed)? {
            return Ok(());
        }
        let how = if self.may_exist { " and differs" } else { "" };
        Err(Failure::Refused {
            problem: Problem::Exists,
            text: format!(
                "{} exists already{how}; start the receiver with --force to overwrite",
                self.shown
            ),
        })
    }

    /// Looks for a partial file from an earlier transfer of a file of `size` bytes. Does not modify
    /// the directory.
    pub(crate) fn candidate(&self, size: u64) -> Option<Candidate> {
        Candidate::examine_stored(&self.part, 1..=size)
            .or_else(|| Candidate::examine_stored(&self.legacy, 1..=size))
    }

    /// Returns the existing target file, if it may be identical to the offered file. That requires
    /// a length of `size` bytes, and a sender that lets an identical file count as delivered.
    /// Returns `None` if an earlier transfer has started to overwrite the file.
    pub(crate) fn existing(&self, size: u64) -> Option<Candidate> {
        let is_replaced = || self.inbox.overwrite && self.part.status().is_ok();
        (self.may_exist && !self.is_new && !is_replaced())
            .then(|| Candidate::examine(&self.target, size..=size))?
    }

    /// Opens the partial file. Its initial content is `prefix`, which the sender must have
    /// confirmed to match the start of the offered file.
    ///
    /// # Errors
    ///
    /// Returns `Target` or `DiskFull` if the file cannot be created or written.
    pub(crate) fn open_part(&mut self, prefix: Option<Candidate>) -> Result<Part, Failure> {
        let adopted = prefix.as_ref().and_then(|prefix| self.adopt(prefix));
        let failed = |source| Failure::writing(&self.part.path(), source);
        if let Some(part) = adopted {
            part.restrict(self.properties.mode).map_err(failed)?;
            return Ok(part);
        }
        // Open the prefix first, because the new partial file may take its name.
        let prefix = prefix.map(|it| it.open(Access::Read).map(|file| (file, it.length())));
        let prefix = prefix.transpose().map_err(failed)?;
        let mut part = Part::create(&self.part, self.properties.mode).map_err(failed)?;
        if let Some((file, length)) = prefix {
            part.copy_from(file, length).map_err(failed)?;
        }
        Ok(part)
    }

    /// Reuses the file of `prefix` as the partial file. Returns `None` if it must be copied
    /// instead.
    fn adopt(&mut self, prefix: &Candidate) -> Option<Part> {
        if *prefix.place() == self.part {
            return prefix.reopen();
        }
        // The lock keeps other senders from delivering a file named `NAME.part` meanwhile.
        let busy = self.inbox.busy();
        if busy.contains_key(&self.legacy) {
            return None;
        }
        let part = prefix.reopen()?;
        part::remove_stale(&self.part).ok()?;
        self.legacy.rename_without_overwriting(&self.part).ok()?;
        self.adopted = Some(part.length());
        Some(part)
    }

    /// Gives the synced partial file its final name. The directory must be synced next.
    ///
    /// # Errors
    ///
    /// Returns `Refused` if a file of that name has appeared during the transfer, and `Target` or
    /// `DiskFull` for other errors.
    pub(crate) fn place(&self, part: &Closed) -> Result<(), Failure> {
        let rename = |overwrite| {
            part.check(&self.part.status()?)?;
            match overwrite {
                true => self.part.rename(&self.target)?,
                false => self.part.rename_without_overwriting(&self.target)?,
            }
            if cfg!(windows) {
                self.target.open(Access::Write)?.sync_all()?;
            }
            io::Result::Ok(())
        };
        let renamed = match rename(self.inbox.overwrite && !self.is_new) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                self.check_appeared()?;
                rename(self.inbox.overwrite)
            }
            renamed => renamed,
        };
        renamed.map_err(|source| match source.kind() {
            io::ErrorKind::AlreadyExists => Failure::Refused {
                problem: Problem::Exists,
                text: format!("{} appeared while it was received", self.shown),
            },
            _ => Failure::writing(&self.target.path(), source),
        })
    }

    /// Removes the partial file. If it was renamed from `NAME.part`, restores `NAME.part` instead.
    pub(crate) fn discard(self, part: Part) {
        let result = match self.adopted {
            Some(length) => part
                .roll_back(length)
                .and_then(|()| self.part.rename_without_overwriting(&self.legacy)),
            None => part.close(&self.part).and_then(|_| self.part.remove_file()),
        };
        if let Err(error) = result {
            eprintln!("cannot remove {}: {error}", shown(&self.part.path()));
        }
    }

    pub(crate) fn part(&self) -> &Place {
        &self.part
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    impl Inbox {
        fn claim_at_top(self: &Arc<Self>, name: &[u8]) -> Result<Claim, Failure> {
            self.claim(
                &self.directory,
                &Entry {
                    name: name.into(),
                    ..Entry::default()
                },
                &mut Spellings::default(),
            )
        }
    }

    impl Claim {
        fn commit(self, part: Part) -> Result<(), Failure> {
            let closed = part.close(&self.part);
            self.place(&closed.map_err(|error| Failure::writing(&self.part.path(), error))?)
        }
    }

    fn receive(inbox: &Arc<Inbox>, name: &str, content: &[u8]) -> Result<(), Failure> {
        let mut claim = inbox.claim_at_top(name.as_bytes())?;
        let mut part = claim.open_part(None)?;
        part.append(content).unwrap();
        claim.commit(part)
    }

    fn claim_in(directory: &tempfile::TempDir) -> Claim {
        let inbox = Inbox::open(directory.path().into(), true).unwrap();
        inbox.claim_at_top(b"a").unwrap()
    }

    #[test]
    fn overwriting_a_file_requires_force() {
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
    fn file_created_during_transfer_is_not_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let inbox = Inbox::open(directory.path().into(), false).unwrap();
        let mut claim = inbox.claim_at_top(b"a").unwrap();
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
    fn file_name_in_use_is_refused_until_released() {
        let directory = tempfile::tempdir().unwrap();
        let inbox = Inbox::open(directory.path().into(), false).unwrap();
        let claim = inbox.claim_at_top(b"a").unwrap();
        let Err(error) = inbox.claim_at_top(b"a") else {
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
        inbox.claim_at_top(b"a").unwrap();
    }

    #[test]
    fn oversized_partial_file_is_not_resumed() {
        let directory = tempfile::tempdir().unwrap();
        let claim = claim_in(&directory);
        for path in [claim.legacy.path(), claim.part.path()] {
            fs::write(&path, "abcd").unwrap();
            for (size, length) in [(4, Some(4)), (9, Some(4)), (3, None)] {
                assert_eq!(claim.candidate(size).map(|found| found.length()), length);
            }
            assert_eq!(claim.candidate(9).unwrap().place().path(), path);
        }
    }

    #[test]
    fn resume_copies_only_hashed_prefix_of_grown_partial_file() {
        let directory = tempfile::tempdir().unwrap();
        let mut claim = claim_in(&directory);
        fs::write(claim.legacy.path(), "ab").unwrap();
        let candidate = claim.candidate(4);
        fs::write(claim.legacy.path(), "ab and more").unwrap();
        claim.open_part(candidate).unwrap().append(b"cd").unwrap();
        assert_eq!(fs::read(claim.legacy.path()).unwrap(), b"ab and more");
        assert_eq!(fs::read(claim.part.path()).unwrap(), b"abcd");
    }

    #[test]
    fn inbox_writability_check_preserves_existing_files() {
        let directory = tempfile::tempdir().unwrap();
        let name = format!("{PROBE}{}", std::process::id());
        fs::write(directory.path().join(&name), "precious").unwrap();
        Inbox::open(directory.path().into(), false).unwrap();
        assert_eq!(fs::read(directory.path().join(name)).unwrap(), b"precious");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[cfg(unix)]
    #[test]
    fn symlinked_partial_file_is_not_followed() {
        let directory = tempfile::tempdir().unwrap();
        let victim = directory.path().join("victim");
        fs::write(&victim, "precious").unwrap();
        let mut claim = claim_in(&directory);
        std::os::unix::fs::symlink(&victim, claim.part.path()).unwrap();
        assert!(claim.candidate(9).is_none());
        assert!(claim.open_part(None).is_err());
        assert_eq!(fs::read(claim.part.path()).unwrap(), b"precious");
    }

    #[cfg(unix)]
    #[test]
    fn commit_fails_if_another_transfer_replaced_the_partial_file() {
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
