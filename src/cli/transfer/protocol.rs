//! The wire format of a file transfer, which runs over one reliable byte stream.
//!
//! The sender begins with 8 bytes, [`PREFACE`]. After them both sides send frames:
//!
//! ```text
//!  0        1                                   5
//! +--------+-----------------------------------+------------------ - - -
//! | kind   | length of the body, 32 bits       | body
//! +--------+-----------------------------------+------------------ - - -
//! ```
//!
//! | kind | frame | from | body |
//! |---|---|---|---|
//! | 1 | `Offer` | sender | size of the file (64 bits), flags (8 bits), name |
//! | 2 | `Part` | receiver | length of its partial file (64 bits), SHA-256 of that (32 bytes) |
//! | 3 | `Start` | sender | offset of the data: 0, or the length in `Part` (64 bits) |
//! | 4 | `Data` | sender | 1 to [`DATA_MAX`] bytes of the file |
//! | 5 | `End` | sender | SHA-256 of the whole file (32 bytes) |
//! | 6 | `Verified` | receiver | SHA-256 of the stored file (32 bytes) |
//! | 7 | `Failed` | both | problem code (8 bits), message (UTF-8, at most [`TEXT_MAX`] bytes) |
//! | 8 | `Directory` | sender | the directory to create for the next files: names joined by `/` |
//!
//! The flag bits are 1 to resume, 2 for an executable file, 4 for a private file, and 8 if an
//! identical existing file counts as received. Release 0.1.0 treats any nonzero flags as a request
//! to resume, and does not support `Directory`.
//!
//! A name has 1 to [`NAME_MAX`] bytes and is UTF-8, unless a Unix sender's file name is not.
//! Release 0.1.0 reports a protocol violation for some names: see [`is_legacy_name`].
//!
//! Numbers are in network byte order. The exchange for each file is:
//!
//! ```text
//! sender     Offer -->            Start, Data, Data, .., End -->
//! receiver             <-- Part                                   <-- Verified
//! ```
//!
//! A sender that starts at offset 0 need not wait for `Part`, and no sender needs to wait for
//! `Verified`. The responses of each kind arrive in the order of the offers.
//!
//! `Failed` may be sent instead of any frame, and ends the transfer. The receiver may send it while
//! data is still arriving. The sender closes the stream after the last file.
//!
//! Each frame's length is checked against the bounds for its kind before the body is read, so a
//! control frame never needs more than [`BODY_MAX`] bytes of memory.

use std::io::{self, Read, Write};

use super::digest::Digest;

/// The first bytes that a sender writes: the protocol's name and version.
pub(crate) const PREFACE: [u8; 8] = *b"aqfile\x00\x01";
/// The maximum payload of a `Data` frame in bytes.
pub(crate) const DATA_MAX: usize = 256 << 10;
/// The longest file name in bytes, as on common file systems.
pub(crate) const NAME_MAX: usize = 255;
/// The longest file name in bytes that release 0.1.0 can decode.
const LEGACY_NAME_MAX: usize = 250;
/// The longest message in a `Failed` frame, in bytes.
pub(crate) const TEXT_MAX: usize = 512;
/// The longest body of a frame other than `Data`, in bytes.
pub(crate) const BODY_MAX: usize = PATH_MAX;
/// The longest path of a directory in bytes.
pub(crate) const PATH_MAX: usize = 4_096;
/// The size of a frame header, which holds the kind and the length.
pub(crate) const HEADER: usize = 5;

const DIGEST: usize = 32;

/// A frame. `Data` represents only the header; its payload follows on the stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Frame {
    Offer {
        size: u64,
        resume: bool,
        attributes: Attributes,
        name: Vec<u8>,
    },
    Directory {
        path: Vec<u8>,
    },
    Part {
        length: u64,
        digest: Digest,
    },
    Start {
        offset: u64,
    },
    Data {
        length: usize,
    },
    End {
        digest: Digest,
    },
    Verified {
        digest: Digest,
    },
    Failed {
        problem: Problem,
        text: String,
    },
}

/// How an offered file is to be stored.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Attributes {
    pub(crate) is_executable: bool,
    /// Only the file's owner has access.
    pub(crate) is_private: bool,
    /// An existing file with the same content counts as received.
    pub(crate) may_exist: bool,
}

/// The error code in a `Failed` frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Problem {
    /// Any failure without a code of its own.
    Other,
    /// The file exists already, and may not be overwritten.
    Exists,
    /// The name is invalid, or could refer to a path outside the directory.
    BadName,
    /// Another sender is sending a file of this name.
    Busy,
    /// The receiver's disk is full.
    DiskFull,
    /// The receiver cannot write to the destination.
    NotWritable,
    /// The digest of the received data differs from the sender's.
    DigestMismatch,
    /// The recipient of this code violated the protocol.
    Protocol,
}

impl Problem {
    const ALL: [Problem; 8] = [
        Problem::Other,
        Problem::Exists,
        Problem::BadName,
        Problem::Busy,
        Problem::DiskFull,
        Problem::NotWritable,
        Problem::DigestMismatch,
        Problem::Protocol,
    ];

