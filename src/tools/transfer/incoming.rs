//! Reads one sender's entries from the stream. A second thread makes the completed entries durable
//! and confirms them to the sender.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{mem, thread};

use super::commit::{BATCH_MAX, Change, commit};
use super::comparer::Comparer;
use super::content::{Frames, Target};
use super::digest::Hasher;
use super::failure::{Failure, Tally};
use super::idle::IdleReader;
use super::inbox::Inbox;
use super::name::join;
use super::place::Place;
use super::protocol::{
    Batch, DATA_MAX, Entry, Frame, FrameError, Kind, OPEN_MAX, Problem, VERSION, Verdict,
};
use super::report::{Arrival, Stopwatch, Terminal, escaped};
use super::spelling::Spellings;
use super::tree;
use crate::transport::Stream;

const BETWEEN_FILES: &str = "a pause between files";

/// Where received files go.
#[derive(Clone)]
pub enum Destination {
    Inbox(Arc<Inbox>),
    /// Standard output takes one file, from whichever connection offers it first.
    Stdout {
        is_taken: Arc<AtomicBool>,
    },
}

impl Destination {
    pub fn stdout() -> Self {
        Destination::Stdout {
            is_taken: Arc::default(),
        }
    }

    fn root_cause(&self, failure: Failure) -> Failure {
        match self {
            Destination::Inbox(inbox) => inbox.root_cause(failure),
            Destination::Stdout { .. } => failure,
        }
    }

    /// Returns the directory in which to store `path`.
    fn inbox(&self, path: &[u8]) -> Result<&Arc<Inbox>, Failure> {
        match self {
            Destination::Inbox(inbox) => Ok(inbox),
            Destination::Stdout { .. } => Err(Failure::Refused {
                problem: Problem::BadName,
                text: format!("{} is refused: --stdout takes only one file", escaped(path)),
            }),
        }
    }
}

/// The state that the two threads share.
pub(super) struct Incoming<'s> {
    destination: &'s Destination,
    terminal: &'s Terminal,
    stream: &'s Stream,
    /// Frames that are not written yet. They are written before either thread blocks.
    replies: Mutex<Vec<u8>>,
    /// The number of entries that are open, or not durable yet.
    pending: AtomicUsize,
    rejected: Mutex<Tally>,
}

impl<'s> Incoming<'s> {
    pub(super) fn new(
        destination: &'s Destination,
        terminal: &'s Terminal,
        stream: &'s Stream,
    ) -> Self {
        let (replies, pending, rejected) = Default::default();
        Incoming {
            destination,
            terminal,
            stream,
            replies,
            pending,
            rejected,
        }
    }

    /// Receives entries until the stream ends, and calls `arrived` for each file.
    pub(super) fn receive(&self, arrived: &mut dyn FnMut(&Arrival)) -> Result<(), Failure> {
        let (changes, queue) = mpsc::sync_channel(BATCH_MAX);
        let result = thread::scope(|scope| {
            let read = move || Reader::new(self, changes).read_all();
            let reader = thread::Builder::new().spawn_scoped(scope, read);
            let reader = reader.map_err(Failure::no_thread)?;
            let committed = self.commit_all(queue, arrived);
            if let Err(failure) = &committed {
                // Unblock the sender, which may be waiting for a confirmation, and the reader
                // thread, which may be waiting for the sender.
                let (problem, text) = (failure.problem(), failure.to_string());
                self.reply(&Frame::Failed { problem, text });
                let _ = self.flush();
                let _ = self.stream.shutdown(Shutdown::Both);
            }
            committed.and(reader.join().expect("reading does not panic"))
        });
        let rejected = mem::take(&mut *lock(&self.rejected)).into_result();
        match (result, self.destination) {
            (Err(failure @ Failure::AtPeer { .. }), _) => rejected.and(Err(failure)),
            (Ok(()), Destination::Stdout { is_taken }) if !is_taken.load(Relaxed) => rejected.and(
                Err(Failure::frame("the wait for a file", FrameError::Ended)),
            ),
            (result, _) => result.and(rejected),
        }
    }

