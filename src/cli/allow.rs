//! Keeps a server's trust list equal to its files of client keys.
//!
//! The files are polled by path. That notices a write, a rename and a replaced symbolic link alike,
//! on any file system.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, SystemTime};

use aqueduct_secure::{KeyError, PeerKey, TrustList, read_public_keys};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A file is read once it has been unchanged for this many polls, so that a writer can finish.
const SETTLED_POLLS: u32 = 4;
/// It is read again until this many polls, because a coarse timestamp can hide a second change.
const RECENT_POLLS: u32 = 12;
/// The largest file that is checked for having only comments.
const COMMENTS_BYTES_MAX: u64 = 16 << 20;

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
    pub(crate) fn load(groups: &[(Role, &[PathBuf])]) -> Result<Self, KeyError> {
        let mut files = Vec::new();
        for (role, paths) in groups {
            for path in *paths {
                files.push(AllowFile::load(path, *role)?);
            }
        }
        let initial = roles(&files);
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

    /// Follows the files on a thread, until the process ends.
    pub(crate) fn watch(mut self, report: impl Fn(Event) + Send + 'static) {
        if !self.files.iter().any(|it| it.is_watched) {
            return;
        }
        thread::spawn(move || {
            loop {
                thread::sleep(POLL_INTERVAL);
                self.poll(&report);
            }
        });
    }

    fn poll(&mut self, report: &impl Fn(Event)) {
        let mut is_settling = false;
        for file in self.files.iter_mut().filter(|it| it.is_watched) {
            match file.poll() {
                Ok(true) => _ = self.deferred_polls.get_or_insert(0),
                Ok(false) => {}
                Err(why) => report(Event::Warning(why)),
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

    fn apply(&self, report: &impl Fn(Event)) {
        let mut allowed = roles(&self.files);
        allowed.retain(|key, role| {
            let actual = self.initial.get(key).copied().unwrap_or(Role::Client);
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

/// Describes [`Event::Changed`].
pub(crate) fn describe_change(count: usize) -> String {
    format!("reloaded the allowed keys ({count})")
}

fn roles(files: &[AllowFile]) -> BTreeMap<PeerKey, Role> {
    let mut roles = BTreeMap::new();
    for file in files {
        for key in &file.keys {
            roles.entry(key.clone()).or_insert(file.role);
        }
    }
    roles
}

struct AllowFile {
    path: PathBuf,
    role: Role,
    /// False for a pipe, which can be read only once.
    is_watched: bool,
    /// The keys of the last valid content.
    keys: BTreeSet<PeerKey>,
    version: Option<Version>,
    unchanged_polls: u32,
    /// The problem that was reported last, while it lasts.
    problem: Option<String>,
}

impl AllowFile {
    fn load(path: &Path, role: Role) -> Result<Self, KeyError> {
        let version = Version::of(path);
        Ok(AllowFile {
            path: path.to_owned(),
            role,
            is_watched: version.is_some(),
            keys: read_public_keys(path)?.into_iter().collect(),
            version,
            unchanged_polls: 0,
            problem: None,
        })
    }

    /// Returns whether the keys have changed or the file is repaired, or else a new problem.
    fn poll(&mut self) -> Result<bool, String> {
        let version = Version::of(&self.path);
        if version != self.version {
            (self.version, self.unchanged_polls) = (version, 0);
            return Ok(false);
        }
        self.unchanged_polls = self.unchanged_polls.saturating_add(1);
        let polls = self.unchanged_polls;
        // Keep trying after a failure, which may not be the file's fault.
        let is_due = polls <= RECENT_POLLS || self.problem.is_some();
        if !is_due || !polls.is_multiple_of(SETTLED_POLLS) {
            return Ok(false);
        }
        let read = self.read();
        if Version::of(&self.path) != version {
            return Ok(false);
        }
        match read {
            Ok(keys) => {
                let is_repaired = self.problem.take().is_some();
                Ok(std::mem::replace(&mut self.keys, keys) != self.keys || is_repaired)
            }
            Err(why) if self.problem.as_ref() == Some(&why) => Ok(false),
            Err(why) => Err(format!(
                "{}; its previous keys stay allowed",
                self.problem.insert(why)
            )),
        }
    }

    fn read(&self) -> Result<BTreeSet<PeerKey>, String> {
        let path = self.path.display();
        // Opening a FIFO would block.
        if self.version.is_none() {
            return Err(format!("{path}: the file is missing or not a plain file"));
        }
        match read_public_keys(&self.path) {
            Ok(keys) => Ok(keys.into_iter().collect()),
            Err(_) if has_only_comments(&self.path) => Ok(BTreeSet::new()),
            Err(_) if self.version.is_some_and(|it| it.len == 0) => Err(format!(
                "{path}: the file is empty (to remove all keys, leave a # comment in it)"
            )),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// Returns whether the last key was removed on purpose. An empty file may only be truncated.
fn has_only_comments(path: &Path) -> bool {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|it| it.take(COMMENTS_BYTES_MAX).read_to_end(&mut bytes));
    let text = String::from_utf8_lossy(&bytes);
    let mut lines = text.trim_start_matches('\u{feff}').split(['\n', '\r']);
    read.is_ok_and(|len| (len as u64) < COMMENTS_BYTES_MAX)
        && text.contains('#')
        && lines.all(|it| it.trim().is_empty() || it.trim().starts_with('#'))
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
