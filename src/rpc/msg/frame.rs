//! Encodes and parses frames (docs/spec/RPC.md, "Frames"). Every length is checked before memory is
//! allocated for it.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::ext::{EXT_BYTES_MAX, Ext};
use super::flow::CHUNK_BYTES;
use super::frame_error::FrameError;

/// The size of the fixed frame header in bytes.
pub const HEAD_BYTES: usize = 16;
/// The largest frame payload limit that a side may announce, in bytes.
pub const FRAME_BYTES_MAX: u32 = 16 << 20;
/// The smallest frame payload limit that a side may announce, in bytes.
pub const FRAME_BYTES_MIN: u32 = 64 << 10;

mod flag {
    pub(super) const EXT: u8 = 0x01;
    pub(super) const CRITICAL: u8 = 0x02;
    pub(super) const MORE: u8 = 0x04;
    pub(super) const REFUSED: u8 = 0x08;
}

/// The type of a frame.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Kind {
    /// The sender's identity, which is its first frame.
    Hello,
    /// The start of a request.
    Request,
    /// The start of a response.
    Response,
    /// An error response.
    Error,
    /// The cancellation of a call by its caller.
    Cancel,
    /// A one-way message.
    Oneway,
    /// A request for a PONG.
    Ping,
    /// The response to a PING.
    Pong,
    /// A notice that the sender accepts no new calls.
    GoAway,
    /// A continuation of a body.
    Chunk,
    /// The end of a body.
    End,
    /// Flow control credit for more body data.
    Credit,
}

impl Kind {
    /// All frame kinds, ordered by their wire values.
    pub const ALL: [Kind; 12] = [
        Kind::Hello,
        Kind::Request,
        Kind::Response,
        Kind::Error,
        Kind::Cancel,
        Kind::Oneway,
        Kind::Ping,
        Kind::Pong,
        Kind::GoAway,
        Kind::Chunk,
        Kind::End,
        Kind::Credit,
    ];

    fn of(byte: u8) -> Option<Self> {
        Kind::ALL.get(usize::from(byte)).copied()
    }

    fn byte(self) -> u8 {
        let at = Kind::ALL.iter().position(|kind| *kind == self);
        at.and_then(|at| u8::try_from(at).ok())
            .expect("every kind is in the table of twelve")
    }
}

/// One frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    /// The type of the frame.
    pub kind: Kind,
    /// Whether the body continues in CHUNK and END frames.
    pub more: bool,
    /// In an ERROR frame, whether the call was refused without being executed.
    pub refused: bool,
    /// The method number in a REQUEST or ONEWAY frame, or the status code in an ERROR frame.
    pub method: u16,
    /// The call ID, or 0 for a frame that applies to the connection.
    pub id: u64,
    /// The extensions, such as the deadline and idempotency key.
    pub ext: Ext,
    /// The payload.
    pub payload: Bytes,
}

impl Frame {
    /// Creates a frame with this kind and call ID, and all other fields empty.
    pub fn new(kind: Kind, id: u64) -> Self {
        Frame {
            kind,
            more: false,
            refused: false,
            method: 0,
            id,
            ext: Ext::default(),
            payload: Bytes::new(),
        }
    }

    /// Sets the payload.
    #[must_use]
    pub fn with_payload(mut self, payload: Bytes) -> Self {
        self.payload = payload;
        self
    }

    /// Encodes the frame.
    ///
    /// # Panics
    /// If the payload or the extensions exceed what a frame can hold. The caller must limit both.
    pub fn encode(&self) -> Bytes {
        let ext = 2 + self.ext.encoded_len();
        let mut bytes = BytesMut::with_capacity(HEAD_BYTES + ext + self.payload.len());
        self.put_head_into(&mut bytes);
        bytes.put_slice(&self.payload);
        bytes.freeze()
    }

    /// Appends all of the encoded frame but its payload.
    pub(super) fn put_head_into(&self, bytes: &mut impl BufMut) {
        let ext = self.ext.encode();
        let len = u32::try_from(self.payload.len()).expect("a payload is bounded by the caller");
        let mut flags = 0;
        for (set, bit) in [
            (!ext.is_empty(), flag::EXT),
            (self.more, flag::MORE),
            (self.refused, flag::REFUSED),
        ] {
            flags |= if set { bit } else { 0 };
        }
        bytes.put_u8(self.kind.byte());
        bytes.put_u8(flags);
        bytes.put_u16(self.method);
        bytes.put_u32(len);
        bytes.put_u64(self.id);
        if !ext.is_empty() {
            bytes.put_u16(u16::try_from(ext.len()).expect("extensions are bounded by the caller"));
            bytes.put_slice(&ext);
        }
    }
}

