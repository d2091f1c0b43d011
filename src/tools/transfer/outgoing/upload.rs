//! Sends the content of one offered file, or of standard input.

use std::io::{self, Read};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use super::super::digest::Hasher;
use super::super::failure::Failure;
use super::super::protocol::{DATA_MAX, Frame};
use super::super::reading::{Outcome, Reading, Version};
use super::super::report::{Arrival, Stopwatch, escaped};
use super::super::source::{Source, Type, unreadable};
use super::Outgoing;

/// The unit in which holes are found.
const BLOCK: usize = 4_096;
/// How often to check the connection while standard input is silent.
const INPUT_CHECK: Duration = Duration::from_millis(100);
/// Ctrl-C also ends the program that feeds standard input. This is how long after the end of the
/// input the signal may be noticed, so that a truncated stream does not count as complete.
const SIGNAL_DELAY: Duration = Duration::from_millis(50);

/// The content that was sent.
struct Sent {
    begin: u64,
    size: u64,
    hasher: Hasher,
}

impl Outgoing<'_, '_> {
    /// Sends or cancels the oldest open file.
    pub(super) fn upload(&mut self, index: u64, reading: Option<Reading>) -> Result<(), Failure> {
        let Some(entry) = self.unconfirmed.get_mut(&index) else {
            return self.write(&Frame::Cancel);
        };
        entry.watch = Stopwatch::start();
        let (source, version) = (entry.source.clone(), entry.version);
        let path = source.destination();
        self.doing = escaped(&path);
        let sent = match source.kind {
            Type::Stdin => self.stdin(index, &source),
            _ => self.file(index, &source, version, reading),
        };
        match (sent, self.unconfirmed.get_mut(&index)) {
            (
                Ok(Some(Sent {
                    begin,
                    size,
                    hasher,
                })),
                Some(entry),
            ) => {
                let (moved, digest, elapsed) = (size - begin, hasher.digest(), Duration::ZERO);
                entry.arrival = Some(Arrival {
                    path,
                    size,
                    moved,
                    digest,
                    elapsed,
                });
                self.write(&Frame::End { digest })
            }
            (Ok(_), _) => self.write(&Frame::Cancel),
            (
                Err(failure @ (Failure::Source { .. } | Failure::Changed(_) | Failure::Grown(_))),
                _,
            ) => self.cancel(index, failure),
            (Err(failure), _) => Err(failure),
        }
    }

    /// Withdraws a file that cannot be read.
    fn cancel(&mut self, index: u64, failure: Failure) -> Result<(), Failure> {
        if let Some(entry) = self.unconfirmed.remove(&index) {
            self.queue.retry_or_fail(entry.source, failure);
        }
        self.write(&Frame::Cancel)
    }

    /// Waits until the receiver has answered the offer, or has rejected the file.
    fn await_part(&mut self, index: u64) -> Result<(), Failure> {
        while self
            .unconfirmed
            .get(&index)
            .is_some_and(|it| it.part.is_none())
        {
            self.take_next()?;
        }
        Ok(())
    }

