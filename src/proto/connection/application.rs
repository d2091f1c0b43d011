//! The application's calls: write, read and shutdown. docs/spec/BEHAVIOR.md specifies their results.

use std::time::Duration;

use bytes::Bytes;

use super::{Connection, Phase};
use crate::config::Keepalive;
use crate::error::CloseReason;
use crate::stream::{NoData, Source, Unwritten};
use crate::time::Time;

/// The reason why a write failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError {
    /// The send buffer is full, or the handshake is still in progress. No data was accepted.
    #[error("the send buffer is full")]
    Blocked,
    /// This side has shut down writing, or the connection has ended and the reason was reported.
    #[error("the stream is closed for writing")]
    Closed,
    /// The connection failed. This is reported once.
    #[error(transparent)]
    Failed(CloseReason),
}

/// The reason why a read failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// No data is available yet.
    #[error("nothing to read yet")]
    Blocked,
    /// The connection failed, and all data before the failure has been read. Normally only one read
    /// reports the failure. Every read reports it in secure mode, or if received data was
    /// discarded.
    #[error(transparent)]
    Failed(CloseReason),
}

impl Connection {
    /// Queues data for sending, and returns the number of bytes accepted. That is 0 only for an
    /// empty slice.
    ///
    /// # Errors
    /// [`WriteError`] if the buffer is full, writing is shut down, or the connection has failed.
    pub fn write(&mut self, data: &[u8]) -> Result<usize, WriteError> {
        self.write_from(Source::Copied(data))
    }

    /// Like [`Connection::write`], but keeps a reference to `data` until it is acknowledged,
    /// instead of copying it. Short slices are still copied.
    ///
    /// # Errors
    /// As [`Connection::write`].
    pub fn write_bytes(&mut self, data: &Bytes) -> Result<usize, WriteError> {
        self.write_from(Source::Shared(data))
    }

    #[inline(always)]
    fn write_from(&mut self, source: Source<'_>) -> Result<usize, WriteError> {
        let (buffers, path) = self.sending();
        let written = buffers.write(source, path);
        written.map_err(|why| match why {
            Unwritten::Closed => self.write_refusal(),
            Unwritten::Blocked => WriteError::Blocked,
            Unwritten::NoMemory => {
                self.arm_housekeeping(self.latest);
                WriteError::Blocked
            }
        })
    }

    /// Returns whether a write was refused because the endpoint's memory budget is exhausted. A
    /// timer will signal when to retry.
    pub fn lacks_memory(&self) -> bool {
        self.buffers.sender.lacks_memory()
    }

    /// Returns the connection's failure if it is still unreported, and otherwise `Closed`.
    fn write_refusal(&mut self) -> WriteError {
        match self.ending.report() {
            Some(reason) if reason != CloseReason::ReadSideGone => WriteError::Failed(reason),
            _ => WriteError::Closed,
        }
    }

    /// Copies received data into `buf`. Returns `Ok(0)` for an empty slice, and at the end of the
    /// stream.
    ///
    /// # Errors
    /// [`ReadError`] if no data is available yet, or the connection has failed.
    pub fn read(&mut self, buf: &mut [u8]) -> Result<usize, ReadError> {
        if buf.is_empty() {
            return Ok(0);
        }
        let read = self.buffers.receiver.read(buf);
        self.on_read(read)
    }

    /// Like [`Connection::read`], but passes up to `max` bytes to `put`, in parts. Their
    /// destination thus need not be initialized.
    ///
    /// # Errors
    /// As [`Connection::read`].
    pub fn read_parts(&mut self, max: usize, put: impl FnMut(&[u8])) -> Result<usize, ReadError> {
        if max == 0 {
            return Ok(0);
        }
        let read = self.buffers.receiver.read_parts(max, put);
        self.on_read(read)
    }

    #[inline]
    fn on_read(&mut self, read: Result<usize, NoData>) -> Result<usize, ReadError> {
        match read {
            Ok(read) => {
                self.recheck_stall(self.latest);
                Ok(read)
            }
            Err(why) => self.read_nothing(why),
        }
    }

    /// Like [`Connection::read`], but returns up to `max` bytes as a `Bytes`.
    ///
    /// A large contiguous run of data shares the buffer that it was received into. Other data is
    /// copied, as is all data under memory pressure.
    ///
    /// # Errors
    /// As [`Connection::read`].
    pub fn read_bytes(&mut self, max: usize) -> Result<Bytes, ReadError> {
        if max == 0 {
            return Ok(Bytes::new());
        }
        match self.buffers.read_bytes(max) {
            Ok(read) => {
                self.recheck_stall(self.latest);
                Ok(read)
            }
            Err(why) => self.read_nothing(why).map(|_| Bytes::new()),
        }
    }