/// An incremental frame parser.
#[derive(Debug)]
pub struct Parser {
    buffer: BytesMut,
    max: u32,
}

/// The lengths declared in a frame's header.
struct Lengths {
    ext: usize,
    payload: usize,
}

impl Parser {
    /// Creates a parser that accepts payloads of up to `max` bytes.
    pub fn new(max: u32) -> Self {
        Parser {
            buffer: BytesMut::new(),
            max,
        }
    }

    /// Changes the payload limit, starting with the next frame.
    pub(super) fn set_max(&mut self, max: u32) {
        self.max = max;
    }

    /// Appends input. To bound memory, call [`Parser::next`] until it yields no frame before
    /// pushing more.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Like [`Parser::push`], but empties `bytes`, and avoids the copy if nothing is buffered.
    pub(super) fn take(&mut self, bytes: &mut BytesMut) {
        if self.buffer.is_empty() {
            std::mem::swap(&mut self.buffer, bytes);
        } else {
            self.buffer.extend_from_slice(bytes);
            bytes.clear();
        }
    }

    /// Takes the buffered input, so that the driver can read more into the same buffer.
    pub(super) fn give_back(&mut self) -> BytesMut {
        std::mem::take(&mut self.buffer)
    }

    /// Returns the number of buffered bytes.
    pub fn buffered_len(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the next complete frame, or `None` if more input is needed. Frames of an unknown
    /// kind are skipped unless they are marked critical.
    ///
    /// # Errors
    /// [`FrameError`] if the input is invalid. The rest of the stream cannot be parsed.
    #[expect(
        clippy::should_implement_trait,
        reason = "`None` means that more input is needed, not the end"
    )]
    pub fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        while let Some(head) = self.head()? {
            let ext_at = HEAD_BYTES + if head.ext > 0 { 2 } else { 0 };
            let whole = ext_at + head.ext + head.payload;
            if self.buffer.len() < whole {
                return Ok(None);
            }
            let mut frame = self.split_frame(whole);
            let (kind, flags) = (frame.get_u8(), frame.get_u8());
            let (method, _, id) = (frame.get_u16(), frame.get_u32(), frame.get_u64());
            let Some(kind) = Kind::of(kind) else {
                if flags & flag::CRITICAL != 0 {
                    return Err(FrameError::Unknown(kind));
                }
                continue;
            };
            frame.advance(ext_at - HEAD_BYTES);
            let ext = Ext::decode(frame.split_to(head.ext))?;
            return Ok(Some(Frame {
                kind,
                more: flags & flag::MORE != 0,
                refused: flags & flag::REFUSED != 0,
                method,
                id,
                ext,
                payload: frame,
            }));
        }
        Ok(None)
    }

    /// Removes the first `len` bytes, which are one frame.
    ///
    /// A payload that shares the input buffer keeps all of it alive. So only a full chunk does,
    /// which is copied into its body before the next read.
    fn split_frame(&mut self, len: usize) -> Bytes {
        if len >= CHUNK_BYTES && Kind::of(self.buffer[0]) == Some(Kind::Chunk) {
            return self.buffer.split_to(len).freeze();
        }
        let frame = Bytes::copy_from_slice(&self.buffer[..len]);
        self.buffer.advance(len);
        frame
    }

    /// Returns the lengths of the first frame, or `None` if its header is incomplete. An oversized
    /// frame is rejected without waiting for its payload.
    fn head(&self) -> Result<Option<Lengths>, FrameError> {
        let Some((head, rest)) = self.buffer.split_first_chunk::<HEAD_BYTES>() else {
            return Ok(None);
        };
        let (flags, mut len) = (head[1], &head[4..8]);
        let len = len.get_u32();
        if len > self.max {
            return Err(FrameError::TooLong { len, max: self.max });
        }
        let payload = usize::try_from(len).unwrap_or(usize::MAX);
        if flags & flag::EXT == 0 {
            return Ok(Some(Lengths { ext: 0, payload }));
        }
        let Some((ext, _)) = rest.split_first_chunk::<2>() else {
            return Ok(None);
        };
        let ext = u16::from_be_bytes(*ext);
        if usize::from(ext) > EXT_BYTES_MAX || ext == 0 {
            return Err(FrameError::ExtTooLong(ext));
        }
        let ext = usize::from(ext);
        Ok(Some(Lengths { ext, payload }))
    }
}
