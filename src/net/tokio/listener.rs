//! [`Listener`]: accepts incoming connections asynchronously.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::task::{Context, Poll, ready};

use aqueduct_proto::config::Config;
use tokio::net::ToSocketAddrs;
use tokio::task::coop;

use super::Stream;
use super::lookup::lookup_host;
use crate::Listener as Blocking;
use crate::monitor::Monitor;
use crate::runtime::{self, WakerSlot};

/// A server socket, like `tokio::net::TcpListener`. All its streams share one UDP socket.
///
/// Dropping it resets pending connections. Accepted streams continue, and on Linux another process
/// of the same user can bind the address at once.
///
/// ```
/// # use aqueduct_net as aqueduct;
/// use aqueduct::tokio::{Listener, Stream};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> std::io::Result<()> {
/// let listener = Listener::bind("127.0.0.1:0").await?;
/// let client = Stream::connect(listener.local_addr()?).await?;
/// let (server, peer) = listener.accept().await?;
/// assert_eq!(peer, client.local_addr()?);
/// assert_eq!(server.peer_addr()?, peer);
/// # Ok(())
/// # }
/// ```
pub struct Listener {
    inner: Blocking,
    /// The waker slot of `poll_accept`.
    slot: WakerSlot,
}

impl Listener {
    /// Binds to the given address. Port 0 selects a free port.
    ///
    /// # Errors
    /// `AddrInUse` if the port is taken.
    ///
    /// # Panics
    /// If the runtime was built without `enable_io` or `enable_all`.
    ///
    /// # Cancel safety
    /// Cancelling leaves no socket bound.
    pub async fn bind<A: ToSocketAddrs>(addr: A) -> io::Result<Listener> {
        Listener::bind_with(addr, &Config::default()).await
    }

    /// Like [`Listener::bind`], with a configuration for accepted streams.
    ///
    /// # Errors
    /// As [`Listener::bind`], or `InvalidInput` for an invalid configuration.
    ///
    /// # Panics
    /// As [`Listener::bind`].
    ///
    /// # Cancel safety
    /// Cancelling leaves no socket bound.
    pub async fn bind_with<A: ToSocketAddrs>(addr: A, config: &Config) -> io::Result<Listener> {
        let addrs: Vec<SocketAddr> = lookup_host(addr).await?.collect();
        Listener::from_std(Blocking::bind_with_driver(
            &addrs[..],
            config,
            runtime::tokio::start,
        )?)
    }

    /// Listens in plaintext on a socket that is already bound. See [`crate::Endpoint::from_socket`].
    ///
    /// # Errors
    /// `InvalidInput` if the socket is not a bound UDP socket.
    ///
    /// # Panics
    /// As [`Listener::bind`].
    pub fn from_socket(socket: UdpSocket) -> io::Result<Listener> {
        Listener::from_socket_with(socket, &Config::default())
    }

    /// Like [`Listener::from_socket`], with a configuration for accepted streams, such as their keys.
    ///
    /// # Errors
    /// As [`Listener::from_socket`], or `InvalidInput` for an invalid configuration.
    ///
    /// # Panics
    /// As [`Listener::bind`].
    pub fn from_socket_with(socket: UdpSocket, config: &Config) -> io::Result<Listener> {
        Listener::from_std(Blocking::from_socket_with_driver(
            socket,
            config,
            runtime::tokio::start,
        )?)
    }

    /// Converts a blocking listener. Other handles to that listener, and the thread or task that
    /// drives it, are unaffected.
    ///
    /// # Errors
    /// Never fails.
    pub fn from_std(listener: Blocking) -> io::Result<Listener> {
        Ok(Listener {
            inner: listener,
            slot: WakerSlot::default(),
        })
    }

    /// Converts into a blocking listener in non-blocking mode. A background thread then drives it
    /// and its streams.
    ///
    /// # Errors
    /// If that thread cannot be started.
    pub fn into_std(self) -> io::Result<Blocking> {
        self.inner.shards().try_for_each(runtime::serve)?;
        self.inner.set_nonblocking(true)?;
        self.inner.try_clone()
    }

    /// Returns a handle that keeps nothing open, for the other aqueduct crates.
    #[doc(hidden)]
    pub fn downgrade(&self) -> crate::WeakListener {
        crate::WeakListener::new(&self.inner)
    }

    /// Waits for an incoming connection.
    ///
    /// # Errors
    /// Only if the event loop has stopped. A peer cannot cause an error.
    ///
    /// # Cancel safety
    /// Cancelling loses no connection.
    pub async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let registration = Registration {
            listener: self,
            slot: WakerSlot::default(),
        };
        poll_fn(|cx| self.poll_accept_from(&registration.slot, cx)).await
    }

    /// Polls for an incoming connection. Only the most recent waker is woken.
    ///
    /// # Errors
    /// As [`Listener::accept`].
    pub fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(Stream, SocketAddr)>> {
        self.poll_accept_from(&self.slot, cx)
    }

    fn poll_accept_from(
        &self,
        slot: &WakerSlot,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<(Stream, SocketAddr)>> {
        let budget = ready!(coop::poll_proceed(cx));
        let accepted = ready!(self.inner.poll_accept(slot, cx));
        budget.made_progress();
        Poll::Ready(accepted.map(|(stream, peer)| (Stream::new(stream, true), peer)))
    }

    /// Returns a monitor of the connections that have come in at this address.
    pub fn monitor(&self) -> Monitor {
        self.inner.monitor()
    }

    /// Returns the local address.
    ///
    /// # Errors
    /// Never fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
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
}

/// The waker slot of one `accept` future, which is released on drop.
struct Registration<'l> {
    listener: &'l Listener,
    slot: WakerSlot,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.listener.inner.leave(&self.slot);
    }
}

impl TryFrom<Blocking> for Listener {
    type Error = io::Error;

    fn try_from(listener: Blocking) -> io::Result<Listener> {
        Listener::from_std(listener)
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.inner.leave(&self.slot);
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::StreamError;
    use crate::runtime::Command;
    use aqueduct_proto::error::CloseReason;

    fn is_loop_ended(error: &io::Error) -> bool {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        matches!(
            cause,
            Some(StreamError::Failed {
                reason: CloseReason::LoopEnded,
                ..
            })
        )
    }

    /// Checks that an event loop panic fails every waiting task.
    async fn assert_panic_fails_all_tasks() {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let mut clients = Vec::new();
        let mut reading = Vec::new();
        for _ in 0..4 {
            clients.push(Stream::connect(addr).await.unwrap());
            let (mut server, _) = listener.accept().await.unwrap();
            reading.push(tokio::spawn(async move {
                let error = server.read(&mut [0; 8]).await.unwrap_err();
                (error, server.write(b"x").await.unwrap_err())
            }));
        }
        let shard = listener.inner.shards().next().unwrap().clone();
        let accepting = tokio::spawn(async move { listener.accept().await });
        tokio::task::yield_now().await;
        shard.context.mailbox.send(Command::Panic);
        for reader in reading {
            let (read, write) = reader.await.unwrap();
            assert!(is_loop_ended(&read) && is_loop_ended(&write));
        }
        assert!(is_loop_ended(&accepting.await.unwrap().unwrap_err()));
        assert!(shard.context.has_ended());
    }

    #[tokio::test]
    async fn event_loop_panic_fails_every_task() {
        assert_panic_fails_all_tasks().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn event_loop_panic_fails_tasks_on_worker_threads() {
        assert_panic_fails_all_tasks().await;
    }
}
