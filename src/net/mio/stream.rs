//! [`Stream`]: non-blocking reads and writes in a mio event loop.

use std::fmt;
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll};

use aqueduct_proto::config::Config;
use aqueduct_proto::connection::{Connection, Info, ReadError, WriteError};
use aqueduct_proto::crypto::PeerKey;
use mio::event::Source;
use mio::{Interest, Registry, Token};

use super::notifier::{Readiness, StreamReadiness};
use crate::Stream as Blocking;
use crate::connect::handshake_result;
use crate::copy::{WriteStep, read_rest, read_step, write_rest};
use crate::error::{StreamError, blocked_error, read_error, write_error};
use crate::runtime::{self, Blocked, ConnectionRef, ConnectionState, Side};
use crate::stream::begin;

/// A non-blocking stream, like `mio::net::TcpStream`.
///
/// Register it, and read or write until `WouldBlock` after each event. See the [module](super).
pub struct Stream {
    inner: Blocking,
    read: Readiness,
    write: Readiness,
}

impl Stream {
    /// Starts connecting from a new UDP socket.
    ///
    /// When the stream becomes writable, [`Stream::take_error`] reports a failure, and
    /// [`Stream::peer_addr`] succeeds if it is connected.
    ///
    /// # Errors
    /// If the address is invalid or no socket can be opened.
    pub fn connect(addr: SocketAddr) -> io::Result<Stream> {
        Stream::connect_with(addr, &Config::default())
    }

    /// Like [`Stream::connect`], with a configuration.
    ///
    /// # Errors
    /// As [`Stream::connect`], or `InvalidInput` for an invalid configuration.
    pub fn connect_with(addr: SocketAddr, config: &Config) -> io::Result<Stream> {
        let config = Arc::new(config.clone());
        let owner = begin(&runtime::common()?, addr, &config)?;
        let stream = Stream::from_std(Blocking::from_owner(owner, &config))?;
        stream.read.clear();
        stream.write.clear();
        let waits = [(Side::Read, &stream.read), (Side::Write, &stream.write)];
        for (side, readiness) in waits {
            let mut cx = Context::from_waker(&readiness.waker);
            let opened =
                stream
                    .conn()
                    .poll_on(&[(side, &readiness.slot)], &mut cx, handshake_result);
            if opened.is_ready() {
                readiness.set();
            }
        }
        Ok(stream)
    }

    /// Converts a blocking stream. Other handles to that stream are unaffected.
    ///
    /// # Errors
    /// If the process is out of file descriptors.
    pub fn from_std(stream: Blocking) -> io::Result<Stream> {
        Ok(Stream::with_readiness(stream, StreamReadiness::new()?))
    }

    pub(super) fn with_readiness(
        inner: Blocking,
        StreamReadiness { read, write }: StreamReadiness,
    ) -> Stream {
        Stream { inner, read, write }
    }

    fn conn(&self) -> &ConnectionRef {
        self.inner.conn()
    }