    /// Like [`Connection::read`], but does not consume the data.
    ///
    /// # Errors
    /// As [`Connection::read`].
    pub fn peek(&mut self, buf: &mut [u8]) -> Result<usize, ReadError> {
        if buf.is_empty() {
            return Ok(0);
        }
        self.buffers
            .receiver
            .peek(buf)
            .or_else(|why| self.read_nothing(why))
    }

    /// Returns the result of a read that has found no data.
    fn read_nothing(&mut self, why: NoData) -> Result<usize, ReadError> {
        match why {
            NoData::Blocked => {
                self.reach.on_read_blocked();
                Err(ReadError::Blocked)
            }
            NoData::End => Ok(0),
            NoData::Truncated(cause) => {
                let reason = cause.reason();
                if self.ending.reason() == Some(&reason) {
                    self.ending.report();
                }
                Err(ReadError::Failed(reason))
            }
            NoData::Reset => {
                // In secure mode, every read repeats the failure. An attacker can cause a failure,
                // so it must never look like the end of the stream.
                let lasting = self.ending.reason().filter(|_| self.is_secure()).cloned();
                let failure = self.ending.report().or(lasting);
                failure.map_or(Ok(0), |reason| Err(ReadError::Failed(reason)))
            }
        }
    }

    /// Queues a FIN after all written data. Further calls have no effect.
    pub fn shutdown_write(&mut self) {
        self.ending.on_shutdown();
        self.pending.wake(self.buffers.sender.shutdown());
    }

    /// Shuts down reading. Reads return the data already buffered and then `Ok(0)`. Later data is
    /// acknowledged and discarded.
    pub fn shutdown_read(&mut self) {
        self.pending.wake(self.buffers.receiver.shutdown());
    }

    /// Returns and clears the pending error, like `SO_ERROR`.
    pub fn take_error(&mut self) -> Option<CloseReason> {
        self.ending.report()
    }

    /// Sets keep-alive, or turns it off.
    pub fn set_keepalive(&mut self, now: Time, keepalive: Option<Keepalive>) {
        self.reach.set_keepalive(now, keepalive, &mut self.timers);
    }

    /// Returns the keep-alive probes in force, which are those of the peer timeout if one is set.
    pub fn keepalive(&self) -> Option<Keepalive> {
        self.reach.keepalive()
    }

    /// Sets the user timeout, or turns it off.
    pub fn set_user_timeout(&mut self, now: Time, timeout: Option<Duration>) {
        let since = self.is_in_flight().then_some(now);
        self.reach
            .set_user_timeout(timeout, since, &mut self.timers);
    }

    /// Returns the user timeout.
    pub fn user_timeout(&self) -> Option<Duration> {
        self.reach.user_timeout()
    }

    /// Sends a PROBE, which asks the peer for an immediate acknowledgement.
    pub fn probe(&mut self) {
        if self.phase == Phase::Open {
            self.reach.request_probe();
        }
    }

    /// Returns whether `read` would return without blocking.
    #[inline]
    pub fn is_readable(&self) -> bool {
        self.buffers.receiver.is_readable()
    }

    /// Returns the number of bytes received in order and not yet read.
    pub fn unread(&self) -> usize {
        self.buffers.receiver.unread()
    }

    /// Returns the total number of bytes received in order, whether read or not.
    pub fn arrived(&self) -> u64 {
        self.buffers.receiver.rcv_nxt().get()
    }

    /// Returns the stream offset up to which writes fit into the send buffer. It changes when data
    /// is acknowledged or the buffer is resized.
    pub fn write_limit(&self) -> u64 {
        self.buffers
            .sender
            .snd_una()
            .plus_len(self.buffers.sender.buffer().capacity())
            .get()
    }

    /// Signals that the application has been woken for new data, and will probably respond.
    ///
    /// The ACK of a small packet then waits up to 1 ms for the response, even if the peer requested
    /// an immediate ACK.
    #[inline]
    pub fn await_answer(&mut self, now: Time) {
        self.acks.hold(now);
    }

    /// Returns whether no more data will arrive, because the peer sent its FIN, reading was shut
    /// down, or the connection failed. Buffered data may still be unread.
    #[inline]
    pub fn is_read_ended(&self) -> bool {
        self.buffers.receiver.is_ended()
    }

    /// Returns whether both directions have ended, like `EPOLLHUP`.
    pub fn is_ended(&self) -> bool {
        self.ending.is_failed() || (self.buffers.sender.is_closed() && self.is_read_ended())
    }

    /// Requests an event when the connection becomes writable, as if a write had been blocked.
    pub fn wait_for_room(&mut self) {
        self.buffers.sender.wait_for_room();
    }

    /// Returns true if a third of the send buffer is free, as in Linux TCP, or if a write would
    /// fail at once.
    pub fn is_writable(&self) -> bool {
        self.buffers.sender.is_writable(|| self.send_conditions())
    }
}
