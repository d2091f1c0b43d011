//! Ending well: was everything delivered, and what if the process ends first?

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use aqueduct_proto::error::CloseReason;

use super::Stream;
use super::delivery::{Delivered, wait};
use super::error::{StreamError, failed, of_blocked};
use crate::runtime::{self, Blocked};

/// A stream that was closed with everything delivered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Closed {
    /// Bytes written over the stream's life, all of them acknowledged.
    pub acked: u64,
    /// Whether the peer's application was known to have read them all.
    pub read_by_peer: bool,
}

/// Why [`Stream::close`] cannot say that everything was delivered.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CloseError {
    /// The time was over first. Delivery goes on in the background.
    #[error("peer {peer} has acknowledged {acked} of {written} bytes in time")]
    TimedOut {
        /// The peer.
        peer: SocketAddr,
        /// Bytes acknowledged.
        acked: u64,
        /// Bytes written.
        written: u64,
    },
    /// The connection failed; what was not acknowledged may be lost.
    #[error("peer {peer} {reason}")]
    Failed {
        /// The peer.
        peer: SocketAddr,
        /// What happened.
        reason: CloseReason,
    },
}

impl From<CloseError> for io::Error {
    fn from(error: CloseError) -> Self {
        let kind = match &error {
            CloseError::TimedOut { .. } => io::ErrorKind::TimedOut,
            CloseError::Failed { reason, .. } => reason.kind(),
        };
        io::Error::new(kind, error)
    }
}

impl Stream {
    /// Waits until everything written so far is delivered, for at most `timeout`. The peer may hold the acknowledgement
    /// of a short message back for its `max_ack_delay`, to send it with an answer.
    ///
    /// # Errors
    /// `TimedOut` if it is not; the connection's own error, without taking it, if it failed first;
    /// `NotConnected` if both sides have finished and the peer had not reported everything as read: it
    /// has everything, but will report no more.
    pub fn wait_delivered(&self, what: Delivered, timeout: Duration) -> io::Result<()> {
        let conn = self.conn();
        match wait(conn, what, timeout) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(reason)) => Err(failed(conn.peer, reason)),
            Err(Blocked::LoopEnded) => Err(of_blocked(conn.peer, Blocked::LoopEnded)),
            Err(_) => Err(StreamError::Undelivered { peer: conn.peer }.into()),
        }
    }

    /// Shuts the writing side down, waits for at most `timeout` until everything is acknowledged, and
    /// lets the stream go.
    ///
    /// # Errors
    /// See [`CloseError`]. Whatever it says, this handle is gone; after `TimedOut` the rest is delivered
    /// in the background as if the stream had been dropped.
    pub fn close(self, timeout: Duration) -> Result<Closed, CloseError> {
        let conn = self.conn();
        conn.with(|state, _| state.connection().shutdown_write());
        let outcome = wait(conn, Delivered::Acked, timeout);
        how_it_ended(conn, outcome)
    }
}

/// What a close found: everything acknowledged, or why not.
pub(super) fn how_it_ended(
    conn: &runtime::ConnectionRef,
    outcome: Result<Result<(), CloseReason>, Blocked>,
) -> Result<Closed, CloseError> {
    let peer = conn.peer;
    let mut state = conn.lock();
    let info = state.connection().info(runtime::now());
    match outcome {
        Ok(Ok(())) => Ok(Closed {
            acked: info.bytes_acked,
            read_by_peer: state.connection().is_all_read_by_peer(),
        }),
        Ok(Err(reason)) => Err(CloseError::Failed { peer, reason }),
        Err(Blocked::LoopEnded) => Err(CloseError::Failed {
            peer,
            reason: CloseReason::LoopEnded,
        }),
        Err(_) => Err(CloseError::TimedOut {
            peer,
            acked: info.bytes_acked,
            written: info.bytes_written,
        }),
    }
}
