//! Offers entries over one stream, and matches the receiver's responses to them.

use std::collections::{BTreeMap, VecDeque};
use std::net::Shutdown;
use std::time::Duration;
use std::{io, mem};

use self::batches::Batches;
use super::digest::Digest;
use super::failure::Failure;
use super::protocol::{DATA_MAX, Frame, FrameError, Kind, OPEN_MAX, Problem, VERSION};
use super::queue::{Prepared, Queue};
use super::reading::{Reading, Version};
use super::report::{Arrival, Stopwatch, escaped};
use super::source::{Source, Type};
use super::wire::{Reply, UNCONFIRMED_MAX, Wire};
use crate::transport::{self, Repairs};

mod batches;
mod upload;

/// How long to wait for the end of the receiver's stream after the last confirmation.
const END_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the receiver's first response before warning the user.
const GREETING_WARNING: Duration = Duration::from_secs(5);

/// An entry that is offered, but not confirmed.
struct Unconfirmed {
    source: Source,
    /// The version of the file that was offered.
    version: Option<Version>,
    /// The length and digest of what the receiver has.
    part: Option<(u64, Digest)>,
    /// Present for a file once it is sent.
    arrival: Option<Arrival>,
    watch: Stopwatch,
}

/// The sender's state for one connection.
pub(super) struct Outgoing<'s, 'q> {
    wire: Wire<'s>,
    queue: &'s mut Queue<'q>,
    arrived: &'s mut dyn FnMut(&Arrival, Repairs),
    /// The current step, for error messages.
    doing: String,
    /// The directory that the receiver has selected.
    directory: Vec<u8>,
    next_index: u64,
    unconfirmed: BTreeMap<u64, Unconfirmed>,
    /// The files whose `Part` frame has not arrived.
    unanswered: VecDeque<u64>,
    /// The files whose content is not sent yet. Only a file that is sent next stays open.
    open: VecDeque<(u64, Option<Reading>)>,
    /// Present if the receiver is asked about batches before their entries are offered.
    batches: Option<Batches>,
    buffer: Vec<u8>,
    /// The stream's retransmission counters when the latest file was confirmed.
    repairs: Repairs,
}

impl<'s, 'q> Outgoing<'s, 'q> {
    pub(super) fn new(
        wire: Wire<'s>,
        queue: &'s mut Queue<'q>,
        arrived: &'s mut dyn FnMut(&Arrival, Repairs),
    ) -> Self {
        Outgoing {
            wire,
            queue,
            arrived,
            doing: "a greeting".into(),
            directory: Vec::new(),
            next_index: 0,
            unconfirmed: BTreeMap::new(),
            unanswered: VecDeque::new(),
            open: VecDeque::new(),
            batches: None,
            buffer: vec![0; DATA_MAX],
            repairs: Repairs::default(),
        }
    }

    /// Exchanges `Hello` frames. A delay is no failure, because the path may have an outage.
    fn greet(&mut self) -> Result<(), Failure> {
        self.write(&Frame::Hello { version: VERSION })?;
        self.flush()?;
        let reply = self.wire.reply_within(GREETING_WARNING).unwrap_or_else(|| {
            self.queue.terminal.problem(
                "warning: the peer has not responded yet; check that the address is that of a \
                 receiver, and not of a tunnel",
            );
            self.wire.reply()
        });
        match reply {
            Ok(Frame::Hello { version: VERSION.. }) => Ok(()),
            Ok(frame) => Err(Failure::unexpected(frame)),
            error => self.take(error),
        }
    }

    /// Sends the queue.
    pub(super) fn run(mut self) -> Result<(), Failure> {
        self.greet()?;
        if self.queue.sources.options.may_exist {
            self.batches = Some(Batches::new(self.queue));
        }
        loop {
            self.ask()?;
            while self.may_offer() {
                let Some(next) = self.queue.next() else { break };
                self.offer(next)?;
            }
            if let Some((index, reading)) = self.open.pop_front() {
                self.upload(index, reading)?;
                self.take_ready()?;
            } else if self.is_waiting() {
                self.take_next()?;
            } else if self.batches.as_ref().is_none_or(Batches::is_walked)
                && !self.queue.next_round()?
            {
                return self.end();
            }
        }
    }

    /// Sends the batches that are due.
    fn ask(&mut self) -> Result<(), Failure> {
        while let Some(batches) = &mut self.batches {
            let Some(batch) = batches.next(self.queue, &mut self.buffer) else {
                break;
            };
            self.doing = escaped(&batch.last);
            self.write(&Frame::Batch(batch))?;
            self.flush()?;
            self.take_ready()?;
        }
        Ok(())
    }

    fn is_waiting(&self) -> bool {
        !self.unconfirmed.is_empty()
            || !self.unanswered.is_empty()
            || self.batches.as_ref().is_some_and(Batches::is_waiting)
    }

    fn may_offer(&self) -> bool {
        self.open.len().max(self.unanswered.len()) < OPEN_MAX
            && self.unconfirmed.len() < UNCONFIRMED_MAX
            && self.open.back().is_none_or(|it| it.1.is_none())
    }

    fn end(&mut self) -> Result<(), Failure> {
        self.doing = "the end of the transfer".into();
        if self.queue.has_own_failure {
            let (problem, text) = (Problem::Other, "some entries could not be sent".into());
            self.write(&Frame::Failed { problem, text })?;
        }
        self.flush()?;
        let _ = self.wire.stream.shutdown(Shutdown::Write);
        // No kernel acknowledges the receiver's FIN once this process has exited.
        self.wire.await_end(END_TIMEOUT);
        Ok(())
    }