    /// Returns the peer's address.
    ///
    /// # Errors
    /// `NotConnected` if the connection is not yet established, was reset or has failed.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        if !self.conn().inspect(|state| state.connection().is_open()) {
            let peer = self.conn().peer;
            return Err(StreamError::NotConnected { peer }.into());
        }
        self.inner.peer_addr()
    }

    /// Returns the local address.
    ///
    /// # Errors
    /// Never fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    /// Shuts down reading, writing or both. See [`crate::Stream::shutdown`].
    ///
    /// # Errors
    /// `NotConnected` if the connection was reset or has failed.
    pub fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        self.inner.shutdown(how)
    }

    /// Sends every write at once if `nodelay` is true. See [`crate::Stream::set_nodelay`].
    ///
    /// # Errors
    /// Never fails.
    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        self.inner.set_nodelay(nodelay)
    }

    /// Returns the value of `nodelay`.
    ///
    /// # Errors
    /// Never fails.
    pub fn nodelay(&self) -> io::Result<bool> {
        self.inner.nodelay()
    }

    /// Sets the IP time-to-live (IPv6 hop limit) for all streams that share the UDP socket.
    ///
    /// # Errors
    /// If the system rejects the value.
    pub fn set_ttl(&self, ttl: u32) -> io::Result<()> {
        self.inner.set_ttl(ttl)
    }

    /// Returns the IP time-to-live (IPv6 hop limit).
    ///
    /// # Errors
    /// If the system cannot read the option.
    pub fn ttl(&self) -> io::Result<u32> {
        self.inner.ttl()
    }

    /// Returns and clears the pending error, like `SO_ERROR`.
    ///
    /// # Errors
    /// Never fails.
    pub fn take_error(&self) -> io::Result<Option<io::Error>> {
        self.inner.take_error()
    }

    /// Returns the key that the peer has authenticated with, in secure mode.
    pub fn peer_key(&self) -> Option<PeerKey> {
        self.inner.peer_key()
    }

    /// Returns the connection's statistics, like `TCP_INFO`.
    pub fn info(&self) -> Info {
        self.inner.info()
    }

    /// Copies available data without consuming it or waiting.
    ///
    /// # Errors
    /// `WouldBlock` if there is none, or the connection's error.
    pub fn peek(&self, buf: &mut [u8]) -> io::Result<usize> {
        self.reading(|connection| connection.peek(buf))
    }

    fn reading(
        &self,
        mut read: impl FnMut(&mut Connection) -> Result<usize, ReadError>,
    ) -> io::Result<usize> {
        let outcome = self.attempt(Side::Read, &self.read, |state| {
            let outcome = read(state.connection());
            (outcome != Err(ReadError::Blocked)).then_some(outcome)
        });
        let peer = self.conn().peer;
        match outcome {
            Ok(outcome) => outcome.map_err(|error| read_error(peer, error)),
            Err(blocked) => Err(blocked_error(peer, blocked)),
        }
    }

    fn writing(
        &self,
        mut write: impl FnMut(&mut Connection) -> Result<usize, WriteError>,
    ) -> io::Result<usize> {
        let outcome = self.attempt(Side::Write, &self.write, |state| {
            let outcome = state.write(&mut write);
            (outcome != Err(WriteError::Blocked)).then_some(outcome)
        });
        let peer = self.conn().peer;
        match outcome {
            Ok(outcome) => outcome.map_err(|error| write_error(peer, error)),
            Err(blocked) => Err(blocked_error(peer, blocked)),
        }
    }

    /// Calls `attempt`. If it would block, clears the readiness until the connection's next wakeup.
    fn attempt<T>(
        &self,
        side: Side,
        readiness: &Readiness,
        mut attempt: impl FnMut(&mut ConnectionState) -> Option<T>,
    ) -> Result<T, Blocked> {
        let conn = self.conn();
        match conn.try_on(&mut attempt) {
            Err(Blocked::Nonblocking) => {}
            outcome => return outcome,
        }
        readiness.clear();
        let mut cx = Context::from_waker(&readiness.waker);
        match conn.poll_on(&[(side, &readiness.slot)], &mut cx, attempt) {
            Poll::Pending => Err(Blocked::Nonblocking),
            Poll::Ready(outcome) => {
                readiness.set();
                outcome
            }
        }
    }
}

impl Read for Stream {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        (&*self).read(buf)
    }

    fn read_vectored(&mut self, bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        (&*self).read_vectored(bufs)
    }
}

impl Read for &Stream {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.read_vectored(&mut [IoSliceMut::new(buf)])
    }

    fn read_vectored(&mut self, bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        let first = self.reading(|connection| read_step(connection, bufs, 0))?;
        Ok(read_rest(self.conn(), bufs, first))
    }
}

impl Write for Stream {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        (&*self).write(buf)
    }

    fn write_vectored(&mut self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        (&*self).write_vectored(bufs)
    }

    fn flush(&mut self) -> io::Result<()> {
        (&self.inner).flush()
    }
}

impl Write for &Stream {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(buf)])
    }

    fn write_vectored(&mut self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        let step = WriteStep::new(self.conn(), bufs, 0);
        let first = self.writing(|connection| step.write(connection))?;
        Ok(write_rest(self.conn(), bufs, first))
    }

    fn flush(&mut self) -> io::Result<()> {
        (&self.inner).flush()
    }
}

impl Source for Stream {
    fn register(
        &mut self,
        registry: &Registry,
        token: Token,
        interests: Interest,
    ) -> io::Result<()> {
        self.read
            .set_registered(registry, token, interests.is_readable())?;
        self.write
            .set_registered(registry, token, interests.is_writable())
    }

    fn reregister(
        &mut self,
        registry: &Registry,
        token: Token,
        interests: Interest,
    ) -> io::Result<()> {
        self.register(registry, token, interests)
    }

    fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        self.read.set_registered(registry, Token(0), false)?;
        self.write.set_registered(registry, Token(0), false)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let conn = self.conn();
        conn.leave(Side::Read, &self.read.slot);
        conn.leave(Side::Write, &self.write.slot);
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}
