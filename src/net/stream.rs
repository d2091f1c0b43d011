//! [`Stream`]: blocking connect, read and write.

use std::fmt;
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aqueduct_proto::config::{Config, EndpointConfig, TIMEOUT_MAX, TIMEOUT_MIN};
use aqueduct_proto::connection::{Connection, Info, ReadError, WriteError};
use aqueduct_proto::crypto::{PeerKey, TlsInfo};
use aqueduct_proto::endpoint::ConnectError;
use aqueduct_proto::error::ResetCode;
use bytes::Bytes;

use super::binding::retry_after_cleanup;
use super::connect::{connect_first, handshake_result};
use super::copy::{WriteStep, read_rest, read_step};
use super::error::{StreamError, blocked_error, check_process, failed, read_error, write_error};
use super::exit::drain_at_exit;
use crate::runtime::{self, ConnectionRef, Limit, OwnedConnection, Shard, Side, SocketOptions};

/// A reliable byte stream over UDP, like `std::net::TcpStream`.
///
/// ```
/// # use aqueduct_net as aqueduct;
/// use aqueduct::{Listener, Stream};
/// use std::io::{Read, Write};
///
/// let listener = Listener::bind("127.0.0.1:0")?;
/// let address = listener.local_addr()?;
/// let server = std::thread::spawn(move || -> std::io::Result<()> {
///     let (mut stream, _) = listener.accept()?;
///     let mut request = String::new();
///     stream.read_to_string(&mut request)?;
///     stream.write_all(request.to_uppercase().as_bytes())
/// });
///
/// let mut stream = Stream::connect(address)?;
/// stream.write_all(b"hello")?;
/// stream.shutdown(std::net::Shutdown::Write)?;
/// let mut answer = String::new();
/// stream.read_to_string(&mut answer)?;
/// assert_eq!(answer, "HELLO");
/// server.join().expect("no panic")?;
/// # Ok::<(), std::io::Error>(())
/// ```
///
/// # Delivery
///
/// The peer reads every byte once and in order, or the connection fails. A blocking write returns when
/// all its data is buffered. A short write means non-blocking mode, a timeout, or a failure that the
/// next call reports. To learn that the data has arrived, call [`Stream::close`] or
/// [`Stream::wait_delivered`].
///
/// Dropping the last handle never blocks. The written data is delivered in the background, and a normal
/// exit of the process waits for that; see [`ExitGuard`](crate::ExitGuard). [`Stream::abort`] discards
/// the data instead.
///
/// # Failures
///
/// A stream outlasts outages and changes of address, so by default a read can wait forever for a peer
/// that has vanished. [`Config::with_peer_timeout`] bounds that wait.
///
/// In plaintext, a failure is reported once, as with TCP, and later reads return `Ok(0)`.
/// [`Stream::failure`] tells it from the normal end of the stream. In secure mode, every later read fails.
///
/// # Threads
///
/// `&Stream` implements `Read` and `Write`, so threads can share a stream. A stream has no file
/// descriptor of its own to poll or to set options on.
pub struct Stream {
    owner: Arc<OwnedConnection>,
}

impl Stream {
    /// Connects in plaintext, from a new UDP socket in the caller's network namespace.
    ///
    /// Several addresses are raced as in RFC 8305, up to 64 of them. If the path fails later, the stream
    /// moves to a new socket, or to another of these addresses at which the same server responds. That
    /// takes further file descriptors for a while.
    ///
    /// # Errors
    /// Returns the error of the last attempt:
    ///
    /// * `ConnectionRefused` if the address has no listener.
    /// * `HostUnreachable` or `NetworkUnreachable` if this host or a router reports so.
    /// * `TimedOut` after the connect timeout, which is 20 s by default.
    /// * `InvalidInput` for port 0, and for multicast and broadcast addresses.
    pub fn connect<A: ToSocketAddrs>(addr: A) -> io::Result<Stream> {
        Stream::connect_with(addr, &Config::default())
    }

