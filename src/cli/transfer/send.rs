//! Sends files over one stream, without waiting for the receiver to confirm each one.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::net::{Shutdown, SocketAddr, ToSocketAddrs};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;
use std::time::Duration;

use indicatif::ProgressBar;

use super::digest::{Digest, Hasher};
use super::failure::Failure;
use super::part::open_regular;
use super::protocol::{self, Attributes, DATA_MAX, Frame, FrameError, HEADER, PREFACE, Problem};
use super::report::{Arrival, Stopwatch, Terminal};
use super::source::{Entry, Source, Sources, unreadable};
use super::{ABANDONED, NO_PLACE};
use crate::clients::{KEY_REMOVED, KEY_REMOVED_TEXT};
use crate::interrupt::Interrupt;
use crate::transport::{self, Repairs, Stream};

/// The maximum number of files that are sent but not yet confirmed.
const UNCONFIRMED_MAX: usize = 4_096;
/// The capacity of the response queue. It holds the responses for all unconfirmed files, so the
/// receiver never blocks on a write.
const REPLIES_MAX: usize = 2 * UNCONFIRMED_MAX + 4;
const THE_END: &str = "the end of the transfer";
/// The timeout for closing the stream after the transfer.
const CLOSE: Duration = Duration::from_secs(5);
/// How long to wait for the end of the receiver's stream after the last confirmation.
const END_TIMEOUT: Duration = Duration::from_secs(2);
/// How many times to retry a file that another sender is currently sending to the same receiver.
/// Attempts are `BUSY_PAUSE` apart. The other sender may be an earlier run that was killed without
/// closing its connection. The receiver releases its file after [`super::SILENCE`].
const BUSY_RETRIES: u32 = 15;
const BUSY_PAUSE: Duration = Duration::from_secs(1);

/// Resolves `HOST:PORT` to socket addresses.
///
/// # Errors
///
/// Returns `NotResolved` if the lookup fails or `name` is not of the form `HOST:PORT`.
pub(crate) fn resolve(name: &str) -> Result<Vec<SocketAddr>, Failure> {
    let not_resolved = |source| Failure::NotResolved {
        name: name.to_owned(),
        source,
    };
    let addresses: Vec<_> = name.to_socket_addrs().map_err(not_resolved)?.collect();
    if addresses.is_empty() {
        return Err(not_resolved(io::Error::other("it has no address")));
    }
    Ok(addresses)
}

/// Sends files to one receiver.
pub(crate) struct Sender {
    pub(crate) interrupt: Interrupt,
    pub(crate) terminal: Terminal,
    pub(crate) resume: bool,
    /// Whether an identical file at the receiver counts as sent.
    pub(crate) may_exist: bool,
}

impl Sender {
    /// Sends `sources` to the receiver `to`, given as its name and addresses, and calls `arrived`
    /// for each confirmed file. Retries for a limited time if another sender is sending one of the
    /// files.
    ///
    /// # Errors
    ///
    /// Returns the failure that ended the transfer.
    pub(crate) fn send(
        &self,
        sources: &Sources,
        to: (&str, &[SocketAddr]),
        arrived: &mut dyn FnMut(&Arrival, Repairs),
    ) -> Result<(), Failure> {
        let (wake, woken) = mpsc::channel();
        // The callback outlives this function, so ignore the error if the channel has closed.
        self.interrupt
            .subscribe(move || wake.send(()).unwrap_or_default());
        let (mut done, mut retries) = (0, BUSY_RETRIES);
        loop {
            let result = self.send_once(sources, done, to, &mut |arrival, repairs| {
                (done, retries) = (done + 1, BUSY_RETRIES);
                arrived(arrival, repairs);
            });
            let Err(Failure::AtPeer {
                problem: Problem::Busy,
                text,
            }) = result
            else {
                return result.map_err(|failure| match sources.iter().nth(done) {
                    Some(source) => source.explain(failure),
                    None => failure,
                });
            };
            let timeout = BUSY_PAUSE * BUSY_RETRIES;
            if retries == 0 {
                return Err(Failure::StillBusy { text, timeout });
            }
            if retries == BUSY_RETRIES {
                self.terminal
                    .problem(&format!("{text}; waiting up to {timeout:?} for its end"));
            }
            retries -= 1;
            if woken.recv_timeout(BUSY_PAUSE).is_ok() {
                return Err(Failure::Interrupted);
            }
        }
    }

