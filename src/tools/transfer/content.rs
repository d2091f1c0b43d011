//! Reads the content of one file from the sender, and verifies it.

use std::io::{BufReader, Read};
use std::path::Path;

use super::digest::Digest;
use super::failure::Failure;
use super::inbox::Claim;
use super::part::{Candidate, Closed, Part};
use super::protocol::{DATA_MAX, Frame, FrameError};
use super::report::Terminal;

/// Where an offered file goes.
pub(super) enum Target {
    File {
        claim: Box<Claim>,
        /// A partial file, or an existing file of the same name and size.
        candidate: Option<Box<Candidate>>,
    },
    Stdout,
}

/// A file whose digest is verified.
pub(super) struct Content {
    /// The number of bytes that the receiver already had.
    pub(super) begin: u64,
    pub(super) size: u64,
    pub(super) digest: Digest,
    pub(super) written: Option<Box<(Claim, Closed)>>,
}

/// The frames from one sender.
pub(super) struct Frames<'s> {
    reader: BufReader<Box<dyn Read + 's>>,
    terminal: &'s Terminal,
    /// The bytes of the latest `Data` or `Hole` frame.
    buffer: Vec<u8>,
    /// Whether a `Start` has been read without its `End` or `Cancel`.
    is_inside_file: bool,
}

impl<'s> Frames<'s> {
    pub(super) fn new(reader: impl Read + 's, terminal: &'s Terminal) -> Self {
        Frames {
            reader: BufReader::with_capacity(32 << 10, Box::new(reader)),
            terminal,
            buffer: vec![0; DATA_MAX],
            is_inside_file: false,
        }
    }

    pub(super) fn next(&mut self) -> Result<Frame, FrameError> {
        let frame = Frame::read(&mut self.reader)?;
        match frame {
            Frame::Start { .. } => self.is_inside_file = true,
            Frame::End { .. } | Frame::Cancel => self.is_inside_file = false,
            _ => {}
        }
        Ok(frame)
    }

    /// Reads a frame of the file `name`, with its payload.
    fn read(&mut self, name: &str) -> Result<Frame, Failure> {
        let frame = self.next().map_err(|error| Failure::frame(name, error))?;
        match frame {
            Frame::Data { length } => {
                let read = self.reader.read_exact(&mut self.buffer[..length]);
                read.map_err(|error| Failure::stream(name, &error))?;
            }
            Frame::Hole { length } => self.buffer[..length].fill(0),
            Frame::End { .. } | Frame::Cancel => {}
            frame => return Err(Failure::unexpected(frame)),
        }
        Ok(frame)
    }

    /// Discards the rest of a rejected file.
    pub(super) fn skip(&mut self, name: &str) -> Result<(), Failure> {
        while self.is_inside_file {
            self.read(name)?;
        }
        Ok(())
    }

    /// Receives the content that follows a `Start` with `offset`. `size` is `None` for a stream.
    /// Returns `None` if the sender cancels.
    pub(super) fn content(
        &mut self,
        name: &str,
        target: Target,
        size: Option<u64>,
        offset: u64,
    ) -> Result<Option<Content>, Failure> {
        let Target::File { claim, candidate } = target else {
            return self.pipe(name, size).map(Some);
        };
        let (claim, candidate) = (*claim, candidate.map(|it| *it));
        match candidate {
            Some(existing) if existing.place() == claim.target() && offset == existing.length() => {
                self.keep(&claim, &existing)
            }
            Some(existing) if existing.place() == claim.target() => {
                // A sender that has found its tree to be new does not wait to compare digests, so a
                // small file that has appeared since may still be identical.
                if existing.length() > DATA_MAX as u64 {
                    claim.check_free()?;
                }
                self.store(claim, None, size, Some(existing))
            }
            prefix => self.store(claim, prefix.filter(|_| offset > 0), size, None),
        }
    }