    /// Like [`Stream::connect`], with a single address and a timeout.
    ///
    /// The timeout is clamped to between 1 ms and 365 days.
    ///
    /// # Errors
    /// As [`Stream::connect`], or `InvalidInput` if the timeout is zero.
    pub fn connect_timeout(addr: &SocketAddr, timeout: Duration) -> io::Result<Stream> {
        if timeout.is_zero() {
            return Err(zero_timeout());
        }
        let config = Config::new().with_connect_timeout(timeout.clamp(TIMEOUT_MIN, TIMEOUT_MAX));
        connect_one(*addr, &Arc::new(config))
    }

    /// Like [`Stream::connect`], with a configuration.
    ///
    /// # Errors
    /// As [`Stream::connect`], or `InvalidInput` if a configuration value is out of range.
    pub fn connect_with<A: ToSocketAddrs>(addr: A, config: &Config) -> io::Result<Stream> {
        let config = Arc::new(config.clone());
        let owner = connect_first(addr, |addr| begin(&runtime::common()?, addr, &config))?;
        Ok(Stream::from_owner(owner, &config))
    }

    /// Creates the first handle to a connection, and applies the stream options in `config`.
    pub(super) fn from_owner(owner: OwnedConnection, config: &Config) -> Stream {
        owner.0.lock().options.nodelay = config.nodelay();
        Stream {
            owner: Arc::new(owner),
        }
    }

    /// Blocks until the handshake completes, and returns the stream.
    pub(super) fn opened(owner: OwnedConnection, config: &Config) -> io::Result<Stream> {
        let conn = &owner.0;
        let opened = conn.block_on(Side::Write, |_| Limit::Never, handshake_result);
        match opened {
            Ok(Ok(())) => Ok(Stream::from_owner(owner, config)),
            Ok(Err(reason)) => Err(failed(conn, reason)),
            Err(blocked) => Err(blocked_error(conn.peer, blocked)),
        }
    }

    pub(super) fn conn(&self) -> &ConnectionRef {
        &self.owner.0
    }

    pub(super) fn is_last_handle(&self) -> bool {
        Arc::strong_count(&self.owner) == 1
    }