    /// Reads, hashes and sends a file. Returns `None` if the receiver rejects it. The transport
    /// sends in the background, so reading and hashing overlap with transmission.
    fn file(
        &mut self,
        index: u64,
        source: &Source,
        offered: Option<Version>,
        reading: Option<Reading>,
    ) -> Result<Option<Sent>, Failure> {
        let (options, size) = (self.queue.sources.options, offered.map_or(0, |it| it.size));
        if options.resume && !source.is_new {
            self.await_part(index)?;
        }
        let mut reading = reading.map_or_else(|| Reading::open(source), Ok)?;
        if Some(Version::of(&reading.metadata)) != offered {
            return Err(Failure::Changed(source.path.clone()));
        }
        let (begin, mut hasher) = match self.unconfirmed.get(&index).map(|it| it.part) {
            None => return Ok(None),
            Some(None) => (0, Hasher::default()),
            Some(Some((length, digest))) => {
                if length > DATA_MAX as u64 {
                    // Let the receiver work while this file is hashed.
                    self.flush()?;
                }
                reading.skip(length, digest)?
            }
        };
        if !self.queue.bar.is_hidden() {
            self.queue.bar.set_prefix(self.doing.clone());
            self.queue.bar.inc(begin);
            if begin > 0 {
                self.queue.bar.reset_eta();
            }
        }
        self.write(&Frame::Start { offset: begin })?;
        let (mut left, has_holes) = (size - begin, options.archive && reading.has_holes());
        while left > 0 {
            self.take_ready()?;
            if !self.unconfirmed.contains_key(&index) {
                return Ok(None);
            }
            let bytes = &mut self.buffer[..left.min(DATA_MAX as u64) as usize];
            reading.fill(bytes)?;
            hasher.update(bytes);
            left -= bytes.len() as u64;
            self.queue.bar.inc(bytes.len() as u64);
            let written =
                runs(bytes, has_holes).try_for_each(|(frame, it)| self.wire.write(&frame, it));
            written.map_err(|error| self.broken(&error))?;
            // A hole is a few bytes, and would otherwise wait in the buffer for thousands more.
            if has_holes {
                self.flush()?;
            }
        }
        let may_grow = self.queue.sources.may_grow(source);
        if reading.finish(&mut self.buffer, may_grow)? == Outcome::Grown {
            let path = source.path.display();
            let line = format!("warning: {path} grew meanwhile; its first {size} bytes were sent");
            self.queue.terminal.problem(&line);
        }
        Ok(Some(Sent {
            begin,
            size,
            hasher,
        }))
    }

    /// Sends standard input until it ends. Returns `None` if the receiver rejects it.
    fn stdin(&mut self, index: u64, source: &Source) -> Result<Option<Sent>, Failure> {
        // The input can be read only once, so leave it alone until the receiver accepts it.
        self.await_part(index)?;
        if !self.unconfirmed.contains_key(&index) {
            return Ok(None);
        }
        self.write(&Frame::Start { offset: 0 })?;
        let (input, mut size, mut hasher) = (read_stdin()?, 0, Hasher::default());
        while self.unconfirmed.contains_key(&index) {
            self.flush()?;
            match input.recv_timeout(INPUT_CHECK) {
                Ok(bytes) => {
                    let bytes = bytes.map_err(unreadable(&source.path))?;
                    hasher.update(&bytes);
                    size += bytes.len() as u64;
                    let written = self.wire.write(
                        &Frame::Data {
                            length: bytes.len(),
                        },
                        &bytes,
                    );
                    written.map_err(|error| self.broken(&error))?;
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    self.queue.check_interrupt(SIGNAL_DELAY)?;
                    return Ok(Some(Sent {
                        begin: 0,
                        size,
                        hasher,
                    }));
                }
            }
            self.take_ready()?;
        }
        Ok(None)
    }
}

/// Splits `bytes` into `Data` frames with their payloads and, if `has_holes`, `Hole` frames.
fn runs(mut bytes: &[u8], has_holes: bool) -> impl Iterator<Item = (Frame, &[u8])> {
    let is_hole = move |block: &[u8]| has_holes && *block == [0; BLOCK][..block.len()];
    std::iter::from_fn(move || {
        let starts_with_hole = is_hole(bytes.chunks(BLOCK).next()?);
        let blocks = bytes
            .chunks(BLOCK)
            .take_while(|it| is_hole(it) == starts_with_hole);
        let (run, length);
        length = blocks.map(<[u8]>::len).sum();
        (run, bytes) = bytes.split_at(length);
        Some(match starts_with_hole {
            true => (Frame::Hole { length }, &[][..]),
            false => (Frame::Data { length }, run),
        })
    })
}

/// Reads standard input on a thread of its own, because that read cannot be interrupted. The
/// channel closes at the end of the input.
fn read_stdin() -> Result<mpsc::Receiver<io::Result<Vec<u8>>>, Failure> {
    let (chunks, input) = mpsc::sync_channel(2);
    let started = thread::Builder::new().spawn(move || {
        let mut buffer = vec![0; DATA_MAX];
        loop {
            let chunk = match io::stdin().read(&mut buffer) {
                Ok(0) => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read => read.map(|length| buffer[..length].to_vec()),
            };
            if chunks.send(chunk).is_err() {
                return;
            }
        }
    });
    started.map(|_| input).map_err(Failure::no_thread)
}
