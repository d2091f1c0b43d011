//! [`Listener`]: accepts incoming connections.

use std::fmt;
use std::io;
use std::iter::FusedIterator;
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
#[cfg(feature = "_tasks")]
use std::task::{Context, Poll, ready};
use std::time::Duration;

use aqueduct_proto::config::{Config, EndpointConfig};

use super::Stream;
use super::binding::{Binding, Parts, Start};
use super::error::{blocked_error, check_process};
use crate::monitor::{Direction, Monitor};
#[cfg(feature = "_tasks")]
use crate::runtime::WakerSlot;
use crate::runtime::sys::{Mutex, lock};
use crate::runtime::{self, Backlog, OwnedConnection, Shard};

/// A server socket, like `std::net::TcpListener`. All its streams share one UDP socket.
///
/// ```
/// # use aqueduct_net as aqueduct;
/// use aqueduct::{Listener, Stream};
///
/// let listener = Listener::bind("127.0.0.1:0")?;
/// let client = Stream::connect(listener.local_addr()?)?;
/// let (server, peer) = listener.accept()?;
/// assert_eq!(peer, client.local_addr()?);
/// assert_eq!(server.peer_addr()?, peer);
/// # Ok::<(), std::io::Error>(())
/// ```
///
/// # Accepting
///
/// Handshakes complete in the background, and up to 1,024 connections wait for `accept`. Further clients
/// keep trying until their connect timeout. No peer can make `accept` fail, and in secure mode it returns
/// only clients with a trusted key. For another backlog or memory budget, or to use several cores, call
/// [`Endpoint::listen`](crate::Endpoint::listen) on an endpoint with those settings.
///
/// # After a drop
///
/// Dropping the last handle resets the connections that were not accepted. Accepted streams continue, and
/// the process can bind the address again at once. On Linux, so can another process of the same user,
/// which lets a server restart without losing a connection. `docs/DEPLOYING.md` has the conditions.
///
/// # File descriptors
///
/// A client needs no descriptor at the server. On Linux, a busy listener opens a bounded number of further
/// sockets on its port, which `docs/reference/EMBEDDING.md` lists.
pub struct Listener {
    pub(super) listening: Arc<Listening>,
    unbind_on_drop: Arc<UnbindOnDrop>,
}

/// Closes the listener when its last handle is dropped. Weak references stay valid meanwhile, so
/// that a concurrent `close` waits for it.
struct UnbindOnDrop(Arc<Listening>);

/// The state that all handles of a listener share.
pub(super) struct Listening {
    /// Keeps the address bound. It is `None` once the listener is closed.
    binding: Mutex<Option<Arc<Binding>>>,
    parts: Parts,
    backlog: Arc<Backlog>,
    /// The configuration of accepted streams.
    config: Arc<Config>,
    linger: Option<Duration>,
}

impl Listener {
    /// Binds to the given address. Port 0 selects a free port.
    ///
    /// # Errors
    /// `AddrInUse` if the port is taken.
    pub fn bind<A: ToSocketAddrs>(addr: A) -> io::Result<Listener> {
        Listener::bind_with(addr, &Config::default())
    }

    /// Like [`Listener::bind`], with a configuration for accepted streams.
    ///
    /// # Errors
    /// As [`Listener::bind`], or `InvalidInput` for an invalid configuration.
    pub fn bind_with<A: ToSocketAddrs>(addr: A, config: &Config) -> io::Result<Listener> {
        Listener::bind_with_driver(addr, config, runtime::start)
    }

    /// Listens in plaintext on a socket that is already bound, as from socket activation. See
    /// [`Endpoint::from_socket`](crate::Endpoint::from_socket).
    ///
    /// # Errors
    /// `InvalidInput` if the socket is not a bound UDP socket.
    pub fn from_socket(socket: UdpSocket) -> io::Result<Listener> {
        Listener::from_socket_with(socket, &Config::default())
    }

    /// Like [`Listener::from_socket`], with a configuration for accepted streams, such as their keys.
    ///
    /// # Errors
    /// As [`Listener::from_socket`], or `InvalidInput` for an invalid configuration.
    pub fn from_socket_with(socket: UdpSocket, config: &Config) -> io::Result<Listener> {
        Listener::from_socket_with_driver(socket, config, runtime::start)
    }

    pub(super) fn from_socket_with_driver(
        socket: UdpSocket,
        config: &Config,
        start: Start,
    ) -> io::Result<Listener> {
        let config = Arc::new(config.clone());
        let binding =
            Binding::from_foreign_socket(socket, EndpointConfig::default(), &config, start)?;
        Listener::new(binding, config)
    }