    /// Returns the address that the peer had when the stream was opened.
    ///
    /// # Errors
    /// `NotConnected` if the connection has failed.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        let peer = self.conn().peer;
        if self.conn().inspect(|state| state.has_failed()) {
            return Err(StreamError::NotConnected { peer }.into());
        }
        Ok(peer)
    }

    /// Returns the local address that the stream had when it was opened.
    ///
    /// # Errors
    /// Never fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.conn().local_addr())
    }

    /// Shuts down reading, writing or both. Repeating it has no effect.
    ///
    /// After `Shutdown::Write`, the peer reads all data and then the end of the stream. After
    /// `Shutdown::Read`, queued data stays readable and later data is discarded.
    ///
    /// # Errors
    /// `NotConnected` if the connection has failed.
    pub fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        let conn = self.conn();
        check_process(&conn.shard, conn.peer)?;
        let failed = conn.with(|state, _| {
            if state.has_failed() {
                return true;
            }
            if matches!(how, Shutdown::Write | Shutdown::Both) {
                state.connection().shutdown_write();
            }
            if matches!(how, Shutdown::Read | Shutdown::Both) {
                state.connection().shutdown_read();
            }
            false
        });
        conn.wake_all();
        if failed {
            return Err(StreamError::NotConnected { peer: conn.peer }.into());
        }
        Ok(())
    }

    /// Creates another handle that shares this stream's data, options and errors.
    ///
    /// # Errors
    /// Never fails.
    pub fn try_clone(&self) -> io::Result<Stream> {
        Ok(Stream {
            owner: self.owner.clone(),
        })
    }

    /// Copies received data into `buf` without consuming it.
    ///
    /// # Errors
    /// The same as for a read.
    pub fn peek(&self, buf: &mut [u8]) -> io::Result<usize> {
        self.read_with(|connection| connection.peek(buf))
    }

    /// Reads up to `max` bytes. The result is empty at the end of the stream.
    ///
    /// A segment of 8 KiB or more is returned without copying. It keeps a 64 KiB receive buffer
    /// allocated, which counts against the endpoint's memory budget. Smaller segments are copied
    /// into one result of up to 64 KiB. Under memory pressure, all segments are copied.
    ///
    /// # Errors
    /// The same as for a read.
    pub fn read_bytes(&self, max: usize) -> io::Result<Bytes> {
        self.read_with(|connection| connection.read_bytes(max))
    }

    /// Queues data from a shared buffer and returns the number of bytes accepted.
    ///
    /// If `data` is 2 KiB or more, it is not copied: the stream keeps a reference until the data is
    /// acknowledged. Only the slice counts against the memory budget, even if it keeps a larger
    /// allocation alive.
    ///
    /// # Errors
    /// The same as for a write.
    pub fn write_bytes(&self, data: Bytes) -> io::Result<usize> {
        self.write_with(|connection| connection.write_bytes(&data))
    }

    /// Resets the connection and discards undelivered data.
    ///
    /// The peer sees `code` in [`Info::reset_code`]. Pass 0, or a code of your own from 256 on.
    /// The protocol reserves the codes from 1 to 255, so they are sent as 0. The first such call of a
    /// process logs a warning.
    pub fn abort(&self, code: u16) {
        let code = application_code(code);
        self.conn().with(|state, _| state.connection().abort(code));
        self.conn().wake_all();
    }

    /// Returns the key that the peer has authenticated with, in secure mode.
    pub fn peer_key(&self) -> Option<PeerKey> {
        self.conn()
            .inspect(|state| state.connection().peer_key().cloned())
    }

    /// Returns the peer's certificates, the server name and the ALPN name, in secure mode.
    ///
    /// The stream keeps the peer's chain in memory, which takes at most 25 KB of certificates.
    pub fn tls_info(&self) -> Option<TlsInfo> {
        self.conn()
            .inspect(|state| state.connection().tls_info().cloned())
    }

    /// Returns the connection's statistics, like `TCP_INFO`.
    pub fn info(&self) -> Info {
        self.conn().info()
    }

    fn read_with<T>(
        &self,
        mut read: impl FnMut(&mut Connection) -> Result<T, ReadError>,
    ) -> io::Result<T> {
        let conn = self.conn();
        let outcome = conn.block_on(
            Side::Read,
            |options| options.limit(options.read_timeout),
            |state| match read(state.connection()) {
                Err(ReadError::Blocked) => None,
                outcome => Some(outcome),
            },
        );
        match outcome {
            Ok(outcome) => outcome.map_err(|error| read_error(conn, error)),
            Err(blocked) => Err(blocked_error(conn.peer, blocked)),
        }
    }

    /// Writes everything unless the stream is non-blocking, a timeout passes or the connection
    /// fails. A blocking write to a TCP socket does the same, and programs rely on that.
    fn write_whole(&self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        let len: usize = bufs.iter().map(|buf| buf.len()).sum();
        let began = runtime::now();
        let step = WriteStep::new(self.conn(), bufs, 0);
        let mut taken = self.write_with(|connection| step.write(connection))?;
        while taken < len {
            let step = WriteStep::new(self.conn(), bufs, taken);
            let more = self.conn().block_on(
                Side::Write,
                |options| match options.limit(options.write_timeout) {
                    Limit::After(timeout) => {
                        Limit::After(timeout.saturating_sub(runtime::now() - began))
                    }
                    limit => limit,
                },
                |state| match step.write_more(state.connection()) {
                    Err(WriteError::Blocked) => None,
                    outcome => Some(outcome),
                },
            );
            match more {
                Ok(Ok(more @ 1..)) => taken += more,
                _ => break,
            }
        }
        Ok(taken)
    }

    fn write_with(
        &self,
        mut write: impl FnMut(&mut Connection) -> Result<usize, WriteError>,
    ) -> io::Result<usize> {
        let conn = self.conn();
        let outcome = conn.block_on(
            Side::Write,
            |options| options.limit(options.write_timeout),
            |state| match state.write(&mut write) {
                Err(WriteError::Blocked) => None,
                outcome => Some(outcome),
            },
        );
        match outcome {
            Ok(outcome) => outcome.map_err(|error| write_error(conn, error)),
            Err(blocked) => Err(blocked_error(conn.peer, blocked)),
        }
    }
}