    fn keep(&mut self, claim: &Claim, existing: &Candidate) -> Result<Option<Content>, Failure> {
        let (size, digest) = (existing.length(), existing.digest());
        match self.read(claim.shown())? {
            Frame::End { digest: sent } if sent == digest => claim.keep(existing)?,
            Frame::Cancel => return Ok(None),
            frame => return Err(Failure::unexpected(frame)),
        }
        Ok(Some(Content {
            begin: size,
            size,
            digest,
            written: None,
        }))
    }

    /// Writes the data after `prefix` to the partial file. Discards that file if `existing`, the
    /// file at the target path, proves identical.
    fn store(
        &mut self,
        mut claim: Claim,
        prefix: Option<Candidate>,
        size: Option<u64>,
        existing: Option<Candidate>,
    ) -> Result<Option<Content>, Failure> {
        let mut part = claim.open_part(prefix)?;
        let begin = part.length();
        let received = self.data(claim.shown(), (&mut part, &claim.part().path()), size);
        let mut content = Content {
            begin,
            size: part.length(),
            digest: part.digest(),
            written: None,
        };
        let unwanted = match (received, existing) {
            (Ok(false), _) if begin > 0 => return Ok(None),
            (Ok(false), _) => Ok(None),
            (Err(failure @ Failure::DigestMismatch { .. }), _) => Err(failure),
            (Err(failure), _) => return Err(failure),
            (Ok(true), Some(existing)) if existing.digest() == content.digest => {
                claim.keep(&existing).map(|()| Some(content))
            }
            (Ok(true), existing) => match existing.map_or(Ok(()), |_| claim.check_free()) {
                Err(failure) => Err(failure),
                Ok(()) => {
                    let closed = part.close(claim.part());
                    let closed = closed.map_err(|it| Failure::writing(&claim.part().path(), it))?;
                    content.written = Some(Box::new((claim, closed)));
                    return Ok(Some(content));
                }
            },
        };
        claim.discard(part);
        unwanted
    }

    /// Writes the content to standard output, where nothing can be taken back.
    fn pipe(&mut self, name: &str, size: Option<u64>) -> Result<Content, Failure> {
        let path = Path::new("standard output");
        let failed = |source| Failure::Other {
            doing: "cannot write to standard output",
            source,
        };
        let mut part = Part::stdout().map_err(failed)?;
        match self.data(name, (&mut part, path), size) {
            Ok(true) => Ok(Content {
                begin: 0,
                size: part.length(),
                digest: part.digest(),
                written: None,
            }),
            Ok(false) => Err(Failure::PeerGone {
                doing: name.to_owned(),
                reason: "the sender canceled it, so the output is truncated".into(),
            }),
            Err(Failure::Target { source, .. }) => Err(failed(source)),
            Err(failure) => Err(failure),
        }
    }

    /// Appends data to `part` until the end of the file, and checks its size and digest. Returns
    /// `false` if the sender cancels.
    ///
    /// The transport keeps receiving in the background during disk writes, so a separate writer
    /// thread would not be faster.
    fn data(
        &mut self,
        name: &str,
        (part, path): (&mut Part, &Path),
        size: Option<u64>,
    ) -> Result<bool, Failure> {
        let bar = self.terminal.bar(name, size.unwrap_or(0), part.length());
        loop {
            let left = size.unwrap_or(u64::MAX) - part.length();
            let written = match self.read(name)? {
                Frame::Data { length } | Frame::Hole { length } if length as u64 > left => {
                    return Err(Failure::Protocol("it sent more than it offered"));
                }
                Frame::Data { length } => part.append(&self.buffer[..length]),
                Frame::Hole { length } => part.append_hole(&self.buffer[..length]),
                Frame::End { .. } if size.is_some() && left > 0 => {
                    return Err(Failure::Protocol("it ended a file too early"));
                }
                Frame::End { digest: sent } if sent != part.digest() => {
                    let (name, arrived) = (name.to_owned(), part.digest());
                    return Err(Failure::DigestMismatch {
                        name,
                        sent,
                        arrived,
                    });
                }
                last => {
                    bar.finish_and_clear();
                    return Ok(last != Frame::Cancel);
                }
            };
            written.map_err(|error| Failure::writing(path, error))?;
            bar.set_position(part.length());
        }
    }
}