    fn commit_all(
        &self,
        queue: mpsc::Receiver<Change>,
        arrived: &mut dyn FnMut(&Arrival),
    ) -> Result<(), Failure> {
        // If sending a confirmation fails, keep making files durable. Complete files are still
        // worth keeping.
        let mut confirmed = Ok(());
        while let Ok(first) = queue.recv() {
            let batch = Vec::from_iter([first].into_iter().chain(queue.try_iter()).take(BATCH_MAX));
            let (results, mut ended) = (commit(&batch), Ok(()));
            for (change, result) in batch.into_iter().zip(results) {
                // Release the name before the sender can offer it again.
                drop(change.written);
                if let Err(failure) = result {
                    ended = ended.and(self.reject(change.index, failure));
                } else {
                    if !change.is_confirmed {
                        self.reply(&Frame::Done {
                            index: change.index,
                        });
                    }
                    change.arrival.iter().for_each(&mut *arrived);
                }
                self.pending.fetch_sub(1, Relaxed);
            }
            confirmed = confirmed.and(self.flush());
            ended?;
        }
        confirmed.map_err(|error| Failure::stream("a confirmation", &error))
    }

    /// Reports the failure of one entry. Returns the failure instead if it ends the transfer.
    fn reject(&self, index: u64, failure: Failure) -> Result<(), Failure> {
        if !failure.is_about_entry() {
            return Err(failure);
        }
        let failure = self.destination.root_cause(failure);
        let (problem, text) = (failure.problem(), failure.to_string());
        // The sender offers a busy file again, and reports it if it stays busy.
        if problem != Problem::Busy {
            let peer = self.stream.peer_addr().map(|it| format!("{it}: "));
            let mut rejected = lock(&self.rejected);
            if rejected.is_news(&failure) {
                self.terminal
                    .problem(&format!("error: {}{text}", peer.unwrap_or_default()));
            }
            rejected.add(failure);
        }
        self.reply(&Frame::Rejected {
            index,
            problem,
            text,
        });
        Ok(())
    }

    fn reply(&self, frame: &Frame) {
        frame
            .write(&mut *lock(&self.replies))
            .expect("writing to a vector does not fail");
    }

    fn flush(&self) -> io::Result<()> {
        let mut replies = lock(&self.replies);
        match replies.is_empty() {
            true => Ok(()),
            false => (&mut &*self.stream).write_all(&mem::take(&mut *replies)),
        }
    }
}

impl Read for &Incoming<'_> {
    /// Writes the replies, and reads. The idle timeout does not apply while entries are pending,
    /// because the sender may be hashing them or waiting for their confirmation.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.flush()?;
        let (stream, is_excused) = (self.stream, || self.pending.load(Relaxed) > 0);
        IdleReader { stream, is_excused }.read(buffer)
    }
}

/// A file whose content is still to come.
struct Open {
    index: u64,
    path: Vec<u8>,
    /// `None` for a stream.
    size: Option<u64>,
    /// The length in the `Part` frame.
    offset: u64,
    /// `None` if the file is rejected.
    target: Option<Target>,
}

/// The state of the thread that reads.
struct Reader<'s> {
    shared: &'s Incoming<'s>,
    frames: Frames<'s>,
    changes: SyncSender<Change>,
    /// The selected directory as the sender names it, and its place once that has been found.
    directory: (Vec<u8>, Option<Place>),
    /// The latest rejected directory, with the reason. It may be too readable, so everything below it
    /// is rejected for the same reason.
    closed: Option<(Vec<u8>, Problem, String)>,
    open: VecDeque<Open>,
    next_index: u64,
    comparer: Comparer,
    spellings: Spellings,
}

impl<'s> Reader<'s> {
    fn new(shared: &'s Incoming<'s>, changes: SyncSender<Change>) -> Self {
        let frames = Frames::new(shared, shared.terminal);
        let (directory, closed, open, next_index) = Default::default();
        Reader {
            shared,
            frames,
            changes,
            directory,
            closed,
            open,
            next_index,
            comparer: Comparer::default(),
            spellings: Spellings::default(),
        }
    }

    fn read_all(mut self) -> Result<(), Failure> {
        match self.next()? {
            Some(Frame::Hello { version: VERSION.. }) => {
                self.shared.reply(&Frame::Hello { version: VERSION });
            }
            Some(frame) => return Err(Failure::unexpected(frame)),
            None => return Ok(()),
        }
        while let Some(frame) = self.next()? {
            self.handle(frame)?;
        }
        Ok(())
    }

