//! Keeps a server's trust list equal to its files of client keys.
//!
//! The files are polled by path. That notices a write, a rename and a replaced symbolic link alike,
//! on any file system.
//!
//! A bad entry is skipped. That can only take rights away, because no file may override one with a
//! higher role.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, SystemTime};

use aqueduct_secure::{KeyError, KeyList, PeerKey, TrustList};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A file applies once it has been unchanged for this many polls, so that a writer can finish.
const SETTLED_POLLS: u32 = 4;
/// It is read again until this many polls, because a coarse timestamp can hide a second change.
const RECENT_POLLS: u32 = 12;
/// A file that is empty, missing, unreadable or still changing may be in the middle of a save. It
/// loses a key only when this many polls in a row have not found that key.
const ABSENT_POLLS: u32 = 12;

/// What the keys in a file may do. A store fixes the roles when it starts, and gives `Client` to
/// every other key that it trusts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    Reader,
    Client,
    Admin,
}

pub(crate) struct AllowList {
    files: Vec<AllowFile>,
    /// The keys that are trusted whatever the files contain.
    permanent: Vec<PeerKey>,
    initial: BTreeMap<PeerKey, Role>,
    trusted: TrustList,
    /// For how many polls a change has waited for other files, if there is one.
    deferred_polls: Option<u32>,
}

/// What [`AllowList::watch`] reports.
pub(crate) enum Event {
    /// The trust list has changed, and now has this many keys from the files.
    Changed(usize),
    Warning(String),
}

impl AllowList {
    /// Reads the files. A key has the role of the first group that lists it.
    /// Fails if a group has files, but no usable key, or if a later group gives a key a higher role.
    /// A bad entry may hide such a key, so that fails too.
    pub(crate) fn load(groups: &[(Role, &[PathBuf])]) -> Result<Self, KeyError> {
        let mut files = Vec::new();
        for (at, (role, paths)) in groups.iter().enumerate() {
            let group = paths.iter().map(|path| AllowFile::load(path, *role));
            let mut group = group.collect::<Result<Vec<_>, _>>()?;
            if !group.is_empty() && group.iter().all(|it| it.keys.is_empty()) {
                return Err(group.remove(0).into_error());
            }
            let has_higher = |it: &(Role, &[PathBuf])| it.0 > *role && !it.1.is_empty();
            let damaged = group.iter().position(|it| !it.skipped.is_empty());
            if let Some(damaged) = damaged.filter(|_| groups[at..].iter().any(has_higher)) {
                return Err(group.remove(damaged).into_error());
            }
            files.append(&mut group);
        }
        let (initial, conflicts) = roles(&files);
        if let Some(conflict) = conflicts.into_values().next() {
            return Err(conflict);
        }
        Ok(AllowList {
            files,
            permanent: Vec::new(),
            trusted: TrustList::new(initial.keys().cloned()),
            initial,
            deferred_polls: None,
        })
    }

    /// Also trusts `keys`, for as long as the process runs.
    pub(crate) fn with_permanent(mut self, keys: Vec<PeerKey>) -> Self {
        let listed = self.initial.keys();
        self.trusted.replace(listed.chain(&keys).cloned());
        self.permanent = keys;
        self
    }

    pub(crate) fn trusted(&self) -> &TrustList {
        &self.trusted
    }

    /// Returns the keys that had `role` at the start.
    pub(crate) fn keys(&self, role: Role) -> Vec<PeerKey> {
        let keys = self.initial.iter().filter(|(_, it)| **it == role);
        keys.map(|(key, _)| key.clone()).collect()
    }

    pub(crate) fn origins(&self) -> Origins {
        Origins(
            self.files
                .iter()
                .map(|it| (it.path.clone(), it.lines.clone()))
                .collect(),
        )
    }

    /// Reports the skipped lines, and follows the files on a thread, until the process ends.
    pub(crate) fn watch(mut self, report: impl Fn(Event) + Send + 'static) -> io::Result<()> {
        self.files.iter_mut().for_each(|it| it.warn(&report));
        if !self.files.iter().any(|it| it.is_watched) {
            return Ok(());
        }
        let follow = move || {
            loop {
                thread::sleep(POLL_INTERVAL);
                self.poll(&report);
            }
        };
        crate::threads::spawn(follow).map(drop)
    }

