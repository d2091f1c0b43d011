//! [`Stream`]: connects, reads and writes through the simulator.

use std::fmt;
use std::future::poll_fn;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use aqueduct_proto::config::Config;
use aqueduct_proto::connection::{Connection, Linger, ReadError, WriteError};
use aqueduct_proto::error::{CloseReason, TlsAlert};
use aqueduct_sim::{ConnectionKey, HostId, Io};
use bytes::{BufMut, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop;

use super::addresses::{ToSocketAddrs, lookup_host};
use super::network::{Network, WorldId};
use super::ports::source_for;
use crate::close::{CloseError, Closed};
use crate::connect::no_address;
use crate::copy::STEP_MAX;
use crate::delivery::{Delivered, delivery_on};
use crate::error::{ErrorDetails, blocked_error, failed, invalid, read_error, write_error};
use crate::runtime::{Blocked, Side};
use crate::stream::{connect_error, loopback_if_unspecified};
use crate::tokio::direction::Direction;

/// A stream between simulated hosts, with the methods and the errors of [`crate::tokio::Stream`].
///
/// Outside the tasks of its [`World`](super::World), its methods fail, and those without a `Result`
/// panic.
pub struct Stream {
    world: WorldId,
    key: ConnectionKey,
    pub(super) local: SocketAddr,
    peer: SocketAddr,
    pub(super) read: Direction,
    pub(super) write: Direction,
    options: Mutex<Options>,
    #[cfg(feature = "hyper")]
    pub(super) is_http2: bool,
    #[cfg(feature = "hyper")]
    pub(super) tls_check: crate::tokio::TlsCheck,
}

/// The options that the connection does not keep.
pub(super) struct Options {
    pub(super) nodelay: bool,
    pub(super) linger: Option<Duration>,
}

impl Stream {
    /// Connects from a new port of the calling host.
    ///
    /// # Errors
    /// As [`crate::tokio::Stream::connect`], or `HostUnreachable` if the hosts have no link.
    ///
    /// # Cancel safety
    /// Cancelling aborts the attempt.
    pub async fn connect<A: ToSocketAddrs>(addr: A) -> io::Result<Stream> {
        Stream::connect_with(addr, &Config::default()).await
    }

    /// Like [`Stream::connect`], with a configuration.
    ///
    /// # Errors
    /// As [`Stream::connect`], or `InvalidInput` if a configuration value is out of range.
    ///
    /// # Cancel safety
    /// As [`Stream::connect`].
    pub async fn connect_with<A: ToSocketAddrs>(addr: A, config: &Config) -> io::Result<Stream> {
        config.validate().map_err(invalid)?;
        let mut last = no_address();
        for addr in lookup_host(addr).await? {
            match Stream::connect_one(loopback_if_unspecified(addr), config).await {
                Ok(stream) => return Ok(stream),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    #[cfg(feature = "hyper")]
    pub(super) async fn connect_shared<A: ToSocketAddrs>(
        addr: A,
        config: std::sync::Arc<Config>,
    ) -> io::Result<Stream> {
        Stream::connect_with(addr, &config).await
    }

    async fn connect_one(peer: SocketAddr, config: &Config) -> io::Result<Stream> {
        // A listener in a task that has just been spawned is bound before a real SYN would be refused.
        if Network::current(|network, host| Ok(network.is_closed_here(host, peer)))? {
            tokio::task::yield_now().await;
        }
        let mut stream = Network::current(|network, host| begin(network, host, peer, config))?;
        let opened = stream.wait(|io| io.failure().map(Err).or(io.is_open().then_some(Ok(()))));
        opened.await?.map_err(|reason| failed(&stream, reason))?;
        // A handshake that has fallen back to TCP came from another port.
        let key = stream.key;
        stream.local =
            Network::current(|network, host| Ok(record_source(network, host, key, peer)))?;
        Ok(stream)
    }

    pub(super) fn new(
        world: WorldId,
        key: ConnectionKey,
        [local, peer]: [SocketAddr; 2],
        nodelay: bool,
    ) -> Self {
        let linger = None;
        Stream {
            world,
            key,
            local,
            peer,
            read: Direction::new(false),
            write: Direction::new(true),
            options: Mutex::new(Options { nodelay, linger }),
            #[cfg(feature = "hyper")]
            is_http2: false,
            #[cfg(feature = "hyper")]
            tls_check: crate::tokio::TlsCheck::default(),
        }
    }

    /// Reads without waiting. See [`crate::tokio::Stream::try_read`].
    pub fn try_read(&self, buf: &mut [u8]) -> io::Result<usize> {
        self.try_reading(|io| io.read(buf))
    }

    /// Reads into several buffers. See [`crate::tokio::Stream::try_read_vectored`].
    pub fn try_read_vectored(&self, bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        self.try_reading(|io| {
            let mut len = 0;
            for buf in bufs.iter_mut().filter(|it| !it.is_empty()) {
                if len == 0 || io.connection().unread() > 0 {
                    len += io.read(buf)?;
                }
            }
            Ok(len)
        })
    }

    /// Reads into the spare capacity of `buf`. See [`crate::tokio::Stream::try_read_buf`].
    pub fn try_read_buf<B: BufMut>(&self, buf: &mut B) -> io::Result<usize> {
        let mut read = vec![0; buf.chunk_mut().len().min(STEP_MAX)];
        self.try_read(&mut read)
            .inspect(|len| buf.put_slice(&read[..*len]))
    }

    /// Peeks without waiting. See [`crate::tokio::Stream::try_peek`].
    pub fn try_peek(&self, buf: &mut [u8]) -> io::Result<usize> {
        self.try_reading(|io| io.peek(buf))
    }

    /// Writes without waiting. See [`crate::tokio::Stream::try_write`].
    pub fn try_write(&self, buf: &[u8]) -> io::Result<usize> {
        self.try_writing(|io| io.write(buf))
    }

    /// Writes from several buffers. See [`crate::tokio::Stream::try_write_vectored`].
    pub fn try_write_vectored(&self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        self.try_writing(|io| {
            let mut taken = io.write(&[])?;
            for buf in bufs.iter().filter(|it| !it.is_empty()) {
                let len = io
                    .write(buf)
                    .or_else(|error| (taken > 0).then_some(0).ok_or(error))?;
                taken += len;
                if len < buf.len() {
                    break;
                }
            }
            Ok(taken)
        })
    }

    /// Copies received data without consuming it. See [`crate::tokio::Stream::peek`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn peek(&self, buf: &mut [u8]) -> io::Result<usize> {
        poll_fn(|cx| self.poll(cx, || self.try_peek(buf))).await
    }

    /// Polls for data without consuming it. See [`crate::tokio::Stream::poll_peek`].
    pub fn poll_peek(
        &self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<usize>> {
        self.poll_filling(cx, buf, |io, into| io.peek(into))
    }

    /// Reads up to `max` bytes. See [`crate::tokio::Stream::read_bytes`].
    ///
    /// # Cancel safety
    /// Cancelling loses no data.
    pub async fn read_bytes(&self, max: usize) -> io::Result<Bytes> {
        let mut read = vec![0; max.min(STEP_MAX)];
        let len = poll_fn(|cx| self.poll(cx, || self.try_read(&mut read))).await?;
        Ok(Bytes::copy_from_slice(&read[..len]))
    }

    /// Writes from a shared buffer. See [`crate::tokio::Stream::write_bytes`].
    ///
    /// # Cancel safety
    /// A cancelled call has written nothing.
    pub async fn write_bytes(&self, data: Bytes) -> io::Result<usize> {
        poll_fn(|cx| self.poll(cx, || self.try_write(&data))).await
    }

    /// Waits until the written data is delivered. See [`crate::tokio::Stream::wait_delivered`].
    ///
    /// # Cancel safety
    /// Delivery continues after cancelling.
    pub async fn wait_delivered(&self, what: Delivered) -> io::Result<()> {
        let delivered = self.wait(|io| delivery(io, what)).await?;
        delivered.map_err(|reason| failed(self, reason))
    }

    /// Shuts down writing, and waits for delivery. See [`crate::tokio::Stream::close`].
    ///
    /// # Cancel safety
    /// Cancelling drops the stream, and delivery continues in the background.
    pub async fn close(self) -> Result<Closed, CloseError> {
        let closed = self.wait(|io| {
            // With unread data, the drop resets the connection instead.
            if io.connection().unread() == 0 {
                io.shutdown_write();
            }
            Some(delivery(io, Delivered::Acked)?.map(|()| Closed {
                acked: io.info().bytes_acked,
                read_by_peer: io.connection().is_all_read_by_peer(),
            }))
        });
        let (closed, peer) = (
            closed.await.unwrap_or(Err(CloseReason::LoopEnded)),
            self.peer,
        );
        closed.map_err(|reason| CloseError::Failed { peer, reason })
    }

    pub(super) fn options(&self) -> MutexGuard<'_, Options> {
        self.options.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `act` as the connection's application, and then flushes the connection.
    pub(super) fn with<T>(&self, act: impl FnOnce(&mut Io<'_>) -> T) -> io::Result<T> {
        let result = Network::of(self.world, |network, _| Ok(network.sim.with(self.key, act)))?;
        result.ok_or_else(|| blocked_error(self.peer, Blocked::LoopEnded))
    }

    /// Wakes the tasks that wait for this stream, after a call that ends their wait.
    pub(super) fn wake_all(&self) -> io::Result<()> {
        Network::of(self.world, |network, _| {
            network.waiting.borrow_mut().on_changed(self.key);
            Ok(())
        })
    }

    /// Makes an attempt. If it would block, the next change of the connection wakes the task.
    pub(super) fn poll<T>(
        &self,
        cx: &mut Context<'_>,
        attempt: impl FnOnce() -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        let budget = ready!(coop::poll_proceed(cx));
        let is_deferred = |network: &mut Network, host| {
            Ok(network.waiting.borrow().is_deferred(host, cx.waker()))
        };
        let result = match Network::of(self.world, is_deferred)? {
            true => Err(io::ErrorKind::WouldBlock.into()),
            false => attempt(),
        };
        match result {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => {
                budget.made_progress();
                return Poll::Ready(result);
            }
        }
        Network::of(self.world, |network, host| {
            let connections = &mut network.waiting.borrow_mut().connections;
            connections
                .entry(self.key)
                .or_default()
                .add(host, cx.waker());
            Ok(())
        })?;
        Poll::Pending
    }

    fn check<T>(&self, check: impl FnOnce(&mut Io<'_>) -> Option<T>) -> io::Result<T> {
        self.with(check)?.ok_or(io::ErrorKind::WouldBlock.into())
    }

    async fn wait<T>(&self, mut check: impl FnMut(&mut Io<'_>) -> Option<T>) -> io::Result<T> {
        poll_fn(|cx| self.poll(cx, || self.check(&mut check))).await
    }

    fn try_reading(
        &self,
        read: impl FnOnce(&mut Io<'_>) -> Result<usize, ReadError>,
    ) -> io::Result<usize> {
        let result = self.with(read)?;
        self.read
            .set_ready(!matches!(result, Err(ReadError::Blocked)));
        result.map_err(|error| read_error(self, error))
    }

    fn try_writing(
        &self,
        write: impl FnOnce(&mut Io<'_>) -> Result<usize, WriteError>,
    ) -> io::Result<usize> {
        let result = self.with(write)?;
        self.write
            .set_ready(!matches!(result, Err(WriteError::Blocked)));
        result.map_err(|error| write_error(self, error))
    }

    fn poll_filling(
        &self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
        read: fn(&mut Io<'_>, &mut [u8]) -> Result<usize, ReadError>,
    ) -> Poll<io::Result<usize>> {
        let fill = |io: &mut Io<'_>| {
            let most = buf.remaining().min(io.connection().unread().max(1));
            read(io, buf.initialize_unfilled_to(most)).inspect(|len| buf.advance(*len))
        };
        self.poll(cx, || self.try_reading(fill))
    }

    // --- for the halves and the readiness methods ---

    pub(super) fn with_connection<T>(
        &self,
        act: impl FnOnce(&mut Connection) -> T,
    ) -> io::Result<T> {
        self.with(|io| act(io.connection()))
    }

    pub(super) async fn wait_until<T>(
        &self,
        mut check: impl FnMut(&mut Connection) -> Option<T>,
    ) -> io::Result<T> {
        self.wait(|io| check(io.connection())).await
    }

    pub(super) fn poll_until<T>(
        &self,
        _: Side,
        cx: &mut Context<'_>,
        check: impl FnOnce(&mut Connection) -> Option<T>,
    ) -> Poll<io::Result<T>> {
        self.poll(cx, || self.check(|io| check(io.connection())))
    }

    pub(super) fn poll_read_in(
        &self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_filling(cx, buf, |io, into| io.read(into))
            .map_ok(drop)
    }

    pub(super) fn poll_write_in(
        &self,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll(cx, || self.try_write(buf))
    }

    pub(super) fn poll_write_vectored_in(
        &self,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll(cx, || self.try_write_vectored(bufs))
    }

    pub(super) fn poll_flush_in(&self) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    pub(super) fn shutdown_write(&self) -> io::Result<()> {
        self.with(|io| (!io.connection().is_failed()).then(|| io.shutdown_write()))?;
        self.wake_all()
    }
}

fn delivery(io: &mut Io<'_>, what: Delivered) -> Option<Result<(), CloseReason>> {
    let failure = io.failure();
    delivery_on(io.connection(), failure, what)
}

/// Sends the SYN.
fn begin(
    network: &mut Network,
    host: HostId,
    peer: SocketAddr,
    config: &Config,
) -> io::Result<Stream> {
    let to = network.route(host, peer)?;
    let sim = &mut network.sim;
    let waiting = network.waiting.clone();
    let wake = move |io: &mut Io<'_>| waiting.borrow_mut().on_changed(io.key());
    let key = sim
        .connect_to(host, to, config.clone(), wake)
        .map_err(connect_error)?;
    let local = record_source(network, host, key, peer);
    Ok(Stream::new(
        network.id,
        key,
        [local, peer],
        config.nodelay(),
    ))
}

/// Returns a client's local address, and lets a listener of its own host find what it has dialed.
fn record_source(
    network: &mut Network,
    host: HostId,
    key: ConnectionKey,
    peer: SocketAddr,
) -> SocketAddr {
    let sim = &mut network.sim;
    let mut local = sim.local_address(key).unwrap_or(sim.address(host));
    if network.is_own(host, peer.ip()) {
        network.dialed.insert(local, peer);
        local.set_ip(source_for(peer.ip()));
    }
    local
}

impl ErrorDetails for Stream {
    fn peer(&self) -> SocketAddr {
        self.peer
    }

    fn peer_alert(&self) -> Option<TlsAlert> {
        self.with_connection(|it| it.peer_alert()).ok()?
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_read_in(cx, buf)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        #[cfg(feature = "hyper")]
        {
            let mut check = self.tls_check;
            let polled = check.poll_write(bufs, || self.poll_write_vectored_in(cx, bufs));
            self.get_mut().tls_check = check;
            polled
        }
        #[cfg(not(feature = "hyper"))]
        self.poll_write_vectored_in(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush_in()
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.shutdown_write())
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let linger = self
            .options()
            .linger
            .map_or(Linger::Background, Linger::For);
        // This fails if the host was killed, and the peer then gets no FIN.
        let _ = Network::of(self.world, |network, _| {
            network.waiting.borrow_mut().connections.remove(&self.key);
            Ok(network.sim.with(self.key, |io| io.release(linger)))
        });
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream")
            .field("local", &self.local)
            .field("peer", &self.peer)
            .finish_non_exhaustive()
    }
}