    /// Reads a frame outside the content of a file. Returns `None` at the end of the transfer.
    fn next(&mut self) -> Result<Option<Frame>, Failure> {
        match (self.frames.next(), self.open.front()) {
            (Ok(frame), _) => Ok(Some(frame)),
            (Err(FrameError::Ended), None) => Ok(None),
            (Err(error), None) => Err(Failure::frame(BETWEEN_FILES, error)),
            (Err(error), Some(open)) => Err(Failure::frame(&escaped(&open.path), error)),
        }
    }

    fn handle(&mut self, frame: Frame) -> Result<(), Failure> {
        match frame {
            Frame::Directory { path } => self.directory = (path, None),
            Frame::Entry(entry) => self.entry(&entry)?,
            Frame::Batch(batch) => self.compare(&batch)?,
            Frame::Start { offset } => self.content(Some(offset))?,
            Frame::Cancel => self.content(None)?,
            frame => return Err(Failure::unexpected(frame)),
        }
        Ok(())
    }

    fn compare(&mut self, batch: &Batch) -> Result<(), Failure> {
        let (verdict, files) = match self.shared.destination {
            Destination::Inbox(inbox) => self.comparer.compare(inbox.directory(), batch),
            Destination::Stdout { .. } => (Verdict::Different, Vec::new()),
        };
        self.shared.reply(&Frame::Verdict(verdict));
        let flushed = self.shared.flush();
        flushed.map_err(|error| Failure::stream(BETWEEN_FILES, &error))?;
        files.into_iter().try_for_each(|arrival| {
            self.commit(Change {
                is_confirmed: true,
                arrival: Some(arrival),
                ..Change::default()
            })
        })
    }

    fn commit(&self, change: Change) -> Result<(), Failure> {
        self.shared.pending.fetch_add(1, Relaxed);
        // If the other thread has ended, its failure takes precedence over this one.
        self.changes.send(change).map_err(|_| Failure::Interrupted)
    }

    /// Returns the selected directory, in which `path` is to be stored.
    fn within(&mut self, path: &[u8]) -> Result<Place, Failure> {
        let inbox = self.shared.destination.inbox(path);
        let found = match (&self.directory.1, &self.closed) {
            (_, Some((closed, problem, text))) if path.starts_with(closed) => {
                let (problem, text) = (*problem, text.clone());
                return Err(Failure::Refused { problem, text });
            }
            (Some(found), _) => return Ok(found.clone()),
            (None, _) => tree::locate(inbox?, &self.directory.0)?,
        };
        Ok(self.directory.1.insert(found).clone())
    }

    fn entry(&mut self, entry: &Entry) -> Result<(), Failure> {
        let (index, path) = (self.next_index, join(&self.directory.0, &entry.name));
        self.next_index += 1;
        if matches!(entry.kind, Kind::File | Kind::Stream) {
            return self.offer(index, path, entry);
        }
        match self.create(&path, entry) {
            Ok(change) => self.commit(Change { index, ..change }),
            Err(failure) => {
                let failure = self.shared.destination.root_cause(failure);
                let is_below = self
                    .closed
                    .as_ref()
                    .is_some_and(|it| path.starts_with(&it.0));
                if entry.kind == Kind::Directory && !is_below {
                    self.closed = Some((
                        [&path[..], b"/"].concat(),
                        failure.problem(),
                        failure.to_string(),
                    ));
                }
                self.shared.reject(index, failure)
            }
        }
    }

    /// Stores an entry that has no content.
    fn create(&mut self, path: &[u8], entry: &Entry) -> Result<Change, Failure> {
        let (inbox, within) = (self.shared.destination.inbox(path)?, self.within(path)?);
        let mut change = Change::default();
        match &entry.kind {
            Kind::Directory => tree::begin_directory(&within, entry, &mut self.spellings)?,
            Kind::Symlink { target } => {
                tree::symlink(
                    &inbox.claim(&within, entry, &mut self.spellings)?,
                    target,
                    entry.properties.modified,
                )?;
            }
            Kind::HardLink { digest, target } => {
                let (size, digest) = (entry.size, *digest);
                tree::hard_link(
                    inbox,
                    &inbox.claim(&within, entry, &mut self.spellings)?,
                    target,
                    (size, digest),
                )?;
                let (path, elapsed) = (path.to_vec(), Duration::ZERO);
                change.arrival = Some(Arrival {
                    path,
                    size,
                    moved: 0,
                    digest,
                    elapsed,
                });
            }
            _ => tree::end_directory(inbox, &within, entry)?,
        }
        change.directory = (entry.kind != Kind::DirectoryEnd).then_some(within);
        Ok(change)
    }

