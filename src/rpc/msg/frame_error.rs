//! Errors in the framing of a session.

/// An invalid frame, after which the stream cannot be parsed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The payload exceeds the limit.
    #[error("the frame has {len} bytes; the limit is {max}")]
    TooLong {
        /// The declared length in bytes.
        len: u32,
        /// The limit in bytes.
        max: u32,
    },
    /// The extensions exceed their limit.
    #[error("the frame has {0} bytes of extensions; the limit is 8192")]
    ExtTooLong(u16),
    /// An extension has the wrong length or occurs twice.
    #[error("extension {0} is malformed")]
    Ext(u8),
    /// A frame of an unknown kind is marked critical, so it cannot be skipped.
    #[error("unknown critical frame kind {0}")]
    Unknown(u8),
}
