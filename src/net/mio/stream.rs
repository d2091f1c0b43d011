//! [`Stream`]: non-blocking reads and writes in a mio event loop.

use std::fmt;
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use aqueduct_proto::config::Config;
use aqueduct_proto::connection::{Connection, Info, ReadError, WriteError};
use aqueduct_proto::crypto::{PeerKey, TlsInfo};
use mio::event::Source;
use mio::{Interest, Registry, Token};

use super::mirror::{Mirror, Subject};
use super::notifier::{End, Notifier};
use crate::Stream as Blocking;
use crate::copy::{WriteStep, read_rest, read_step, write_rest};
use crate::error::{StreamError, blocked_error, read_error, write_error};
use crate::runtime::{self, ConnectionRef, Side, WakerSlot};
use crate::stream::begin;

/// A non-blocking stream, like `mio::net::TcpStream`.
///
/// Register it, and read or write until `WouldBlock` after each event. See the [module](super).
pub struct Stream {
    mirror: Mirror<Watch>,
    inner: Blocking,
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
        Stream::from_std(Blocking::from_owner(owner, &config))
    }

    /// Converts a blocking stream. Other handles to that stream are unaffected.
    ///
    /// # Errors
    /// If the process is out of file descriptors.
    pub fn from_std(stream: Blocking) -> io::Result<Stream> {
        Ok(Stream::new(stream, Notifier::new()?))
    }

    pub(super) fn new(inner: Blocking, mut notifier: Notifier) -> Stream {
        let conn = inner.conn().clone();
        notifier.set_writable(conn.inspect(|state| state.connection().is_writable()));
        let watch = Watch {
            conn,
            slots: [Side::Read, Side::Write].map(|side| (side, WakerSlot::default())),
            arrived: 0,
        };
        let mirror = Mirror::new(watch, notifier);
        Stream { mirror, inner }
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

    /// Limits how long delivery continues after the stream is dropped. See
    /// [`crate::Stream::set_linger`].
    ///
    /// # Errors
    /// Never fails.
    pub fn set_linger(&self, linger: Option<Duration>) -> io::Result<()> {
        self.inner.set_linger(linger)
    }

    /// Returns the value set by [`Stream::set_linger`].
    ///
    /// # Errors
    /// Never fails.
    pub fn linger(&self) -> io::Result<Option<Duration>> {
        self.inner.linger()
    }

    /// Resets the connection and discards undelivered data. See [`crate::Stream::abort`].
    pub fn abort(&self, code: u16) {
        self.inner.abort(code);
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

    /// Returns the peer's certificates, the server name and the ALPN name, in secure mode.
    pub fn tls_info(&self) -> Option<TlsInfo> {
        self.inner.tls_info()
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
        let outcome = self.conn().try_on(|state| {
            let outcome = read(state.connection());
            (outcome != Err(ReadError::Blocked)).then_some(outcome)
        });
        let peer = self.conn().peer;
        match outcome {
            Ok(outcome) => outcome.map_err(|error| read_error(self.conn(), error)),
            Err(blocked) => Err(blocked_error(peer, blocked)),
        }
    }

    fn writing(
        &self,
        mut write: impl FnMut(&mut Connection) -> Result<usize, WriteError>,
    ) -> io::Result<usize> {
        let outcome = self.conn().try_on(|state| {
            let outcome = state.write(&mut write);
            (outcome != Err(WriteError::Blocked)).then_some(outcome)
        });
        let peer = self.conn().peer;
        match outcome {
            Ok(outcome) => outcome.map_err(|error| write_error(self.conn(), error)),
            Err(blocked) => Err(blocked_error(peer, blocked)),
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
        let read = read_rest(self.conn(), bufs, first);
        self.mirror.update();
        Ok(read)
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
        let first = self.writing(|connection| step.write(connection));
        let written = first.map(|first| write_rest(self.conn(), bufs, first));
        let is_full = match &written {
            Ok(written) => *written < bufs.iter().map(|it| it.len()).sum(),
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        };
        if is_full {
            self.mirror.on_full();
        }
        written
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
        self.mirror.register(registry, Some((token, interests)))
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
        self.mirror.register(registry, None)
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

/// The readiness of a connection.
struct Watch {
    conn: ConnectionRef,
    slots: [(Side, WakerSlot); 2],
    /// The bytes that had arrived at the last update.
    arrived: u64,
}

impl Subject for Watch {
    fn show(&mut self, notifier: &mut Notifier, waker: &Waker) {
        let seen = self.conn.watch(&self.slots, waker, |state| {
            let has_failed = state.has_failed();
            let connection = state.connection();
            let is_writable = notifier.is_writable() || connection.is_writable();
            if !is_writable {
                connection.wait_for_room();
            }
            let end = match (connection.is_ended(), connection.is_read_ended()) {
                _ if has_failed => End::Failed,
                (true, _) => End::Both,
                (_, true) => End::Read,
                _ => End::None,
            };
            (end, connection.unread(), connection.arrived(), is_writable)
        });
        if let Some((end, unread, arrived, is_writable)) = seen {
            notifier.set_end(end);
            notifier.set_readable(unread > 0, arrived > self.arrived);
            notifier.set_writable(is_writable);
            self.arrived = arrived;
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        for (side, slot) in &self.slots {
            self.conn.leave(*side, slot);
        }
    }
}