    /// Sends the files over one stream, until the first failure. `done` is the number of files to
    /// skip because an earlier attempt delivered them.
    fn send_once(
        &self,
        sources: &Sources,
        done: usize,
        (name, addresses): (&str, &[SocketAddr]),
        arrived: &mut dyn FnMut(&Arrival, Repairs),
    ) -> Result<(), Failure> {
        let stream = transport::connect(addresses).map_err(|source| Failure::NobodyListens {
            name: name.to_owned(),
            source,
        })?;
        let broken = |error: io::Error| Failure::stream("a greeting", &error);
        let watched = self.interrupt.watch(&stream).map_err(broken)?;
        let result = thread::scope(|scope| {
            let (replies, heard) = mpsc::sync_channel(REPLIES_MAX);
            scope.spawn(|| listen(&stream, replies));
            let mut session = Session {
                sender: self,
                stream: &stream,
                replies: heard,
                arrived,
                bar: self
                    .terminal
                    .bar("", sources.iter().skip(done).map(|it| it.size).sum(), 0),
                buffer: vec![0; HEADER + DATA_MAX],
                unanswered: 0,
                part: None,
                unconfirmed: VecDeque::new(),
                repairs: Repairs::default(),
            };
            let result = session.entries(sources, done);
            session.bar.finish_and_clear();
            if result.is_ok() && stream.shutdown(Shutdown::Write).is_ok() {
                // No kernel acknowledges the receiver's FIN once this process has exited.
                let _ = session.replies.recv_timeout(END_TIMEOUT);
            }
            // Unblock the thread that reads responses. No further response is needed.
            let _ = stream.shutdown(Shutdown::Both);
            result
        });
        drop(watched);
        let refusal = match stream.info().reset_code {
            Some(KEY_REMOVED) => Some(Failure::Revoked(KEY_REMOVED_TEXT)),
            Some(NO_PLACE) => Some(Failure::NotAllowed(
                "the receiver is busy with other senders".into(),
            )),
            _ => None,
        };
        if matches!(result, Err(Failure::PeerGone { .. })) && !self.interrupt.is_requested() {
            stream.abort(ABANDONED);
        }
        transport::close(stream, CLOSE);
        match result {
            Err(_) if self.interrupt.is_requested() => Err(Failure::Interrupted),
            Err(failure) => Err(refusal.unwrap_or(failure)),
            Ok(()) => Ok(()),
        }
    }
}

/// Reads the receiver's frames into `replies`, so that the sender learns of a failure while it is
/// still writing.
fn listen(stream: &Stream, replies: SyncSender<Result<Frame, FrameError>>) {
    loop {
        let reply = Frame::read(&mut &*stream);
        let last = reply.is_err();
        if matches!(reply, Err(FrameError::Ended)) {
            // The receiver reads no more, so a blocked write must fail.
            let _ = stream.shutdown(Shutdown::Write);
        }
        if replies.send(reply).is_err() || last {
            return;
        }
    }
}

/// The sender's state for one connection.
struct Session<'s> {
    sender: &'s Sender,
    stream: &'s Stream,
    replies: Receiver<Result<Frame, FrameError>>,
    arrived: &'s mut dyn FnMut(&Arrival, Repairs),
    bar: ProgressBar,
    buffer: Vec<u8>,
    /// The number of offered files for which the receiver has not yet sent a `Part` frame, which
    /// describes its partial copy of the file.
    unanswered: usize,
    /// The length and digest of the receiver's partial file, from the latest `Part` frame.
    part: Option<(u64, Digest)>,
    unconfirmed: VecDeque<(Arrival, Stopwatch)>,
    /// The stream's retransmission counters when the latest file was confirmed.
    repairs: Repairs,
}

