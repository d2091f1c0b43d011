//! The sending side: files over one stream, without waiting for the receiver between them.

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
use crate::interrupt::Interrupt;
use crate::transport::{self, Repairs, Stream};

/// Files that are sent and not confirmed.
const UNCONFIRMED_MAX: usize = 4_096;
/// The responses to all of those fit, so the receiver never waits for this side to read.
const REPLIES_MAX: usize = 2 * UNCONFIRMED_MAX + 4;
const THE_END: &str = "the end of the transfer";
/// How long the end of the stream may take after everything was confirmed.
const CLOSE: Duration = Duration::from_secs(5);
/// How often, and after which pause each time, a sender asks again for a file that the receiver is
/// receiving from another one. That one may be an earlier try that was killed: it said no farewell,
/// and the receiver finds out by its keep-alive, in about 5 s.
const BUSY_RETRIES: u32 = 15;
const BUSY_PAUSE: Duration = Duration::from_secs(1);

/// The addresses of `HOST:PORT`.
///
/// # Errors
///
/// `NotResolved`, also for a text that is not `HOST:PORT`.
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
    /// Sends `sources` to `addresses`, called `name`, and calls `arrived` for each that is there.
    /// Waits for a while if another sender is sending one of them.
    ///
    /// # Errors
    ///
    /// Whatever ended the transfer.
    pub(crate) fn send(
        &self,
        sources: &Sources,
        to: (&str, &[SocketAddr]),
        arrived: &mut dyn FnMut(&Arrival, Repairs),
    ) -> Result<(), Failure> {
        let (wake, woken) = mpsc::channel();
        // Nobody hears it once this function has returned.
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

    /// Sends all but the first `done` files over one stream, until the first failure.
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
        stream
            .set_user_timeout(Some(super::USER_TIMEOUT))
            .map_err(broken)?;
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
            // Wakes the thread that listens; everything that matters was confirmed.
            let _ = stream.shutdown(Shutdown::Both);
            result
        });
        drop(watched);
        transport::close(stream, CLOSE);
        match result {
            Err(_) if self.interrupt.is_requested() => Err(Failure::Interrupted),
            result => result,
        }
    }
}

/// Reads what the receiver says, so that the sender hears of a problem while it writes.
fn listen(stream: &Stream, replies: SyncSender<Result<Frame, FrameError>>) {
    loop {
        let reply = Frame::read(&mut &*stream);
        let last = reply.is_err();
        if replies.send(reply).is_err() || last {
            return;
        }
    }
}

/// One stream to a receiver.
struct Session<'s> {
    sender: &'s Sender,
    stream: &'s Stream,
    replies: Receiver<Result<Frame, FrameError>>,
    arrived: &'s mut dyn FnMut(&Arrival, Repairs),
    bar: ProgressBar,
    buffer: Vec<u8>,
    /// Offers without a `Part` yet, and the latest `Part`.
    unanswered: usize,
    part: Option<(u64, Digest)>,
    unconfirmed: VecDeque<(Arrival, Stopwatch)>,
    /// The retransmissions up to the latest confirmed file.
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
        // Only the end of the receiver's stream confirms an empty directory.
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
            // Nothing more can be done if the receiver is gone as well.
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
        // The first offer shows whether the receiver takes files. After it, sending a small file
        // again is faster than asking for its part.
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

    /// Reads, hashes and sends the file from `begin` on. The transport sends in the background, so
    /// reading and hashing take place while earlier bytes are on their way.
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

    /// Takes the receiver's frames until `is_done`.
    fn wait(&mut self, name: &str, is_done: fn(&Self) -> bool) -> Result<(), Failure> {
        while !is_done(self) {
            self.take(name, self.next_reply())?;
        }
        Ok(())
    }

    fn take(&mut self, name: &str, reply: Result<Frame, FrameError>) -> Result<(), Failure> {
        match reply.map_err(|error| Failure::frame(name, error))? {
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

    /// Returns why a write failed: what the receiver said before it closed, or what ended the stream.
    ///
    /// A stream reports its error once. If the listening thread got it, the write sees `BrokenPipe`.
    fn broken(&mut self, name: &str, error: &io::Error) -> Failure {
        loop {
            let reply = self.next_reply();
            match &reply {
                Err(FrameError::Stream(_)) if error.kind() == io::ErrorKind::BrokenPipe => {}
                Err(_) => return Failure::stream(name, error),
                Ok(_) => {}
            }
            if let Err(failure) = self.take(name, reply) {
                return failure;
            }
        }
    }
}

/// Where the data has to begin, if the receiver has `length` bytes of this digest: after them if
/// they are the beginning of the file, else at 0. `file` stands there afterwards.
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
