//! [`Listener`]: accepts incoming connections in a mio event loop.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use mio::event::Source;
use mio::{Interest, Registry, Token};

use super::Stream;
use super::mirror::{Mirror, Subject};
use super::notifier::Notifier;
use crate::Listener as Blocking;
use crate::monitor::Monitor;
use crate::runtime::{Backlog, WakerSlot};

/// A non-blocking listener, like `mio::net::TcpListener`.
///
/// Register it for `READABLE`, and accept until `WouldBlock`. See the [module](super).
pub struct Listener {
    inner: Blocking,
    mirror: Mirror<Watch>,
    /// The waker slot that `poll_accept` requires. `accept` puts a no-op waker there, because
    /// `mirror` reports readiness to mio.
    slot: WakerSlot,
    /// The notifier for the next accepted stream. It is created before its connection is
    /// dequeued, so that running out of descriptors does not lose the connection.
    next: Mutex<Option<Notifier>>,
}

impl Listener {
    /// Binds to the given address. Port 0 selects a free port.
    ///
    /// # Errors
    /// `AddrInUse` if the port is taken.
    pub fn bind(addr: SocketAddr) -> io::Result<Listener> {
        Listener::from_std(Blocking::bind(addr)?)
    }

    /// Like [`Listener::bind`], with a configuration for accepted streams.
    ///
    /// # Errors
    /// As [`Listener::bind`], or `InvalidInput` for an invalid configuration.
    pub fn bind_with(addr: SocketAddr, config: &aqueduct_proto::Config) -> io::Result<Listener> {
        Listener::from_std(Blocking::bind_with(addr, config)?)
    }

    /// Converts a blocking listener. Other handles to that listener are unaffected.
    ///
    /// # Errors
    /// If the process is out of file descriptors.
    pub fn from_std(listener: Blocking) -> io::Result<Listener> {
        let watch = Watch {
            backlog: listener.backlog_for_task(),
            slot: WakerSlot::default(),
            arrived: None,
        };
        Ok(Listener {
            inner: listener,
            mirror: Mirror::new(watch, Notifier::new()?),
            slot: WakerSlot::default(),
            next: Mutex::default(),
        })
    }

    /// Accepts the oldest pending connection.
    ///
    /// # Errors
    /// `WouldBlock` if there is none. If the process is out of file descriptors, the connection
    /// stays queued.
    pub fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let ready = self.next().take();
        let notifier = ready.map_or_else(Notifier::new, Ok)?;
        let cx = &mut Context::from_waker(Waker::noop());
        let Poll::Ready((stream, peer)) = self.inner.poll_accept(&self.slot, cx)? else {
            *self.next() = Some(notifier);
            return Err(io::ErrorKind::WouldBlock.into());
        };
        self.mirror.update();
        Ok((Stream::new(stream, notifier), peer))
    }

    fn next(&self) -> MutexGuard<'_, Option<Notifier>> {
        self.next.lock().unwrap_or_else(PoisonError::into_inner)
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

    /// Always returns `None`, because a peer's error never affects the listener.
    ///
    /// # Errors
    /// Never fails.
    pub fn take_error(&self) -> io::Result<Option<io::Error>> {
        self.inner.take_error()
    }
}

impl Source for Listener {
    fn register(
        &mut self,
        registry: &Registry,
        token: Token,
        interests: Interest,
    ) -> io::Result<()> {
        let wanted = interests
            .is_readable()
            .then_some((token, Interest::READABLE));
        self.mirror.register(registry, wanted)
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

/// The readiness of an accept queue.
struct Watch {
    backlog: Arc<Backlog>,
    slot: WakerSlot,
    /// The connections that had arrived at the last update, unless all were accepted.
    arrived: Option<u64>,
}

impl Subject for Watch {
    fn show(&mut self, notifier: &mut Notifier, waker: &Waker) {
        let arrived = self.backlog.watch(&self.slot, waker);
        notifier.set_readable(arrived.is_some(), arrived > self.arrived);
        self.arrived = arrived;
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.backlog.leave(&self.slot);
    }
}