impl Session<'_> {
    fn entries(&mut self, sources: &Sources, mut done: usize) -> Result<(), Failure> {
        let greeted = (&mut &*self.stream).write_all(&PREFACE);
        greeted.map_err(|error| self.broken("a greeting", &error))?;
        let mut has_directories = false;
        for entry in &sources.entries {
            match entry {
                Entry::File(_) if done > 0 => done -= 1,
                Entry::File(source) => self.file(source)?,
                Entry::Directory(path) => {
                    has_directories = true;
                    self.write("a directory", &Frame::Directory { path: path.clone() })?;
                }
            }
        }
        self.wait(THE_END, |it| it.unconfirmed.is_empty())?;
        if !has_directories {
            return Ok(());
        }
        // `Directory` frames get no response, so only the end of the receiver's stream confirms
        // that empty directories were created.
        self.stream
            .shutdown(Shutdown::Write)
            .map_err(|error| self.broken(THE_END, &error))?;
        match self.next_reply() {
            Err(FrameError::Ended) if !self.sender.interrupt.is_requested() => Ok(()),
            reply => self.take(THE_END, reply),
        }
    }

    fn file(&mut self, source: &Source) -> Result<(), Failure> {
        self.wait(&source.shown, |it| it.unconfirmed.len() < UNCONFIRMED_MAX)?;
        let result = self.try_file(source);
        if let Err(failure @ Failure::Source { .. }) = &result {
            // Tell the receiver about the read error. This fails only if the receiver is gone too.
            let _ = self.wait(&source.shown, |it| it.unconfirmed.is_empty());
            let (problem, text) = (Problem::Other, failure.to_string());
            let _ = Frame::Failed { problem, text }.write(&mut &*self.stream);
        }
        result
    }

    fn try_file(&mut self, source: &Source) -> Result<(), Failure> {
        let (name, size, watch) = (source.shown.as_str(), source.size, Stopwatch::start());
        let Sender {
            resume, may_exist, ..
        } = *self.sender;
        let mut file = open_regular(&source.path).map_err(unreadable(&source.path))?;
        let attributes = Attributes {
            may_exist,
            ..source.attributes
        };
        self.bar.set_prefix(name.to_owned());
        self.write(
            name,
            &Frame::Offer {
                size,
                resume,
                attributes,
                name: source.name.clone(),
            },
        )?;
        self.unanswered += 1;
        let (mut begin, mut hasher) = (0, Hasher::default());
        // Wait for the response to the first offer, which shows whether the receiver accepts files.
        // After that, wait only to resume a large file: resending a small one is faster than a
        // round trip.
        if self.part.is_none() || (resume && size > DATA_MAX as u64) {
            self.wait(name, |it| it.unanswered == 0)?;
            if let Some((length, digest)) = self.part {
                (begin, hasher) = common_beginning(&mut file, size, length, digest)
                    .map_err(unreadable(&source.path))?;
            }
        }
        if begin > 0 {
            self.bar.inc(begin);
            self.bar.reset_eta();
        }
        self.write(name, &Frame::Start { offset: begin })?;
        self.data(source, &mut file, begin, &mut hasher)?;
        let digest = hasher.digest();
        let arrival = Arrival {
            name: name.to_owned(),
            size,
            moved: size - begin,
            digest,
            elapsed: Duration::ZERO,
        };
        self.unconfirmed.push_back((arrival, watch));
        self.write(name, &Frame::End { digest })
    }

    /// Reads, hashes and sends the file from offset `begin`. The transport sends in the background,
    /// so reading and hashing overlap with transmission.
    fn data(
        &mut self,
        source: &Source,
        file: &mut File,
        begin: u64,
        hasher: &mut Hasher,
    ) -> Result<(), Failure> {
        let (name, unreadable) = (source.shown.as_str(), unreadable(&source.path));
        let mut left = source.size - begin;
        while left > 0 {
            while let Ok(reply) = self.replies.try_recv() {
                self.take(name, reply)?;
            }
            let wanted = usize::try_from(left).unwrap_or(DATA_MAX).min(DATA_MAX);
            let taken = file
                .read(&mut self.buffer[HEADER..][..wanted])
                .map_err(&unreadable)?;
            if taken == 0 {
                return Err(unreadable(io::Error::other(
                    "it became shorter while it was sent",
                )));
            }
            let frame = &mut self.buffer[..HEADER + taken];
            frame[..HEADER].copy_from_slice(&protocol::data_header(taken));
            hasher.update(&frame[HEADER..]);
            let written = (&mut &*self.stream).write_all(frame);
            written.map_err(|error| self.broken(name, &error))?;
            left -= taken as u64;
            self.bar.inc(taken as u64);
        }
        Ok(())
    }

    fn write(&mut self, name: &str, frame: &Frame) -> Result<(), Failure> {
        frame
            .write(&mut &*self.stream)
            .map_err(|error| self.broken(name, &error))
    }

    fn next_reply(&self) -> Result<Frame, FrameError> {
        self.replies.recv().unwrap_or(Err(FrameError::Ended))
    }

    /// Processes the receiver's frames until `is_done` returns true.
    fn wait(&mut self, name: &str, is_done: fn(&Self) -> bool) -> Result<(), Failure> {
        while !is_done(self) {
            self.take(name, self.next_reply())?;
        }
        Ok(())
    }

    fn take(&mut self, name: &str, reply: Result<Frame, FrameError>) -> Result<(), Failure> {
        let failure = |error| match error {
            FrameError::Ended => Failure::PeerGone {
                doing: name.to_owned(),
                reason: "the receiver has closed the connection; it may have been stopped".into(),
            },
            error => Failure::frame(name, error),
        };
        match reply.map_err(failure)? {
            Frame::Part { length, digest } if self.unanswered > 0 => {
                self.unanswered -= 1;
                self.part = Some((length, digest));
                Ok(())
            }
            Frame::Verified { digest } => self.confirm(digest),
            Frame::Failed { problem, text } => Err(Failure::AtPeer { problem, text }),
            _ => Err(Failure::Protocol("it sent an unexpected frame")),
        }
    }

    fn confirm(&mut self, arrived: Digest) -> Result<(), Failure> {
        let oldest = self.unconfirmed.pop_front();
        let (mut arrival, watch) =
            oldest.ok_or(Failure::Protocol("it answered before the end of a file"))?;
        if arrived != arrival.digest {
            return Err(Failure::DigestMismatch {
                name: arrival.name,
                sent: arrival.digest,
                arrived,
            });
        }
        arrival.elapsed = watch.elapsed();
        let before = std::mem::replace(&mut self.repairs, transport::repairs(self.stream));
        let repairs = Repairs {
            packets: self.repairs.packets - before.packets,
            bytes: self.repairs.bytes - before.bytes,
        };
        (self.arrived)(&arrival, repairs);
        Ok(())
    }

    /// Returns the cause of a failed write: the failure that the receiver reported before it
    /// closed, or else the stream's error.
    ///
    /// A stream reports its error only once. If the thread that reads responses has consumed the
    /// error, the write sees only `BrokenPipe`.
    fn broken(&mut self, name: &str, error: &io::Error) -> Failure {
        loop {
            let reply = self.next_reply();
            match &reply {
                Err(FrameError::Stream(_) | FrameError::Ended)
                    if error.kind() == io::ErrorKind::BrokenPipe => {}
                Err(_) => return Failure::stream(name, error),
                Ok(_) => {}
            }
            if let Err(failure) = self.take(name, reply) {
                return failure;
            }
        }
    }
}

/// Returns the offset at which to start sending, and a hasher over the bytes before it. The offset
/// is `length` if the first `length` bytes of `file` have `digest`, and 0 otherwise. Leaves `file`
/// positioned at that offset.
fn common_beginning(
    file: &mut File,
    size: u64,
    length: u64,
    digest: Digest,
) -> io::Result<(u64, Hasher)> {
    if length > 0 && length <= size {
        let mut hasher = Hasher::default();
        hasher.update_from(file, length)?;
        if hasher.digest() == digest {
            return Ok((length, hasher));
        }
        file.seek(SeekFrom::Start(0))?;
    }
    Ok((0, Hasher::default()))
}