    fn poll(&mut self, report: &impl Fn(Event)) {
        let mut is_settling = false;
        for file in self.files.iter_mut().filter(|it| it.is_watched) {
            if file.poll(report) {
                self.deferred_polls.get_or_insert(0);
            }
            is_settling |= file.unchanged_polls < SETTLED_POLLS;
        }
        // Apply changes to several files together, so that a key can move between them.
        match self.deferred_polls.take() {
            Some(polls) if is_settling && polls < SETTLED_POLLS => {
                self.deferred_polls = Some(polls + 1);
            }
            Some(_) => self.apply(report),
            None => {}
        }
    }

    /// Returns the role that the store gives `key` if it is trusted.
    fn actual_role(&self, key: &PeerKey) -> Role {
        self.initial.get(key).copied().unwrap_or(Role::Client)
    }

    fn apply(&mut self, report: &impl Fn(Event)) {
        let (mut allowed, conflicts) = roles(&self.files);
        for conflict in conflicts.into_values() {
            report(Event::Warning(format!(
                "{conflict}. Until then it is refused"
            )));
        }
        allowed.retain(|key, role| {
            let actual = self.actual_role(key);
            let until_then = match actual.cmp(role) {
                _ if self.permanent.contains(key) => return true,
                Ordering::Equal => return true,
                Ordering::Less => "it has fewer rights",
                Ordering::Greater => "it is refused",
            };
            report(Event::Warning(format!(
                "the new role of key {key} needs a restart; until then {until_then}"
            )));
            actual < *role
        });
        let keys = allowed.keys().chain(&self.permanent);
        self.trusted.replace(keys.cloned());
        report(Event::Changed(allowed.len()));
    }
}

/// The line of each key in one file.
type Lines = BTreeMap<PeerKey, usize>;

fn lines(list: &KeyList) -> Lines {
    list.keys.iter().cloned().zip(list.lines.clone()).collect()
}

/// Finds keys in the files, where they may have another form than in the log.
#[derive(Clone, Debug)]
pub(crate) struct Origins(Arc<[(PathBuf, Arc<Mutex<Lines>>)]>);

impl Origins {
    /// Returns the key, followed by its file and line.
    pub(crate) fn describe(&self, key: &PeerKey) -> String {
        let found = self.0.iter().find_map(|(path, lines)| {
            let line = *lines
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .get(key)?;
            Some(format!("{key} ({}, line {line})", path.display()))
        });
        let place = found.unwrap_or_else(|| key.to_string());
        format!("{place}, fingerprint {}", crate::keys::fingerprint(key))
    }
}

/// Describes [`Event::Changed`].
pub(crate) fn describe_change(count: usize) -> String {
    format!("reloaded the allowed keys ({count})")
}

/// Returns the role of each key, and an error for each key that is left out because a later file gives
/// it a higher role. Deleting its first entry would otherwise grant that role.
fn roles(files: &[AllowFile]) -> (BTreeMap<PeerKey, Role>, BTreeMap<PeerKey, KeyError>) {
    let (mut first, mut conflicts) = (BTreeMap::new(), BTreeMap::new());
    for file in files {
        for key in file.keys.keys() {
            let earlier = *first.entry(key).or_insert(file);
            if earlier.role < file.role {
                conflicts.insert(key.clone(), earlier.conflict(key, file));
            }
        }
    }
    first.retain(|key, _| !conflicts.contains_key(*key));
    let roles = first.into_iter().map(|(key, it)| (key.clone(), it.role));
    (roles.collect(), conflicts)
}

struct AllowFile {
    path: PathBuf,
    role: Role,
    /// False for a pipe, which can be read only once.
    is_watched: bool,
    /// The allowed keys, each with the number of polls since it was last found.
    keys: BTreeMap<PeerKey, u32>,
    lines: Arc<Mutex<Lines>>,
    /// The bad lines that are not reported yet.
    skipped: Vec<KeyError>,
    version: Option<Version>,
    unchanged_polls: u32,
    /// Whether `keys` is the content of `version`.
    is_applied: bool,
}