    fn select(&mut self, path: &[u8]) -> Result<(), Failure> {
        if path == self.directory {
            return Ok(());
        }
        self.directory = path.to_vec();
        self.write(&Frame::Directory {
            path: path.to_vec(),
        })
    }

    fn offer(
        &mut self,
        Prepared {
            source,
            entry,
            reading,
        }: Prepared,
    ) -> Result<(), Failure> {
        let (index, path) = (self.next_index, source.destination());
        self.next_index += 1;
        let version = reading.as_ref().map(|it| Version::of(&it.metadata));
        let mut arrival = None;
        match entry.kind {
            Kind::File | Kind::Stream => {
                // A file that has changed should not wait again.
                let is_next = source.changes > 0;
                self.open.push_back((index, reading.filter(|_| is_next)));
                self.unanswered.push_back(index);
            }
            Kind::HardLink { digest, .. } => {
                let (size, elapsed) = (entry.size, Duration::ZERO);
                self.queue.bar.inc(size);
                arrival = Some(Arrival {
                    path,
                    size,
                    moved: 0,
                    digest,
                    elapsed,
                });
            }
            _ => {}
        }
        let (directory, watch) = (source.directory.clone(), Stopwatch::start());
        self.unconfirmed.insert(
            index,
            Unconfirmed {
                source,
                version,
                part: None,
                arrival,
                watch,
            },
        );
        self.select(&directory)?;
        self.write(&Frame::Entry(entry))
    }

    fn write(&mut self, frame: &Frame) -> Result<(), Failure> {
        self.wire
            .write(frame, &[])
            .map_err(|error| self.broken(&error))
    }

    fn flush(&mut self) -> Result<(), Failure> {
        self.wire.flush().map_err(|error| self.broken(&error))
    }

    /// Processes the responses that have arrived.
    fn take_ready(&mut self) -> Result<(), Failure> {
        while let Some(reply) = self.wire.try_reply() {
            self.take(reply)?;
        }
        Ok(())
    }

    /// Processes one response, and waits for it if necessary.
    fn take_next(&mut self) -> Result<(), Failure> {
        let reply = match self.wire.try_reply() {
            Some(reply) => reply,
            None => self.flush().map(|()| self.wire.reply())?,
        };
        self.take(reply)
    }

    fn take(&mut self, reply: Reply) -> Result<(), Failure> {
        let failure = |error| match error {
            FrameError::Ended => Failure::PeerGone {
                doing: self.doing.clone(),
                reason: "the receiver has closed the connection; it may have been stopped".into(),
            },
            error => Failure::frame(&self.doing, error),
        };
        match reply.map_err(failure)? {
            Frame::Part { length, digest } if !self.unanswered.is_empty() => {
                let index = self.unanswered.pop_front();
                if let Some(entry) = index.and_then(|it| self.unconfirmed.get_mut(&it)) {
                    entry.part = Some((length, digest));
                }
                Ok(())
            }
            Frame::Done { index } => self.confirm(index),
            Frame::Rejected {
                index,
                problem,
                text,
            } => {
                // The entry is missing if the sender has canceled it.
                if let Some(entry) = self.unconfirmed.remove(&index) {
                    self.queue
                        .retry_or_fail(entry.source, Failure::AtPeer { problem, text });
                }
                Ok(())
            }
            Frame::Verdict(verdict) => {
                let batches = self.batches.as_mut();
                let batches = batches.ok_or(Failure::Protocol("it answered no batch"))?;
                for arrival in batches.take(self.queue, verdict)? {
                    self.queue.bar.inc(arrival.size);
                    (self.arrived)(&arrival, Repairs::default());
                }
                Ok(())
            }
            frame => Err(Failure::unexpected(frame)),
        }
    }

    /// Reports a stored entry.
    fn confirm(&mut self, index: u64) -> Result<(), Failure> {
        let is_sent = |it: &Unconfirmed| {
            it.arrival.is_some() || !matches!(it.source.kind, Type::File | Type::Stdin)
        };
        let entry = (self.unconfirmed.remove(&index))
            .filter(is_sent)
            .ok_or(Failure::Protocol("it answered before the end of a file"))?;
        let digest = entry.arrival.as_ref().map(|it| it.digest);
        if let Some(mut arrival) = entry.arrival {
            arrival.elapsed = entry.watch.elapsed();
            let before = mem::replace(&mut self.repairs, transport::repairs(self.wire.stream));
            let repairs = Repairs {
                packets: self.repairs.packets - before.packets,
                bytes: self.repairs.bytes - before.bytes,
            };
            (self.arrived)(&arrival, repairs);
        }
        self.queue.confirm(entry.source, entry.version.zip(digest));
        Ok(())
    }

    /// Returns the cause of a failed write: the failure that the receiver reported before it
    /// closed, or else the stream's error.
    ///
    /// A stream reports its error only once. If the thread that reads responses has consumed the
    /// error, the write sees only `BrokenPipe`.
    fn broken(&mut self, error: &io::Error) -> Failure {
        loop {
            let reply = self.wire.reply();
            match &reply {
                Err(FrameError::Stream(_) | FrameError::Ended)
                    if error.kind() == io::ErrorKind::BrokenPipe => {}
                Err(_) => return Failure::stream(&self.doing, error),
                Ok(_) => {}
            }
            if let Err(failure) = self.take(reply) {
                return failure;
            }
        }
    }
}
