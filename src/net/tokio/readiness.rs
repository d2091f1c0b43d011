//! The readiness methods of an async [`Stream`]. The simulated stream compiles this file too.

use std::io;
use std::task::{Context, Poll};

use aqueduct_proto::connection::Connection;
use tokio::io::{Interest, Ready};
use tokio::task::coop;

use super::Stream;
use crate::runtime::Side;

impl Stream {
    /// Waits for any of the requested readiness states.
    ///
    /// Readiness can be spurious, and persists until an operation returns `WouldBlock`.
    ///
    /// # Errors
    /// If the event loop has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        self.wait_until(|connection| self.readiness(connection, interest))
            .await
    }

    /// Waits until the stream may be readable.
    ///
    /// # Errors
    /// If the event loop has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn readable(&self) -> io::Result<()> {
        self.ready(Interest::READABLE).await.map(drop)
    }

    /// Waits until the stream may be writable.
    ///
    /// # Errors
    /// If the event loop has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn writable(&self) -> io::Result<()> {
        self.ready(Interest::WRITABLE).await.map(drop)
    }

    /// Polls for read readiness. Only the most recent waker passed here or to `poll_read` is woken.
    ///
    /// # Errors
    /// As [`Stream::ready`].
    pub fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_ready(Side::Read, Interest::READABLE, cx)
    }

    /// Polls for write readiness. Only the most recent waker passed here or to `poll_write` is
    /// woken.
    ///
    /// # Errors
    /// As [`Stream::ready`].
    pub fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_ready(Side::Write, Interest::WRITABLE, cx)
    }

    fn poll_ready(
        &self,
        side: Side,
        interest: Interest,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_until(side, cx, |it| self.readiness(it, interest).map(drop))
    }

    fn readiness(&self, connection: &mut Connection, interest: Interest) -> Option<Ready> {
        if interest.is_writable() && !self.write.may_write(connection) {
            // Another handle may have used the buffer space that this handle was woken for, so
            // request a new wakeup.
            connection.wait_for_room();
        }
        let states = [
            (
                Ready::READABLE,
                interest.is_readable() && self.read.may_read(connection),
            ),
            (
                Ready::READ_CLOSED,
                interest.is_readable() && connection.is_read_ended(),
            ),
            (
                Ready::WRITABLE,
                interest.is_writable() && self.write.may_write(connection),
            ),
            (
                Ready::WRITE_CLOSED,
                interest.is_writable() && connection.is_ended(),
            ),
            (Ready::ERROR, interest.is_error() && connection.is_failed()),
        ];
        let seen = states.into_iter().filter(|(_, is_set)| *is_set);
        let ready = seen.fold(Ready::EMPTY, |all, (flag, _)| all | flag);
        (!ready.is_empty()).then_some(ready)
    }

    /// Calls `io` if the stream is ready, and clears the readiness if it returns `WouldBlock`.
    ///
    /// # Errors
    /// `WouldBlock` if the stream is not ready, or the error of `io`.
    pub fn try_io<R>(
        &self,
        interest: Interest,
        io: impl FnOnce() -> io::Result<R>,
    ) -> io::Result<R> {
        let (is_ready, arrived, limit) = self.with_connection(|it| {
            (
                self.readiness(it, interest).is_some(),
                it.arrived(),
                it.write_limit(),
            )
        })?;
        if !is_ready {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let outcome = io();
        let blocks = |error: &io::Error| error.kind() == io::ErrorKind::WouldBlock;
        if outcome.as_ref().is_err_and(blocks) {
            if interest.is_readable() {
                self.read.clear_ready_at(arrived);
            }
            if interest.is_writable() {
                // If the write was refused for lack of memory, do not wait for the write limit to
                // change. Memory can be freed while that limit stays the same.
                let lacks_memory = self.with_connection(|it| it.lacks_memory())?;
                self.write
                    .clear_ready_at(if lacks_memory { u64::MAX } else { limit });
            }
        }
        outcome
    }

    /// Calls `io` whenever the stream is ready, until it returns something other than `WouldBlock`.
    ///
    /// # Errors
    /// As [`Stream::ready`], or the error of `io`.
    ///
    /// # Cancel safety
    /// Cancelling loses no result of `io`.
    pub async fn async_io<R>(
        &self,
        interest: Interest,
        mut io: impl FnMut() -> io::Result<R>,
    ) -> io::Result<R> {
        loop {
            coop::consume_budget().await;
            self.ready(interest).await?;
            match self.try_io(interest, &mut io) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                outcome => return outcome,
            }
        }
    }
}