fn connect_one(addr: SocketAddr, config: &Arc<Config>) -> io::Result<Stream> {
    let owner = begin(&runtime::common()?, addr, config)?;
    Stream::opened(owner, config)
}

/// Starts a connection on a new socket, without waiting for the handshake.
pub(super) fn begin(
    shard: &Arc<Shard>,
    addr: SocketAddr,
    config: &Arc<Config>,
) -> io::Result<OwnedConnection> {
    drain_at_exit();
    let addr = normalize_addr(loopback_if_unspecified(addr));
    let buffer = EndpointConfig::default().socket_buffer();
    let options = SocketOptions::toward(addr, buffer);
    let udp = retry_after_cleanup(None, || shard.open_socket(&options))?;
    shard
        .connect(&udp, |endpoint, now| {
            endpoint.connect(now, addr, config.clone())
        })
        .map_err(connect_error)
}

/// Replaces a wildcard destination with the loopback address, as the kernel does.
pub(super) fn loopback_if_unspecified(mut addr: SocketAddr) -> SocketAddr {
    if addr.ip().is_unspecified() {
        addr.set_ip(match addr {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    addr
}

/// Normalizes an address to the form in which the kernel reports a packet's source, so that the two
/// compare equal. That form has no flow label, and has a scope ID only for a link-local address.
pub(super) fn normalize_addr(mut addr: SocketAddr) -> SocketAddr {
    if let SocketAddr::V6(addr) = &mut addr {
        addr.set_flowinfo(0);
        if !addr.ip().is_unicast_link_local() {
            addr.set_scope_id(0);
        }
    }
    addr
}

/// Converts the error of a connection that could not be started.
pub(super) fn connect_error(error: ConnectError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, error)
}

/// Converts the argument of [`Stream::abort`]. A proxy may pass on a code that it has got from a peer,
/// so a reserved one must neither panic nor fill the log.
pub(super) fn application_code(code: u16) -> ResetCode {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    let sent = ResetCode::from_application(code);
    if sent.get() != code && !HAS_WARNED.swap(true, Ordering::Relaxed) {
        aqueduct_proto::log!(
            WARN,
            code,
            "a reserved reset code is sent as 0; use 256 and above"
        );
    }
    sent
}

pub(super) fn zero_timeout() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "cannot set a timeout of zero")
}

impl Read for Stream {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        (&*self).read(buf)
    }

    fn read_vectored(&mut self, bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        (&*self).read_vectored(bufs)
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
        (&*self).flush()
    }
}

impl Read for &Stream {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.read_vectored(&mut [IoSliceMut::new(buf)])
    }

    fn read_vectored(&mut self, bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        let first = self.read_with(|connection| read_step(connection, bufs, 0))?;
        Ok(read_rest(self.conn(), bufs, first))
    }
}

impl Write for &Stream {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.write_whole(&[IoSlice::new(buf)])
    }

    fn write_vectored(&mut self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        self.write_whole(bufs)
    }

    /// Sends small writes that are being coalesced. It does not wait for their delivery.
    fn flush(&mut self) -> io::Result<()> {
        self.conn().send_held(self.conn().lock());
        Ok(())
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream")
            .field("local", &self.conn().local)
            .field("peer", &self.conn().peer)
            .finish_non_exhaustive()
    }
}
