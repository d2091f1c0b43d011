//! The readiness methods of an async [`Stream`].

use std::io;
use std::task::{Context, Poll};

use tokio::io::{Interest, Ready};
use tokio::task::coop;

use super::Stream;
use crate::error::blocked_error;
use crate::runtime::{ConnectionState, Side, WakerSlot};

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
        let ready = self
            .conn()
            .wait_on([Side::Read, Side::Write], |state| {
                self.readiness(state, interest)
            })
            .await;
        ready.map_err(|blocked| blocked_error(self.conn().peer, blocked))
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
        self.poll_ready((Side::Read, &self.read.slot), Interest::READABLE, cx)
    }

    /// Polls for write readiness. Only the most recent waker passed here or to `poll_write` is
    /// woken.
    ///
    /// # Errors
    /// As [`Stream::ready`].
    pub fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_ready((Side::Write, &self.write.slot), Interest::WRITABLE, cx)
    }

    fn poll_ready(
        &self,
        slot: (Side, &WakerSlot),
        interest: Interest,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let ready = self
            .conn()
            .poll_on(&[slot], cx, |state| self.readiness(state, interest));
        ready.map(|ready| match ready {
            Ok(_) => Ok(()),
            Err(blocked) => Err(blocked_error(self.conn().peer, blocked)),
        })
    }

    fn readiness(&self, state: &mut ConnectionState, interest: Interest) -> Option<Ready> {
        if interest.is_writable() && !self.write.may_write(state.connection()) {
            // Another handle may have used the buffer space that this handle was woken for, so
            // request a new wakeup.
            state.connection().wait_for_room();
        }
        let connection = state.connection();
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
            (Ready::ERROR, interest.is_error() && state.has_failed()),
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
        let mut state = self.conn().lock();
        let is_ready = self.readiness(&mut state, interest).is_some();
        let (arrived, limit) = (
            state.connection().arrived(),
            state.connection().write_limit(),
        );
        drop(state);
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
                let lacks_memory = self.conn().lock().connection().lacks_memory();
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
