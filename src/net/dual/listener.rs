//! [`Listener`]: accepts both protocols on the calling thread.

use std::fmt;
use std::io;
use std::iter::FusedIterator;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::Poll;

use aqueduct_proto::config::Config;
use mio::Interest;
use mio::net::TcpListener;

use super::selector::Selector;
use super::{Stream, setup};
use crate::monitor::Monitor;
use crate::runtime::{self, WakerSlot, sys::lock};

/// Accepts aqueduct and plain TCP on one port number, like `std::net::TcpListener`.
pub struct Listener(Arc<Shared>);

struct Shared {
    aqueduct: crate::Listener,
    tcp: TcpListener,
    nodelay: bool,
    selector: Selector,
    slot: WakerSlot,
    /// Held by the one thread that waits, because a wakeup may stand for several connections.
    waiting: Mutex<()>,
    is_nonblocking: AtomicBool,
    /// The protocols take turns, so that neither is starved.
    is_tcp_next: AtomicBool,
}

impl Listener {
    /// Binds the address for UDP and TCP. Port 0 selects a number that is free for both.
    ///
    /// # Errors
    /// `AddrInUse` if either port is taken.
    pub fn bind<A: ToSocketAddrs>(addr: A) -> io::Result<Listener> {
        Listener::bind_with(addr, &Config::default())
    }

    /// Like [`Listener::bind`], with a [configuration](super#configuration) for accepted streams.
    ///
    /// # Errors
    /// As [`Listener::bind`], or `InvalidInput` for a configuration that is not allowed.
    pub fn bind_with<A: ToSocketAddrs>(addr: A, config: &Config) -> io::Result<Listener> {
        let (aqueduct, tcp) = setup::bind(addr, config, runtime::start)?;
        Listener::new(aqueduct, tcp, config)
    }

    /// Takes a TCP listener, such as one from socket activation, and binds its address for UDP too.
    ///
    /// The UDP socket gets its `IPV6_V6ONLY` and `SO_BINDTODEVICE`, but no other option. The new
    /// listener starts in blocking mode.
    ///
    /// # Errors
    /// `AddrInUse` if the UDP port is taken, even by a listener that shares the TCP port.
    pub fn from_std(listener: std::net::TcpListener) -> io::Result<Listener> {
        Listener::from_std_with(listener, &Config::default())
    }

    /// Like [`Listener::from_std`], with a [configuration](crate::dual#configuration).
    ///
    /// # Errors
    /// As [`Listener::from_std`], or `InvalidInput` for a configuration that is not allowed.
    pub fn from_std_with(listener: std::net::TcpListener, config: &Config) -> io::Result<Listener> {
        let aqueduct = setup::bind_beside(&listener, config, runtime::start)?;
        Listener::new(aqueduct, listener, config)
    }

    fn new(
        aqueduct: crate::Listener,
        tcp: std::net::TcpListener,
        config: &Config,
    ) -> io::Result<Listener> {
        let (mut tcp, selector) = (TcpListener::from_std(tcp), Selector::new()?);
        selector.register(&mut tcp, Interest::READABLE)?;
        Ok(Listener(Arc::new(Shared {
            aqueduct,
            tcp,
            nodelay: config.nodelay(),
            selector,
            slot: WakerSlot::default(),
            waiting: Mutex::new(()),
            is_nonblocking: AtomicBool::new(false),
            is_tcp_next: AtomicBool::new(false),
        })))
    }

    /// Waits for an incoming connection of either protocol.
    ///
    /// # Errors
    /// `WouldBlock` in non-blocking mode if there is none, or the error of either listener.
    pub fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let waiting = (!self.0.is_nonblocking.load(Relaxed)).then(|| lock(&self.0.waiting));
        loop {
            let is_tcp_next = self.0.is_tcp_next.fetch_not(Relaxed);
            for is_tcp in [is_tcp_next, !is_tcp_next] {
                match if is_tcp {
                    self.try_tcp()
                } else {
                    self.try_aqueduct()
                } {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    accepted => return accepted,
                }
            }
            if waiting.is_none() {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            self.0.selector.wait(None)?;
        }
    }

    fn try_tcp(&self) -> io::Result<(Stream, SocketAddr)> {
        let (stream, peer) = self.0.tcp.accept()?;
        Ok((Stream::from_tcp(stream, self.0.nodelay)?, peer))
    }

    fn try_aqueduct(&self) -> io::Result<(Stream, SocketAddr)> {
        let cx = &mut self.0.selector.context();
        match self.0.aqueduct.poll_accept(&self.0.slot, cx)? {
            Poll::Ready((stream, peer)) => Ok((Stream::Aqueduct(stream), peer)),
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    /// Returns an endless iterator over incoming connections.
    pub fn incoming(&self) -> Incoming<'_> {
        Incoming(self)
    }

    /// Creates another handle to the same listener.
    ///
    /// # Errors
    /// Never fails.
    pub fn try_clone(&self) -> io::Result<Listener> {
        Ok(Listener(self.0.clone()))
    }

    /// Makes `accept` return `WouldBlock` instead of waiting. Accepted streams do not inherit this.
    ///
    /// # Errors
    /// Never fails.
    pub fn set_nonblocking(&self, nonblocking: bool) -> io::Result<()> {
        self.0.is_nonblocking.store(nonblocking, Relaxed);
        Ok(())
    }

    /// Returns and clears the pending error of the TCP socket.
    ///
    /// # Errors
    /// If the system cannot read the option.
    pub fn take_error(&self) -> io::Result<Option<io::Error>> {
        self.0.tcp.take_error()
    }

    /// Returns the local address.
    ///
    /// # Errors
    /// Never fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.aqueduct.local_addr()
    }

    /// Returns a monitor of the aqueduct connections. The system's tools show those over TCP.
    pub fn monitor(&self) -> Monitor {
        self.0.aqueduct.monitor()
    }

    /// Sets the IP time-to-live for both protocols.
    ///
    /// # Errors
    /// If the system rejects the value.
    pub fn set_ttl(&self, ttl: u32) -> io::Result<()> {
        self.0.tcp.set_ttl(ttl)?;
        self.0.aqueduct.set_ttl(ttl)
    }

    /// Returns the IP time-to-live.
    ///
    /// # Errors
    /// If the system cannot read the option.
    pub fn ttl(&self) -> io::Result<u32> {
        self.0.tcp.ttl()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.aqueduct.leave(&self.slot);
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.aqueduct.fmt(f)
    }
}

/// An iterator over incoming connections, created by [`Listener::incoming`].
#[derive(Debug)]
pub struct Incoming<'a>(&'a Listener);

impl Iterator for Incoming<'_> {
    type Item = io::Result<Stream>;

    fn next(&mut self) -> Option<io::Result<Stream>> {
        Some(self.0.accept().map(|(stream, _)| stream))
    }
}

impl FusedIterator for Incoming<'_> {}