    /// Binds a listener whose shard is started by `start`.
    pub(super) fn bind_with_driver(
        addr: impl ToSocketAddrs,
        config: &Config,
        start: Start,
    ) -> io::Result<Listener> {
        let binding = Binding::bind(addr, EndpointConfig::default(), config, start)?;
        Listener::new(binding, Arc::new(config.clone()))
    }

    pub(super) fn new(binding: Arc<Binding>, config: Arc<Config>) -> io::Result<Listener> {
        Listener::with_linger(binding, config, None)
    }

    /// Creates a listener whose streams inherit `linger`.
    pub(super) fn with_linger(
        binding: Arc<Binding>,
        config: Arc<Config>,
        linger: Option<Duration>,
    ) -> io::Result<Listener> {
        let backlog = Arc::new(Backlog::new(binding.backlog, config.clone()));
        binding.listen(&backlog)?;
        let listening = Arc::new(Listening {
            parts: binding.parts(),
            binding: Mutex::new(Some(binding)),
            backlog,
            config,
            linger,
        });
        Ok(Listener {
            unbind_on_drop: Arc::new(UnbindOnDrop(listening.clone())),
            listening,
        })
    }

    /// Waits for an incoming connection.
    ///
    /// # Errors
    /// `WouldBlock` in non-blocking mode if there is none, or an error if the event loop has
    /// stopped. A peer cannot cause an error.
    pub fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let (listening, backlog) = (&*self.listening, &self.listening.backlog);
        listening.check_process()?;
        let (owner, was_full) = backlog
            .accept()
            .map_err(|blocked| blocked_error(listening.local(), blocked))?;
        if was_full {
            listening.shards().for_each(|shard| shard.resume(backlog));
        }
        Ok(self.accepted(owner))
    }

    fn accepted(&self, owner: OwnedConnection) -> (Stream, SocketAddr) {
        let peer = owner.0.peer;
        owner.0.lock().options.linger = self.listening.linger;
        (Stream::from_owner(owner, &self.listening.config), peer)
    }

    /// Polls for an incoming connection, and registers the waker in `slot` if there is none.
    #[cfg(feature = "_tasks")]
    pub(super) fn poll_accept(
        &self,
        slot: &WakerSlot,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<(Stream, SocketAddr)>> {
        let (listening, backlog) = (&*self.listening, &self.listening.backlog);
        listening.check_process()?;
        let (owner, was_full) = ready!(backlog.poll_accept(slot, cx))
            .map_err(|blocked| blocked_error(listening.local(), blocked))?;
        if was_full {
            listening.shards().for_each(|shard| shard.resume(backlog));
        }
        Poll::Ready(Ok(self.accepted(owner)))
    }

    /// Returns the accept queue, for a caller that registers its own waker.
    #[cfg(all(feature = "mio", target_os = "linux"))]
    pub(super) fn backlog_for_task(&self) -> Arc<Backlog> {
        self.listening.backlog.clone()
    }

    /// Releases a task's waker slot.
    #[cfg(feature = "_tasks")]
    pub(super) fn leave(&self, slot: &WakerSlot) {
        self.listening.backlog.leave(slot);
    }

    #[cfg(feature = "tokio")]
    pub(super) fn shards(&self) -> impl Iterator<Item = &Arc<Shard>> {
        self.listening.shards()
    }

    /// Returns an endless iterator over incoming connections.
    pub fn incoming(&self) -> Incoming<'_> {
        Incoming { listener: self }
    }

    /// Returns a monitor of the connections that have come in at this address.
    pub fn monitor(&self) -> Monitor {
        Monitor::new(self.listening.shards(), &[Direction::Incoming])
    }

    /// Returns the local address.
    ///
    /// # Errors
    /// Never fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.listening.local())
    }

    /// Creates another handle to the same listener.
    ///
    /// # Errors
    /// Never fails.
    pub fn try_clone(&self) -> io::Result<Listener> {
        Ok(Listener {
            listening: self.listening.clone(),
            unbind_on_drop: self.unbind_on_drop.clone(),
        })
    }

    /// Makes `accept` return `WouldBlock` instead of waiting. Accepted streams do not inherit this.
    ///
    /// # Errors
    /// Never fails.
    pub fn set_nonblocking(&self, nonblocking: bool) -> io::Result<()> {
        self.listening.backlog.set_nonblocking(nonblocking);
        Ok(())
    }

    /// Sets the IP time-to-live (IPv6 hop limit) for all streams that share the UDP socket.
    ///
    /// # Errors
    /// If the system rejects the value.
    pub fn set_ttl(&self, ttl: u32) -> io::Result<()> {
        let mut shards = self.listening.parts.iter();
        shards.try_for_each(|(_, udp)| udp.set_ttl(ttl))
    }

    /// Returns the IP time-to-live (IPv6 hop limit).
    ///
    /// # Errors
    /// If the system cannot read the option.
    pub fn ttl(&self) -> io::Result<u32> {
        self.listening.parts[0].1.ttl()
    }

    /// Always returns `None`, because a peer's error never affects the listener.
    ///
    /// # Errors
    /// Never fails.
    pub fn take_error(&self) -> io::Result<Option<io::Error>> {
        Ok(None)
    }
}

