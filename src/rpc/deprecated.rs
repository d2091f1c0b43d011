//! Deprecated aliases of methods that have been renamed.

use std::time::Duration;

use aqueduct_proto::time::Time;
use bytes::Bytes;

use crate::detect::{Heartbeats, PauseGuard};
use crate::msg::{Backoff, BodyReader, IdemKey, Parser, RpcError, Sequencer, Session};

impl<N: Ord + Clone> Heartbeats<N> {
    /// The former name of [`Heartbeats::on_heartbeat`].
    #[deprecated(note = "renamed to `on_heartbeat`")]
    pub fn heard(&mut self, now: Time, node: &N, incarnation: u64) -> bool {
        self.on_heartbeat(now, node, incarnation)
    }
}

impl PauseGuard {
    /// The former name of [`PauseGuard::on_wakeup`].
    #[deprecated(note = "renamed to `on_wakeup`")]
    pub fn awake(&mut self, now: Time) -> Option<Duration> {
        self.on_wakeup(now)
    }
}

impl Backoff {
    /// The former name of [`Backoff::next_delay`].
    #[deprecated(note = "renamed to `next_delay`")]
    pub fn next_pause(&mut self) -> Duration {
        self.next_delay()
    }
}

impl BodyReader {
    /// The former name of [`BodyReader::next_chunk`].
    ///
    /// # Errors
    /// The call's error.
    #[deprecated(note = "renamed to `next_chunk`")]
    pub fn next_piece(&mut self) -> Result<Option<Bytes>, RpcError> {
        self.next_chunk()
    }
}

impl Parser {
    /// The former name of [`Parser::buffered_len`].
    #[deprecated(note = "renamed to `buffered_len`")]
    pub fn held(&self) -> usize {
        self.buffered_len()
    }
}

impl Sequencer {
    /// The former name of [`Sequencer::retry_key`].
    #[deprecated(note = "renamed to `retry_key`")]
    pub fn again(&self, key: &IdemKey) -> IdemKey {
        self.retry_key(key)
    }

    /// The former name of [`Sequencer::on_response`].
    #[deprecated(note = "renamed to `on_response`")]
    pub fn on_answer(&mut self, key: &IdemKey) {
        self.on_response(key);
    }
}

impl Session {
    /// The former name of [`Session::with_hello_deadline`].
    #[deprecated(note = "renamed to `with_hello_deadline`")]
    #[must_use]
    pub fn with_greeting_by(self, at: Time) -> Self {
        self.with_hello_deadline(at)
    }

    /// The former name of [`Session::with_refusal`].
    #[deprecated(note = "renamed to `with_refusal`")]
    #[must_use]
    pub fn turning_away(self, why: &str) -> Self {
        self.with_refusal(why)
    }

    /// The former name of [`Session::go_away_reason`].
    #[deprecated(note = "renamed to `go_away_reason`")]
    pub fn peer_leaves(&self) -> Option<&str> {
        self.go_away_reason()
    }

    /// The former name of [`Session::buffered_len`].
    #[deprecated(note = "renamed to `buffered_len`")]
    pub fn held(&self) -> usize {
        self.buffered_len()
    }

    /// The former name of [`Session::body_capacity`].
    #[deprecated(note = "renamed to `body_capacity`")]
    pub fn body_room(&self, id: u64) -> Option<usize> {
        self.body_capacity(id)
    }

    /// The former name of [`Session::on_peer_activity`].
    #[deprecated(note = "renamed to `on_peer_activity`")]
    pub fn on_heard(&mut self, at: Time) {
        self.on_peer_activity(at);
    }
}

#[cfg(feature = "tokio")]
mod tokio {
    use super::{Bytes, Duration, RpcError};
    use crate::msg::tokio::{BodyReader, BodyWriter, RpcClient};

    impl BodyReader {
        /// The former name of [`BodyReader::next_chunk`].
        ///
        /// # Errors
        /// The call's error.
        ///
        /// # Cancel safety
        /// This method is cancel safe.
        #[deprecated(note = "renamed to `next_chunk`")]
        pub async fn next_piece(&mut self) -> Result<Option<Bytes>, RpcError> {
            self.next_chunk().await
        }

        /// The former name of [`BodyReader::is_buffered`].
        #[deprecated(note = "renamed to `is_buffered`")]
        #[doc(hidden)]
        pub fn is_here(&self) -> bool {
            self.is_buffered()
        }
    }

    impl BodyWriter {
        /// The former name of [`BodyWriter::with_timeout`].
        #[deprecated(note = "renamed to `with_timeout`")]
        #[doc(hidden)]
        pub fn with_patience(self, timeout: Duration) -> Self {
            self.with_timeout(timeout)
        }
    }

    impl RpcClient {
        /// The former name of [`RpcClient::send_ping`].
        #[deprecated(note = "renamed to `send_ping`")]
        #[doc(hidden)]
        pub fn prod(&self) {
            self.send_ping();
        }
    }
}
