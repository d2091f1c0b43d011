//! [`Listener`]: accepts incoming connections in a mio event loop.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use mio::event::Source;
use mio::{Interest, Registry, Token};

use super::Stream;
use super::notifier::{EventKind, Readiness, StreamReadiness};
use crate::Listener as Blocking;

/// A non-blocking listener, like `mio::net::TcpListener`.
///
/// Register it for `READABLE`, and accept until `WouldBlock`. See the [module](super).
pub struct Listener {
    inner: Blocking,
    readiness: Readiness,
    /// The notifiers for the next accepted stream. They are created before its connection is
    /// dequeued, so that running out of descriptors does not lose the connection.
    next: Mutex<Option<StreamReadiness>>,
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
        Ok(Listener {
            inner: listener,
            readiness: Readiness::new(EventKind::Readable)?,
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
        self.readiness.clear();
        let mut cx = Context::from_waker(&self.readiness.waker);
        let notifiers = ready
            .map_or_else(StreamReadiness::new, Ok)
            .inspect_err(|_| {
                self.inner.watch(&self.readiness.slot, &cx);
            })?;
        match self.inner.poll_accept(&self.readiness.slot, &mut cx) {
            Poll::Pending => {
                *self.next() = Some(notifiers);
                Err(io::ErrorKind::WouldBlock.into())
            }
            Poll::Ready(accepted) => {
                // More connections may be queued.
                self.readiness.set();
                let (stream, peer) = accepted?;
                Ok((Stream::with_readiness(stream, notifiers), peer))
            }
        }
    }

    fn next(&self) -> MutexGuard<'_, Option<StreamReadiness>> {
        self.next.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the local address.
    ///
    /// # Errors
    /// Never fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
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
        self.readiness
            .set_registered(registry, token, interests.is_readable())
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
        self.readiness.set_registered(registry, Token(0), false)
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.inner.leave(&self.readiness.slot);
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}
