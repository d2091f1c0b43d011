//! Reads one sender's files from the stream. A second thread makes the completed files durable and
//! confirms them to the sender.

use std::io::Read;
use std::net::Shutdown;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use super::commit::{BATCH_MAX, Change, commit};
use super::digest::{Digest, Hasher};
use super::failure::Failure;
use super::idle::IdleReader;
use super::inbox::{Claim, Inbox};
use super::part::{Candidate, Closed, Part};
use super::protocol::{DATA_MAX, Frame, FrameError};
use super::report::{Arrival, Stopwatch, Terminal};
use crate::transport::Stream;

const BETWEEN_FILES: &str = "a pause between files";

pub(super) struct Incoming<'s> {
    inbox: &'s Arc<Inbox>,
    terminal: &'s Terminal,
    stream: &'s Stream,
    /// Held while writing a frame, so that the frames of the two threads do not interleave.
    writing: Mutex<()>,
    /// The number of received files and new directories that have not been made durable yet.
    pending: AtomicUsize,
    has_directories: AtomicBool,
}

/// The result of receiving one file's content.
struct Content {
    /// The number of bytes that the receiver already had.
    begin: u64,
    digest: Digest,
    written: Option<Box<(Claim, Closed)>>,
}

impl<'s> Incoming<'s> {
    pub(super) fn new(inbox: &'s Arc<Inbox>, terminal: &'s Terminal, stream: &'s Stream) -> Self {
        let (writing, pending, has_directories) = Default::default();
        Incoming {
            inbox,
            terminal,
            stream,
            writing,
            pending,
            has_directories,
        }
    }

    /// Returns whether the sender waits for the end of the stream, which confirms its directories.
    pub(super) fn is_end_awaited(&self) -> bool {
        self.has_directories.load(Ordering::Relaxed)
    }

