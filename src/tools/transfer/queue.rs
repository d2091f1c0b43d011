//! Decides which entry to send next, and what becomes of one that fails.
//!
//! The first round walks the paths. Each further round starts when all earlier entries are
//! confirmed: files that changed or were busy, then hard links, then the ends of directories.

use std::collections::{BTreeMap, VecDeque};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;
use std::{fs, mem};

use indicatif::ProgressBar;

use super::digest::Digest;
use super::failure::{Failure, Tally};
use super::mode;
use super::protocol::{Entry, Kind, PATH_MAX, Problem, Properties};
use super::reading::{Reading, Version};
use super::report::Terminal;
use super::source::{Source, Sources, Type, Walk, bad_name, unreadable};
use super::status::Status;
use crate::interrupt::Interrupt;

/// How many times to start again with a file that has changed.
const CHANGE_RETRIES: u8 = 2;
/// How many times to retry a file that another sender is currently sending to the same receiver.
/// Attempts are `BUSY_PAUSE` apart. The other sender may be an earlier run that was killed without
/// closing its connection. The receiver releases its file after [`super::SILENCE`].
const BUSY_RETRIES: u32 = 15;
const BUSY_PAUSE: Duration = Duration::from_secs(1);

/// An entry that is ready to be offered.
pub(super) struct Prepared {
    pub(super) source: Source,
    pub(super) entry: Entry,
    /// Present for `Kind::File`.
    pub(super) reading: Option<Reading>,
}

pub(super) struct Queue<'s> {
    pub(super) sources: &'s Sources,
    pub(super) terminal: &'s Terminal,
    pub(super) bar: ProgressBar,
    /// Whether the sender has abandoned an entry that the receiver does not know to have failed.
    pub(super) has_own_failure: bool,
    woken: Receiver<()>,
    walk: Walk<'s>,
    is_walk_detached: bool,
    /// The entries that come before the rest of the walk.
    ready: VecDeque<Source>,
    changed: Vec<Source>,
    /// Each entry comes with the receiver's message.
    busy: Vec<(Source, String)>,
    busy_retries: u32,
    /// The files that have several names, with the path and digest of the copy once it is confirmed.
    originals: BTreeMap<Version, Option<(Vec<u8>, Digest)>>,
    links: Vec<Source>,
    directories: Vec<Source>,
    failures: Tally,
}

impl<'s> Queue<'s> {
    pub(super) fn new(
        sources: &'s Sources,
        terminal: &'s Terminal,
        interrupt: &Interrupt,
        bar: ProgressBar,
    ) -> Self {
        let (wake, woken) = mpsc::channel();
        // The callback outlives the queue, so ignore the error if the channel has closed.
        interrupt.subscribe(move || wake.send(()).unwrap_or_default());
        Queue {
            sources,
            terminal,
            bar,
            has_own_failure: false,
            woken,
            walk: sources.walk(),
            is_walk_detached: false,
            ready: VecDeque::new(),
            changed: Vec::new(),
            busy: Vec::new(),
            busy_retries: 0,
            originals: BTreeMap::new(),
            links: Vec::new(),
            directories: Vec::new(),
            failures: Tally::default(),
        }
    }

    fn pop(&mut self) -> Option<Source> {
        match self.ready.pop_front() {
            None if !self.is_walk_detached => self.walk(),
            next => next,
        }
    }

    /// Returns the next entry of the walk, and reports those that fail.
    pub(super) fn walk(&mut self) -> Option<Source> {
        loop {
            match self.walk.next()? {
                Ok(source) => return Some(source),
                Err(failure) => self.fail(failure),
            }
        }
    }

    /// Leaves it to the caller to [`Queue::walk`] and [`Queue::push`]. Returns the entries that
    /// come before the rest of the walk.
    pub(super) fn detach_walk(&mut self) -> VecDeque<Source> {
        self.is_walk_detached = true;
        mem::take(&mut self.ready)
    }

    pub(super) fn push(&mut self, source: Source) {
        self.ready.push_back(source);
    }

    /// Returns the number of entries that are ready to be offered.
    pub(super) fn len(&self) -> usize {
        self.ready.len()
    }

    /// Returns whether there is no reason to connect, because every entry has failed.
    pub(super) fn has_only_failures(&mut self) -> bool {
        while let Some(source) = self.pop() {
            match (source.kind == Type::File).then(|| Reading::open(&source)) {
                Some(Err(failure @ Failure::Source { .. })) => self.fail(failure),
                _ => {
                    self.ready.push_front(source);
                    return false;
                }
            }
        }
        !self.failures.is_empty()
    }

    /// Returns the next entry of this round.
    pub(super) fn next(&mut self) -> Option<Prepared> {
        loop {
            let source = self.pop()?;
            match self.describe(&source) {
                Ok(Some((entry, reading))) => {
                    return Some(Prepared {
                        source,
                        entry,
                        reading,
                    });
                }
                Ok(None) => self.links.push(source),
                Err(failure) => self.retry_or_fail(source, failure),
            }
        }
    }