    /// Opens a file or stream, and tells the sender how much of it the receiver has.
    fn offer(&mut self, index: u64, path: Vec<u8>, entry: &Entry) -> Result<(), Failure> {
        if self.open.len() == OPEN_MAX {
            return Err(Failure::Protocol("it offered too many files at once"));
        }
        let size = (entry.kind == Kind::File).then_some(entry.size);
        if entry.resume && entry.size > DATA_MAX as u64 {
            // Let the sender work on the earlier files while this one is hashed.
            self.shared
                .flush()
                .map_err(|error| Failure::stream(&escaped(&path), &error))?;
        }
        let target = match self.target(&path, entry, size) {
            Ok(target) => Some(target),
            Err(failure) => self.shared.reject(index, failure).map(|()| None)?,
        };
        let (length, digest) = match &target {
            Some(Target::File {
                candidate: Some(it),
                ..
            }) => (it.length(), it.digest()),
            _ => (0, Hasher::default().digest()),
        };
        self.shared.reply(&Frame::Part { length, digest });
        self.shared.pending.fetch_add(1, Relaxed);
        self.open.push_back(Open {
            index,
            path,
            size,
            offset: length,
            target,
        });
        Ok(())
    }

    fn target(&mut self, path: &[u8], entry: &Entry, size: Option<u64>) -> Result<Target, Failure> {
        let inbox = match self.shared.destination {
            Destination::Stdout { is_taken }
                if self.directory.0.is_empty() && !is_taken.swap(true, Relaxed) =>
            {
                return Ok(Target::Stdout);
            }
            destination => destination.inbox(path)?,
        };
        let claim = Box::new(inbox.claim(&self.within(path)?, entry, &mut self.spellings)?);
        claim.hold_for(self.shared.stream);
        let mut candidate = size.and_then(|size| claim.existing(size));
        if candidate.is_none() {
            claim.check_was_free()?;
            candidate = size
                .filter(|_| entry.resume)
                .and_then(|size| claim.candidate(size));
        }
        let candidate = candidate.map(Box::new);
        Ok(Target::File { claim, candidate })
    }

    /// Receives the oldest open file from `offset`, which is `None` if the sender has canceled it.
    fn content(&mut self, offset: Option<u64>) -> Result<(), Failure> {
        let open = self.open.pop_front();
        let Open {
            index,
            path,
            size,
            offset: offered,
            target,
        } = open.ok_or(Failure::Protocol("it sent content without an offer"))?;
        let (name, watch) = (escaped(&path), Stopwatch::start());
        let directory = match &target {
            Some(Target::File { claim, .. }) => Some(claim.target().parent()),
            _ => None,
        };
        let content = match (target, offset) {
            (_, Some(offset)) if offset != 0 && offset != offered => Err(Failure::Protocol(
                "it starts at an offset that was not offered",
            )),
            (Some(target), Some(offset)) => self.frames.content(&name, target, size, offset),
            (Some(Target::Stdout), None) => {
                // Nothing has been written, so the sender may offer the file again.
                if let Destination::Stdout { is_taken } = self.shared.destination {
                    is_taken.store(false, Relaxed);
                }
                Ok(None)
            }
            _ => Ok(None),
        };
        match content {
            Ok(Some(content)) => self.commit(Change {
                is_confirmed: false,
                index,
                arrival: Some(Arrival {
                    path,
                    size: content.size,
                    moved: content.size - content.begin,
                    digest: content.digest,
                    elapsed: watch.elapsed(),
                }),
                directory,
                written: content.written,
            })?,
            Ok(None) => {}
            Err(failure) => self.shared.reject(index, failure)?,
        }
        self.frames.skip(&name)?;
        self.shared.pending.fetch_sub(1, Relaxed);
        Ok(())
    }
}

/// Locks `mutex`. Ignores poisoning, because every update leaves the data consistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