    /// Receives files until the stream ends, and calls `arrived` for each.
    pub(super) fn receive(&self, arrived: &mut dyn FnMut(&Arrival)) -> Result<(), Failure> {
        let (changes, queue) = mpsc::sync_channel(BATCH_MAX);
        thread::scope(|scope| {
            let reader = scope.spawn(move || self.read_all(&changes));
            let committed = self.commit_all(queue, arrived);
            if let Err(failure) = &committed {
                // Unblock the sender, which may be waiting for a confirmation, and the reader
                // thread, which may be waiting for the sender.
                let (problem, text) = (failure.problem(), failure.to_string());
                let _ = self.write(BETWEEN_FILES, &Frame::Failed { problem, text });
                let _ = self.stream.shutdown(Shutdown::Both);
            }
            committed.and(reader.join().expect("reading does not panic"))
        })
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
            let count = batch.len();
            let (arrivals, result) = commit(batch);
            for arrival in arrivals {
                let verified = Frame::Verified {
                    digest: arrival.digest,
                };
                confirmed = confirmed.and_then(|()| self.write(&arrival.name, &verified));
                arrived(&arrival);
            }
            self.pending.fetch_sub(count, Ordering::Relaxed);
            result?;
        }
        confirmed
    }

    fn read_all(&self, changes: &SyncSender<Change>) -> Result<(), Failure> {
        let (mut directory, mut buffer) = (PathBuf::new(), vec![0; DATA_MAX]);
        loop {
            let made = match self.next_request() {
                Err(FrameError::Ended) => return Ok(()),
                Err(error) => return Err(Failure::frame(BETWEEN_FILES, error)),
                Ok(Frame::Directory { path }) => {
                    self.has_directories.store(true, Ordering::Relaxed);
                    let mut changed = Vec::new();
                    directory = self.inbox.subdirectory(&path, &mut changed)?;
                    changed.into_iter().map(Change::Directory).collect()
                }
                Ok(offer) => vec![self.file(&directory, offer, &mut buffer)?],
            };
            for change in made {
                self.pending.fetch_add(1, Ordering::Relaxed);
                if changes.send(change).is_err() {
                    return Ok(());
                }
            }
        }
    }

    /// Reads the next frame between files. The idle timeout does not apply while commits are
    /// pending, because the sender may be waiting for their confirmation.
    fn next_request(&self) -> Result<Frame, FrameError> {
        Frame::read(&mut IdleReader {
            stream: self.stream,
            is_excused: || self.pending.load(Ordering::Relaxed) > 0,
        })
    }

    fn file(&self, directory: &Path, offer: Frame, buffer: &mut [u8]) -> Result<Change, Failure> {
        let Frame::Offer {
            size,
            resume,
            attributes,
            name,
        } = offer
        else {
            return Err(unexpected(offer));
        };
        let watch = Stopwatch::start();
        let claim = self.inbox.claim(directory, &name, attributes)?;
        claim.hold_for(self.stream);
        let name = claim.shown().to_owned();
        let content = match claim.existing(size) {
            Some(existing) => self.compare(claim, existing, buffer)?,
            None => {
                claim.check_free()?;
                let candidate = resume.then(|| claim.candidate(size)).flatten();
                let prefix = self.confirm_prefix(&name, candidate)?;
                self.store(claim, prefix, size, None, buffer)?
            }
        };
        let arrival = Arrival {
            name,
            size,
            moved: size - content.begin,
            digest: content.digest,
            elapsed: watch.elapsed(),
        };
        Ok(Change::File(arrival, content.written))
    }

    /// Receives a file when one of the same name and size exists. Keeps the existing file if the
    /// two are identical.
    fn compare(
        &self,
        claim: Claim,
        existing: Candidate,
        buffer: &mut [u8],
    ) -> Result<Content, Failure> {
        let (name, size, digest) = (claim.shown(), existing.length(), existing.digest());
        if self.confirm_prefix(name, Some(existing))?.is_some() {
            return match self.read(name)? {
                Frame::End { digest: sent } if sent == digest => Ok(Content {
                    begin: size,
                    digest,
                    written: None,
                }),
                frame => Err(unexpected(frame)),
            };
        }
        // The sender does not compare digests in advance for a small file, so the existing file may
        // still be identical. A large file is known to differ by now, so check that it may be
        // overwritten.
        if size > DATA_MAX as u64 {
            claim.check_free()?;
        }
        self.store(claim, None, size, Some(digest), buffer)
    }

    /// Writes the data after `prefix` to the partial file and verifies its digest. `existing` is
    /// the digest of the file already at the target path. If the two digests are equal, the partial
    /// file is discarded.
    fn store(
        &self,
        mut claim: Claim,
        prefix: Option<Candidate>,
        size: u64,
        existing: Option<Digest>,
        buffer: &mut [u8],
    ) -> Result<Content, Failure> {
        let mut part = claim.open_part(prefix)?;
        let begin = part.length();
        let sent = self.data(&claim, &mut part, size, buffer)?;
        let digest = part.digest();
        if digest != sent {
            let name = claim.shown().to_owned();
            claim.discard(part);
            return Err(Failure::DigestMismatch {
                name,
                sent,
                arrived: digest,
            });
        }
        let replaces = match existing {
            Some(existing) if existing != digest => claim.check_free().map(|()| true),
            existing => Ok(existing.is_none()),
        };
        if !matches!(replaces, Ok(true)) {
            claim.discard(part);
            return replaces.map(|_| Content {
                begin,
                digest,
                written: None,
            });
        }
        let closed = part.close(claim.part_path());
        let closed = closed.map_err(|error| Failure::writing(claim.part_path(), error))?;
        Ok(Content {
            begin,
            digest,
            written: Some(Box::new((claim, closed))),
        })
    }

    /// Asks the sender whether `candidate` is a prefix of its file, and returns it if so.
    fn confirm_prefix(
        &self,
        name: &str,
        candidate: Option<Candidate>,
    ) -> Result<Option<Candidate>, Failure> {
        let (length, digest) = match &candidate {
            Some(candidate) => (candidate.length(), candidate.digest()),
            None => (0, Hasher::default().digest()),
        };
        self.write(name, &Frame::Part { length, digest })?;
        match self.read(name)? {
            Frame::Start { offset: 0 } => Ok(None),
            Frame::Start { offset } if offset == length => Ok(candidate),
            Frame::Start { .. } => Err(Failure::Protocol(
                "it starts at an offset that was not offered",
            )),
            frame => Err(unexpected(frame)),
        }
    }

    /// Appends data until `part` has `size` bytes, and returns the sender's digest.
    ///
    /// The transport keeps receiving in the background during disk writes, so a separate writer
    /// thread would not be faster.
    fn data(
        &self,
        claim: &Claim,
        part: &mut Part,
        size: u64,
        buffer: &mut [u8],
    ) -> Result<Digest, Failure> {
        let name = claim.shown();
        let bar = self.terminal.bar(name, size, part.length());
        loop {
            match self.read(name)? {
                Frame::Data { length } => {
                    let bytes = &mut buffer[..length];
                    if length as u64 > size - part.length() {
                        return Err(Failure::Protocol("it sent more than it offered"));
                    }
                    let read = (&mut &*self.stream).read_exact(bytes);
                    read.map_err(|error| Failure::stream(name, &error))?;
                    part.append(bytes)
                        .map_err(|error| Failure::writing(claim.part_path(), error))?;
                    bar.set_position(part.length());
                }
                Frame::End { digest } if part.length() == size => {
                    bar.finish_and_clear();
                    return Ok(digest);
                }
                Frame::End { .. } => return Err(Failure::Protocol("it ended a file too early")),
                frame => return Err(unexpected(frame)),
            }
        }
    }

    fn read(&self, doing: &str) -> Result<Frame, Failure> {
        Frame::read(&mut &*self.stream).map_err(|error| Failure::frame(doing, error))
    }

    fn write(&self, doing: &str, frame: &Frame) -> Result<(), Failure> {
        let _alone = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        frame
            .write(&mut &*self.stream)
            .map_err(|error| Failure::stream(doing, &error))
    }
}

fn unexpected(frame: Frame) -> Failure {
    match frame {
        Frame::Failed { problem, text } => Failure::AtPeer { problem, text },
        _ => Failure::Protocol("it sent an unexpected frame"),
    }
}