    fn code(self) -> u8 {
        let position = Problem::ALL.iter().position(|problem| *problem == self);
        position
            .and_then(|position| u8::try_from(position).ok())
            .unwrap_or(0)
    }

    /// Decodes a problem code. An unknown code, such as one from a later version, becomes `Other`.
    fn from_code(code: u8) -> Problem {
        Problem::ALL
            .get(usize::from(code))
            .copied()
            .unwrap_or(Problem::Other)
    }
}

/// Why no frame could be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    /// The stream ended between two frames.
    #[error("the stream ended")]
    Ended,
    /// The stream failed, or ended inside a frame.
    #[error(transparent)]
    Stream(#[from] io::Error),
    /// The bytes are not a frame of this protocol.
    #[error("{0}")]
    Malformed(&'static str),
}

impl Frame {
    /// Writes the frame. For `Data`, writes only the header.
    pub(crate) fn write(&self, stream: &mut impl Write) -> io::Result<()> {
        let (kind, body) = self.encode();
        let length = match self {
            Frame::Data { length } => *length,
            _ => body.len(),
        };
        let mut bytes = data_header(length).to_vec();
        bytes[0] = kind;
        bytes.extend_from_slice(&body);
        stream.write_all(&bytes)
    }

    fn encode(&self) -> (u8, Vec<u8>) {
        match self {
            Frame::Offer {
                size,
                resume,
                attributes,
                name,
            } => {
                let mut body = size.to_be_bytes().to_vec();
                let flags = [
                    attributes.may_exist,
                    attributes.is_private,
                    attributes.is_executable,
                    *resume,
                ];
                body.push(
                    flags
                        .into_iter()
                        .fold(0, |bits, flag| bits << 1 | u8::from(flag)),
                );
                body.extend_from_slice(name);
                (1, body)
            }
            Frame::Part { length, digest } => {
                let mut body = length.to_be_bytes().to_vec();
                body.extend_from_slice(&digest.0);
                (2, body)
            }
            Frame::Directory { path } => (8, path.clone()),
            Frame::Start { offset } => (3, offset.to_be_bytes().to_vec()),
            Frame::Data { .. } => (4, Vec::new()),
            Frame::End { digest } => (5, digest.0.to_vec()),
            Frame::Verified { digest } => (6, digest.0.to_vec()),
            Frame::Failed { problem, text } => {
                let mut body = vec![problem.code()];
                body.extend_from_slice(shortened(text).as_bytes());
                (7, body)
            }
        }
    }

    /// Reads one frame. For `Data`, reads only the header.
    ///
    /// # Errors
    ///
    /// Fails if the stream fails or ends, or if the frame is malformed.
    pub(crate) fn read(stream: &mut impl Read) -> Result<Frame, FrameError> {
        let mut header = [0; HEADER];
        if !read_or_end(stream, &mut header)? {
            return Err(FrameError::Ended);
        }
        let [kind, length @ ..] = header;
        let length = usize::try_from(u32::from_be_bytes(length))
            .map_err(|_| FrameError::Malformed("a frame is too long"))?;
        let allowed = match kind {
            1 => 10..=9 + NAME_MAX,
            2 => 8 + DIGEST..=8 + DIGEST,
            3 => 8..=8,
            4 => 1..=DATA_MAX,
            5 | 6 => DIGEST..=DIGEST,
            7 => 1..=1 + TEXT_MAX,
            8 => 1..=PATH_MAX,
            _ => return Err(FrameError::Malformed("unknown frame type")),
        };
        if !allowed.contains(&length) {
            return Err(FrameError::Malformed("a frame has an invalid length"));
        }
        if kind == 4 {
            return Ok(Frame::Data { length });
        }
        let mut body = [0; BODY_MAX];
        let body = &mut body[..length];
        stream.read_exact(body)?;
        Frame::decode(kind, body)
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Frame, FrameError> {
        let mut fields = Fields(body);
        Ok(match kind {
            1 => {
                let (size, [flags]) = (fields.number()?, fields.take()?);
                let [resume, is_executable, is_private, may_exist] =
                    [1, 2, 4, 8].map(|bit| flags & bit != 0);
                Frame::Offer {
                    size,
                    resume,
                    attributes: Attributes {
                        is_executable,
                        is_private,
                        may_exist,
                    },
                    name: fields.0.to_vec(),
                }
            }
            8 => Frame::Directory {
                path: body.to_vec(),
            },
            2 => Frame::Part {
                length: fields.number()?,
                digest: Digest(fields.take()?),
            },
            3 => Frame::Start {
                offset: fields.number()?,
            },
            5 => Frame::End {
                digest: Digest(fields.take()?),
            },
            6 => Frame::Verified {
                digest: Digest(fields.take()?),
            },
            _ => {
                let [code] = fields.take()?;
                Frame::Failed {
                    problem: Problem::from_code(code),
                    text: printable(&fields.text()?),
                }
            }
        })
    }
}

/// Returns whether a receiver of release 0.1.0 can decode an offer of `name`.
pub(crate) fn is_legacy_name(name: &[u8]) -> bool {
    name.len() <= LEGACY_NAME_MAX && std::str::from_utf8(name).is_ok()
}

/// Returns the header of a `Data` frame, so that a sender can write header and payload together.
pub(crate) fn data_header(length: usize) -> [u8; HEADER] {
    let length = u32::try_from(length).expect("no frame is longer than DATA_MAX");
    let [a, b, c, d] = length.to_be_bytes();
    [4, a, b, c, d]
}

/// Fills `buffer`. Returns `false` if the stream ended before the first byte.
fn read_or_end(stream: &mut impl Read, buffer: &mut [u8]) -> io::Result<bool> {
    let first = loop {
        match stream.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            other => break other?,
        }
    };
    if first > 0 {
        stream.read_exact(&mut buffer[first..])?;
    }
    Ok(first > 0)
}

/// The part of a body that is not decoded yet.
struct Fields<'b>(&'b [u8]);

