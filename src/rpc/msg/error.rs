//! The errors of calls, and whether a failed call may have been executed.

use super::hello::Mismatch;

/// The [`Status`] codes used by the RPC layer. Application codes start at 256.
pub mod code {
    /// There are too many concurrent calls.
    pub const OVERLOADED: u16 = 1;
    /// No such method.
    pub const UNKNOWN_METHOD: u16 = 2;
    /// The deadline expired before the call started.
    pub const DEADLINE: u16 = 3;
    /// The server is shutting down.
    pub const GOING_AWAY: u16 = 4;
    /// The body is too large.
    pub const TOO_LARGE: u16 = 5;
    /// The client has already acknowledged the response for this idempotency key.
    pub const STALE: u16 = 6;
    /// The server has no record for the idempotency key, or no longer has its response.
    pub const SESSION_EXPIRED: u16 = 7;
    /// The handler panicked.
    pub const PANICKED: u16 = 8;
    /// The body could not be decoded.
    pub const MALFORMED: u16 = 9;
    /// A call with the same idempotency key is currently executing.
    pub const IN_PROGRESS: u16 = 10;
    /// The first code available to applications.
    pub const APPLICATION: u16 = 256;
}

/// An error returned by the peer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the peer returned error {code}: {text}")]
pub struct Status {
    /// A value from [`code`], or an application code of 256 or above.
    pub code: u16,
    /// A human-readable message.
    pub text: String,
    /// Whether this attempt was refused without being executed. An earlier attempt may still have
    /// been executed, so use [`RpcError::maybe_executed`] to decide whether to retry.
    pub refused: bool,
}

/// The maximum length of a status text on the wire, in bytes. Longer texts are truncated.
pub(super) const TEXT_BYTES_MAX: usize = 1_024;

impl Status {
    /// Creates an error from a handler that has run.
    pub fn new(code: u16, text: impl Into<String>) -> Self {
        Status {
            code,
            text: text.into(),
            refused: false,
        }
    }

    /// Creates a status for a call that was refused without being executed.
    pub fn refused(code: u16, text: impl Into<String>) -> Self {
        Status {
            refused: true,
            ..Status::new(code, text)
        }
    }

    /// Returns whether the call may have been executed. If it was refused because of its
    /// idempotency key, there was an earlier attempt, which may have been executed.
    pub(super) fn maybe_executed(&self) -> bool {
        let is_known = [code::IN_PROGRESS, code::STALE, code::SESSION_EXPIRED].contains(&self.code);
        !self.refused || is_known
    }

    /// Returns the text, truncated at a character boundary to fit in a frame.
    pub(super) fn short_text(&self) -> &str {
        &self.text[..self.text.floor_char_boundary(TEXT_BYTES_MAX)]
    }
}

/// Decodes a text from the peer, truncated to [`TEXT_BYTES_MAX`].
pub(super) fn decode_text(payload: &[u8]) -> String {
    let payload = &payload[..payload.len().min(TEXT_BYTES_MAX)];
    let text = Status::new(0, String::from_utf8_lossy(payload));
    // Truncate again, because replacing invalid UTF-8 can lengthen the text.
    text.short_text().to_owned()
}

/// The reason why a call failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RpcError {
    /// The connection failed before any part of the call was sent.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The connection failed after sending. The call may have been executed.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// The deadline passed without a response.
    #[error("the request timed out")]
    Deadline {
        /// Whether the call may have been executed.
        maybe_executed: bool,
    },
    /// The caller cancelled the call.
    #[error("cancelled")]
    Cancelled {
        /// Whether the call may have been executed.
        maybe_executed: bool,
    },
    /// The peer returned an error.
    #[error(transparent)]
    Remote(Status),
    /// Too many outgoing calls are already awaiting responses. Nothing was sent.
    #[error("too many concurrent calls")]
    Overloaded,
    /// The peer's identity does not match. Nothing was executed.
    #[error("handshake failed: {0}")]
    WrongPeer(Mismatch),
    /// The peer accepts no new calls. This call was not executed.
    #[error("the peer accepts no new calls: {0}")]
    Closed(String),
    /// The request or the response exceeds the size limit.
    #[error("the body exceeds the limit of {max} bytes")]
    TooLarge {
        /// The limit in bytes.
        max: usize,
        /// Whether the call may have been executed, as when the response was too large.
        maybe_executed: bool,
    },
    /// The peer violated the protocol.
    #[error("the peer violated the RPC protocol: {0}")]
    Protocol(String),
}

impl RpcError {
    /// Returns whether the call may have been executed. `false` guarantees that it was not and
    /// never will be.
    pub fn maybe_executed(&self) -> bool {
        match self {
            RpcError::NotSent(_)
            | RpcError::Overloaded
            | RpcError::WrongPeer(_)
            | RpcError::Closed(_) => false,
            RpcError::Unknown(_) | RpcError::Protocol(_) => true,
            RpcError::Remote(status) => status.maybe_executed(),
            RpcError::Deadline { maybe_executed }
            | RpcError::Cancelled { maybe_executed }
            | RpcError::TooLarge { maybe_executed, .. } => *maybe_executed,
        }
    }

    /// Returns whether the call can safely be retried without an idempotency key.
    pub fn is_retry_safe(&self) -> bool {
        !self.maybe_executed()
    }
}

/// Returns the refusal for a request whose body could not be read.
pub(super) fn body_refused(error: &RpcError) -> Status {
    let code = match error {
        RpcError::TooLarge { .. } => code::TOO_LARGE,
        _ => code::MALFORMED,
    };
    Status::refused(code, error.to_string())
}

/// Returns the refusal for a call that was cancelled or timed out while it waited for a handler.
pub(super) fn expired_in_queue() -> Status {
    Status::refused(code::OVERLOADED, "no handler was free in time")
}

pub(super) fn unknown_method(method: u16) -> Status {
    Status::refused(code::UNKNOWN_METHOD, format!("unknown method {method}"))
}

/// Returns the error for a body whose sender has stalled.
pub(super) fn stall_error() -> RpcError {
    RpcError::Deadline {
        maybe_executed: true,
    }
}

/// Returns the error response for a call whose handler has panicked.
pub(super) fn handler_panicked() -> Status {
    Status::new(code::PANICKED, "the handler panicked")
}