impl AllowFile {
    fn load(path: &Path, role: Role) -> Result<Self, KeyError> {
        let version = Version::of(path);
        let list = KeyList::read(path)?;
        Ok(AllowFile {
            path: path.to_owned(),
            role,
            is_watched: version.is_some(),
            lines: Arc::new(Mutex::new(lines(&list))),
            keys: list.keys.into_iter().map(|key| (key, 0)).collect(),
            skipped: list.skipped,
            version,
            unchanged_polls: 0,
            is_applied: true,
        })
    }

    fn conflict(&self, key: &PeerKey, other: &AllowFile) -> KeyError {
        let lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        let other = other.path.display();
        KeyError::Invalid {
            path: self.path.clone(),
            line: lines.get(key).copied(),
            what: format!("this reader is also a writer in {other}; list it in only one of them"),
        }
    }

    /// Returns the first bad entry, or else says that the file has no key.
    fn into_error(self) -> KeyError {
        self.skipped
            .into_iter()
            .next()
            .unwrap_or(KeyError::Invalid {
                path: self.path,
                line: None,
                what: "the file has no public key".into(),
            })
    }

    fn warn(&mut self, report: &impl Fn(Event)) {
        for error in self.skipped.drain(..) {
            report(Event::Warning(format!("{error}; it grants nothing")));
        }
    }

    /// Returns whether the keys have changed.
    fn poll(&mut self, report: &impl Fn(Event)) -> bool {
        let version = Version::of(&self.path);
        self.unchanged_polls = self.unchanged_polls.saturating_add(1);
        if version != self.version {
            (self.version, self.unchanged_polls, self.is_applied) = (version, 0, false);
        }
        let polls = self.unchanged_polls;
        if self.is_applied && (polls > RECENT_POLLS || !polls.is_multiple_of(SETTLED_POLLS)) {
            return false;
        }
        match self.read() {
            Ok(list) if polls >= SETTLED_POLLS && Version::of(&self.path) == version => {
                self.replace(list, report)
            }
            _ if self.is_applied => false,
            Ok(list) => self.remove_absent(&list.keys),
            Err(why) => {
                if polls == ABSENT_POLLS - 1 {
                    report(Event::Warning(format!("{why}; its keys are revoked")));
                }
                self.remove_absent(&[])
            }
        }
    }

    fn replace(&mut self, list: KeyList, report: &impl Fn(Event)) -> bool {
        *self.lines.lock().unwrap_or_else(PoisonError::into_inner) = lines(&list);
        let keys = BTreeMap::from_iter(list.keys.into_iter().map(|key| (key, 0)));
        let has_changed = keys.keys().ne(self.keys.keys());
        if has_changed || !self.is_applied {
            self.skipped = list.skipped;
            self.warn(report);
        }
        (self.keys, self.is_applied) = (keys, true);
        has_changed
    }

    fn remove_absent(&mut self, found: &[PeerKey]) -> bool {
        let before = self.keys.len();
        self.keys.values_mut().for_each(|polls| *polls += 1);
        for key in found {
            self.keys.entry(key.clone()).and_modify(|polls| *polls = 0);
        }
        self.keys.retain(|_, polls| *polls < ABSENT_POLLS);
        self.keys.len() < before
    }

    fn read(&self) -> Result<KeyList, String> {
        let path = self.path.display();
        match self.version {
            // Opening a FIFO would block.
            None => Err(format!("{path}: the file is missing or not a plain file")),
            Some(Version { len: 0, .. }) => Err(format!("{path}: the file is empty")),
            Some(_) => KeyList::read(&self.path).map_err(|error| error.to_string()),
        }
    }
}

/// The metadata that changes with the content of a regular file.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    len: u64,
    modified: Option<SystemTime>,
    /// The device, the inode and its change time, which a copy cannot preserve.
    #[cfg(unix)]
    inode: (u64, u64, i64, i64),
}

impl Version {
    fn of(path: &Path) -> Option<Self> {
        #[cfg(unix)]
        use std::os::unix::fs::MetadataExt;
        let it = path.metadata().ok().filter(Metadata::is_file)?;
        Some(Version {
            len: it.len(),
            modified: it.modified().ok(),
            #[cfg(unix)]
            inode: (it.dev(), it.ino(), it.ctime(), it.ctime_nsec()),
        })
    }
}

#[cfg(test)]
mod tests;