impl Listening {
    pub(super) fn shards(&self) -> impl Iterator<Item = &Arc<Shard>> {
        self.parts.iter().map(|(shard, _)| shard)
    }

    fn local(&self) -> SocketAddr {
        self.parts[0].1.local
    }

    fn check_process(&self) -> io::Result<()> {
        check_process(&self.parts[0].0, self.local())
    }

    fn unbind(&self) {
        // The lock is held until the end, so that a concurrent call does not return earlier.
        let mut slot = lock(&self.binding);
        if let Some(binding) = slot.take() {
            binding.unlisten(&self.backlog);
        }
    }

    /// Does what a drop would do, and fails every current and later `accept`.
    #[cfg(feature = "tokio")]
    pub(super) fn close(&self) {
        if self.check_process().is_ok() {
            self.unbind();
            self.backlog.end();
            // A thread in `accept` may be waiting in the event loop.
            self.shards().for_each(|it| it.context.mailbox.wake());
        }
    }
}

impl Drop for UnbindOnDrop {
    fn drop(&mut self) {
        self.0.unbind();
    }
}

impl fmt::Debug for Listening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listening").finish_non_exhaustive()
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener")
            .field("local", &self.listening.local())
            .finish_non_exhaustive()
    }
}

/// An iterator over incoming connections, created by [`Listener::incoming`].
#[derive(Debug)]
pub struct Incoming<'a> {
    listener: &'a Listener,
}

impl Iterator for Incoming<'_> {
    type Item = io::Result<Stream>;

    fn next(&mut self) -> Option<io::Result<Stream>> {
        Some(self.listener.accept().map(|(stream, _)| stream))
    }
}

impl FusedIterator for Incoming<'_> {}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read, Write};
    use std::thread;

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

    #[test]
    fn event_loop_panic_fails_every_stream() {
        let listener = Listener::bind("127.0.0.1:0").unwrap();
        let clients: Vec<Stream> = (0..4)
            .map(|_| Stream::connect(listener.local_addr().unwrap()).unwrap())
            .collect();
        let servers: Vec<Stream> = clients
            .iter()
            .map(|_| listener.accept().unwrap().0)
            .collect();
        let blocked: Vec<_> = servers
            .iter()
            .map(|stream| {
                let mut stream = stream.try_clone().unwrap();
                thread::spawn(move || stream.read(&mut [0; 8]))
            })
            .collect();
        let acceptor = listener.try_clone().unwrap();
        let accepting = thread::spawn(move || acceptor.accept());

        listener.listening.parts[0]
            .0
            .context
            .mailbox
            .send(Command::Panic);
        for reader in blocked {
            assert!(is_loop_ended(&reader.join().unwrap().unwrap_err()));
        }
        assert!(is_loop_ended(&accepting.join().unwrap().unwrap_err()));
        for mut stream in servers {
            assert!(is_loop_ended(&stream.write(b"x").unwrap_err()));
            assert_eq!(
                stream.peer_addr().unwrap_err().kind(),
                ErrorKind::NotConnected
            );
        }
        assert!(listener.listening.parts[0].0.context.has_ended());
    }

    #[test]
    fn event_loop_panic_fails_a_blocking_read() {
        let listener = Listener::bind("127.0.0.1:0").unwrap();
        let _client = Stream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        let shard = listener.listening.parts[0].0.clone();
        let reading = thread::spawn(move || server.read(&mut [0; 8]));
        shard.context.mailbox.send(Command::Panic);
        assert!(is_loop_ended(&reading.join().unwrap().unwrap_err()));
    }
}