    /// Returns `None` for a hard link that has to wait for its original.
    fn describe(&mut self, source: &Source) -> Result<Option<(Entry, Option<Reading>)>, Failure> {
        let options = self.sources.options;
        let mut entry = Entry {
            kind: Kind::Stream,
            name: source.name.clone(),
            size: 0,
            properties: Properties {
                mode: 0o600,
                modified: None,
            },
            resume: options.resume,
            may_exist: options.may_exist,
        };
        let mut reading = None;
        let metadata = match source.kind {
            Type::Stdin => {
                return Ok(Some((
                    Entry {
                        may_exist: false,
                        ..entry
                    },
                    None,
                )));
            }
            Type::File => reading.insert(Reading::open(source)?).metadata.clone(),
            _ => source.metadata()?,
        };
        entry.properties.mode = mode::of(&Status::from(&metadata));
        if options.archive {
            entry.properties.modified =
                Some(metadata.modified().map_err(unreadable(&source.path))?);
        }
        entry.kind = match source.kind {
            Type::Directory => Kind::Directory,
            Type::DirectoryEnd => Kind::DirectoryEnd,
            Type::Symlink => {
                let target = fs::read_link(&source.path).map_err(unreadable(&source.path))?;
                let target = target.into_os_string().into_encoded_bytes();
                if target.len() > PATH_MAX {
                    return Err(bad_name(&source.path, "its target is too long"));
                }
                Kind::Symlink { target }
            }
            Type::File | Type::Stdin => {
                entry.size = metadata.len();
                match self.file_or_link(Version::of(&metadata)) {
                    Some(kind) => kind,
                    None => return Ok(None),
                }
            }
        };
        let reading = reading.filter(|_| entry.kind == Kind::File);
        Ok(Some((entry, reading)))
    }

    fn file_or_link(&mut self, version: Version) -> Option<Kind> {
        if !self.sources.options.archive || !version.has_other_names {
            return Some(Kind::File);
        }
        match self.originals.get(&version).cloned() {
            Some(Some((target, digest))) => return Some(Kind::HardLink { digest, target }),
            Some(None) => return None,
            None => self.originals.insert(version, None),
        };
        Some(Kind::File)
    }

    /// Records that the receiver has stored `source`. `file` identifies its content, if it has any.
    pub(super) fn confirm(&mut self, mut source: Source, file: Option<(Version, Digest)>) {
        if let Some((version, digest)) = file {
            self.busy_retries = 0;
            let path = source.destination();
            if let (Some(original), true) =
                (self.originals.get_mut(&version), path.len() <= PATH_MAX)
            {
                *original = Some((path, digest));
            }
        } else if source.kind == Type::Directory && self.sources.options.archive {
            source.kind = Type::DirectoryEnd;
            self.directories.push(source);
        }
    }

    /// Schedules another attempt if one may succeed, and otherwise reports the failure.
    pub(super) fn retry_or_fail(&mut self, mut source: Source, failure: Failure) {
        match failure {
            Failure::Changed(_) | Failure::Grown(_) if source.changes < CHANGE_RETRIES => {
                source.changes += 1;
                self.changed.push(source);
            }
            Failure::AtPeer {
                problem: Problem::Busy,
                text,
            } => self.busy.push((source, text)),
            failure => self.fail(failure),
        }
    }

    pub(super) fn fail(&mut self, failure: Failure) {
        let is_skipped = matches!(failure, Failure::Skipped { .. });
        self.has_own_failure |= !is_skipped && !matches!(failure, Failure::AtPeer { .. });
        let level = if is_skipped { "warning" } else { "error" };
        if self.failures.is_news(&failure) {
            self.terminal.problem(&format!("{level}: {failure}"));
        }
        self.failures.add(failure);
    }

    /// Waits before a busy file is offered again. `text` is the receiver's message.
    fn pause(&mut self, text: &str) -> Result<(), Failure> {
        let timeout = BUSY_PAUSE * BUSY_RETRIES;
        if self.busy_retries == BUSY_RETRIES {
            return Err(Failure::StillBusy {
                text: text.to_owned(),
                timeout,
            });
        }
        if self.busy_retries == 0 {
            self.terminal
                .problem(&format!("{text}; waiting up to {timeout:?} for its end"));
        }
        self.busy_retries += 1;
        self.check_interrupt(BUSY_PAUSE)
    }

    /// Waits up to `timeout` for Ctrl-C.
    pub(super) fn check_interrupt(&self, timeout: Duration) -> Result<(), Failure> {
        self.woken
            .recv_timeout(timeout)
            .map_or(Ok(()), |()| Err(Failure::Interrupted))
    }

    /// Starts the next round. Returns `false` if nothing is left.
    pub(super) fn next_round(&mut self) -> Result<bool, Failure> {
        // If an original has failed, the next of its names takes its place.
        self.originals.retain(|_, copy| copy.is_some());
        self.ready.extend(self.changed.drain(..));
        if self.ready.is_empty() && !self.busy.is_empty() {
            let busy = mem::take(&mut self.busy);
            match self.pause(&busy[0].1) {
                Ok(()) => self.ready.extend(busy.into_iter().map(|it| it.0)),
                Err(Failure::StillBusy { timeout, .. }) => {
                    for (_, text) in busy {
                        self.fail(Failure::StillBusy { text, timeout });
                    }
                }
                Err(failure) => return Err(failure),
            }
        }
        if self.ready.is_empty() {
            self.ready.extend(self.links.drain(..));
        }
        if self.ready.is_empty() {
            self.ready.extend(self.directories.drain(..).rev());
        }
        Ok(!self.ready.is_empty())
    }

    /// Returns `Incomplete` if any entry has failed.
    pub(super) fn finish(self) -> Result<(), Failure> {
        self.failures.into_result()
    }
}
