//! Errors in the framing of a session.

/// Bytes that are no frame: the stream cannot be read on.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// A frame longer than this side takes.
    #[error("a frame of {len} bytes, where at most {max} are taken")]
    TooLong {
        /// What its head says, bytes.
        len: u32,
        /// What this side takes.
        max: u32,
    },
    /// More beside the payload than is allowed.
    #[error("{0} bytes of extensions")]
    ExtTooLong(u16),
    /// An extension of the wrong length, or twice the same.
    #[error("extension {0} is malformed")]
    Ext(u8),
    /// A kind that is not known, and that must not be skipped.
    #[error("frame kind {0} is not known, and must not be skipped")]
    Unknown(u8),
}
