//! [`Listener`]: connections that others open, by events.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use mio::event::Source;
use mio::{Interest, Registry, Token};

use super::Stream;
use super::notifier::{Sign, Signs, Tone};
use crate::Listener as Blocking;

/// A listener whose readiness a `mio::Poll` tells: what `mio::net::TcpListener` is over IP.
///
/// Register it for `READABLE`, and accept until `WouldBlock`: see the [module](super).
pub struct Listener {
    inner: Blocking,
    sign: Sign,
    /// Those of the next stream: a connection that is taken and finds no descriptors left would be lost.
    next: Mutex<Option<Signs>>,
}

impl Listener {
    /// Binds a UDP socket and listens on it. Port 0 lets the system choose.
    ///
    /// # Errors
    /// `AddrInUse` if somebody has the port; no address is ever reused silently.
    pub fn bind(addr: SocketAddr) -> io::Result<Listener> {
        Listener::from_std(Blocking::bind(addr)?)
    }

    /// A listener for events out of one for threads. Any other handle to it stays as it is.
    ///
    /// # Errors
    /// What the system says if it has no descriptors left.
    pub fn from_std(listener: Blocking) -> io::Result<Listener> {
        Ok(Listener {
            inner: listener,
            sign: Sign::new(Tone::Readable)?,
            next: Mutex::default(),
        })
    }

    /// Takes the connection that has waited longest.
    ///
    /// # Errors
    /// `WouldBlock` if there is none; what the system says if it has no descriptors left: the connection waits on.
    pub fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let ready = self.next().take();
        self.sign.quiet();
        let mut cx = Context::from_waker(&self.sign.waker);
        let signs = ready.map_or_else(Signs::new, Ok).inspect_err(|_| {
            self.inner.watch(&self.sign.slot, &cx);
        })?;
        match self.inner.poll_accept(&self.sign.slot, &mut cx) {
            Poll::Pending => {
                *self.next() = Some(signs);
                Err(io::ErrorKind::WouldBlock.into())
            }
            Poll::Ready(accepted) => {
                // There may be more.
                self.sign.ring();
                let (stream, peer) = accepted?;
                Ok((Stream::with_signs(stream, signs), peer))
            }
        }
    }

    fn next(&self) -> MutexGuard<'_, Option<Signs>> {
        self.next.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The address that it listens at.
    ///
    /// # Errors
    /// None today; the signature is that of `mio::net::TcpListener`.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    /// The error that is pending: never any, as no error of one peer is one of the listener.
    ///
    /// # Errors
    /// None.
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
        self.sign.listen(registry, token, interests.is_readable())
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
        self.sign.listen(registry, Token(0), false)
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.inner.leave(&self.sign.slot);
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}