impl Fields<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], FrameError> {
        let (field, rest) = self
            .0
            .split_first_chunk()
            .ok_or(FrameError::Malformed("a frame is too short"))?;
        self.0 = rest;
        Ok(*field)
    }

    fn number(&mut self) -> Result<u64, FrameError> {
        Ok(u64::from_be_bytes(self.take()?))
    }

    fn text(&mut self) -> Result<String, FrameError> {
        let text = std::str::from_utf8(self.0);
        Ok(text
            .map_err(|_| FrameError::Malformed("a text is not UTF-8"))?
            .to_owned())
    }
}

/// Replaces control characters with `?`, so that the peer's text cannot control a terminal.
fn printable(text: &str) -> String {
    text.chars()
        .map(|char| if char.is_control() { '?' } else { char })
        .collect()
}

/// Truncates `text` to at most `TEXT_MAX` bytes, at a character boundary.
fn shortened(text: &str) -> &str {
    let mut end = text.len().min(TEXT_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn every_frame() -> Vec<Frame> {
        let digest = Digest([7; 32]);
        vec![
            Frame::Offer {
                size: u64::MAX,
                resume: true,
                attributes: Attributes {
                    is_private: true,
                    ..Attributes::default()
                },
                name: "größe.txt".into(),
            },
            Frame::Directory { path: "a/b".into() },
            Frame::Part {
                length: 1 << 40,
                digest,
            },
            Frame::Start { offset: 5 },
            Frame::Data { length: DATA_MAX },
            Frame::End { digest },
            Frame::Verified { digest },
            Frame::Failed {
                problem: Problem::DiskFull,
                text: "no space left".into(),
            },
        ]
    }

    fn encoded(frame: &Frame) -> Vec<u8> {
        let mut bytes = Vec::new();
        frame.write(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn every_frame_round_trips() {
        for frame in every_frame() {
            assert_eq!(Frame::read(&mut &encoded(&frame)[..]).unwrap(), frame);
        }
    }

    #[test]
    fn truncated_frame_is_not_a_clean_eof() {
        for frame in every_frame() {
            let bytes = encoded(&frame);
            for length in 0..bytes.len() {
                let error = Frame::read(&mut &bytes[..length]).unwrap_err();
                assert_eq!(
                    matches!(error, FrameError::Ended),
                    length == 0,
                    "{frame:?}, {length}"
                );
            }
        }
    }

    #[test]
    fn huge_length_is_rejected_for_every_frame_kind() {
        for kind in 0..=u8::MAX {
            let bytes = [kind, 0xff, 0xff, 0xff, 0xff];
            let error = Frame::read(&mut &bytes[..]).unwrap_err();
            assert!(
                matches!(error, FrameError::Malformed(_)),
                "kind {kind}: {error}"
            );
        }
    }

    #[test]
    fn empty_data_frame_is_rejected() {
        assert!(matches!(
            Frame::read(&mut &[4, 0, 0, 0, 0][..]),
            Err(FrameError::Malformed(_))
        ));
    }

    #[test]
    fn legacy_names_are_utf_8_of_at_most_250_bytes() {
        assert!(is_legacy_name(&[b'n'; 250]));
        assert!(!is_legacy_name(&[b'n'; 251]) && !is_legacy_name(b"\xff"));
    }

    #[test]
    fn error_codes_round_trip() {
        for problem in Problem::ALL {
            assert_eq!(Problem::from_code(problem.code()), problem);
        }
        assert_eq!(Problem::from_code(200), Problem::Other);
    }

    #[test]
    fn failure_text_is_truncated_and_sanitized() {
        let text = format!("\x1b[2J{}", "é".repeat(TEXT_MAX));
        let bytes = encoded(&Frame::Failed {
            problem: Problem::Other,
            text,
        });
        let Frame::Failed { text, .. } = Frame::read(&mut &bytes[..]).unwrap() else {
            panic!()
        };
        assert!(text.len() <= TEXT_MAX && text.starts_with("?[2Jé"));
    }
}
