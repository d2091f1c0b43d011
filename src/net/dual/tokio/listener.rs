//! [`Listener`]: accepts both protocols asynchronously.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};

use aqueduct_proto::config::Config;
use tokio::net::{TcpListener, TcpStream, ToSocketAddrs};

use super::Stream;
use crate::dual::setup;
use crate::monitor::Monitor;
use crate::runtime;
use crate::tokio::lookup_host;

type Accepted<S> = Poll<io::Result<(S, SocketAddr)>>;

/// Accepts aqueduct and plain TCP on one port number, like `tokio::net::TcpListener`.
#[derive(Debug)]
pub struct Listener {
    aqueduct: crate::tokio::Listener,
    tcp: TcpListener,
    nodelay: bool,
    /// The protocols take turns, so that neither is starved.
    is_tcp_next: AtomicBool,
}

impl Listener {
    /// Binds the address for UDP and TCP. Port 0 selects a number that is free for both.
    ///
    /// # Errors
    /// `AddrInUse` if either port is taken.
    ///
    /// # Cancel safety
    /// Cancelling leaves no socket bound.
    pub async fn bind<A: ToSocketAddrs>(addr: A) -> io::Result<Listener> {
        Listener::bind_with(addr, &Config::default()).await
    }

    /// Like [`Listener::bind`], with a [configuration](crate::dual#configuration).
    ///
    /// # Errors
    /// As [`Listener::bind`], or `InvalidInput` for a configuration that is not allowed.
    ///
    /// # Cancel safety
    /// Cancelling leaves no socket bound.
    pub async fn bind_with<A: ToSocketAddrs>(addr: A, config: &Config) -> io::Result<Listener> {
        let addrs = Vec::from_iter(lookup_host(addr).await?);
        let (aqueduct, tcp) = setup::bind(&addrs[..], config, runtime::tokio::start)?;
        Listener::new(aqueduct, tcp, config)
    }

    /// Takes a TCP listener, such as one from socket activation, and binds its address for UDP too.
    ///
    /// The UDP socket gets its `IPV6_V6ONLY` and `SO_BINDTODEVICE`, but no other option.
    ///
    /// # Errors
    /// `AddrInUse` if the UDP port is taken, even by a listener that shares the TCP port.
    ///
    /// # Panics
    /// Outside a tokio runtime with I/O enabled.
    pub fn from_std(listener: std::net::TcpListener) -> io::Result<Listener> {
        Listener::from_std_with(listener, &Config::default())
    }

    /// Like [`Listener::from_std`], with a [configuration](crate::dual#configuration).
    ///
    /// # Errors
    /// As [`Listener::from_std`], or `InvalidInput` for a configuration that is not allowed.
    ///
    /// # Panics
    /// Outside a tokio runtime with I/O enabled.
    pub fn from_std_with(listener: std::net::TcpListener, config: &Config) -> io::Result<Listener> {
        let aqueduct = setup::bind_beside(&listener, config, runtime::tokio::start)?;
        Listener::new(aqueduct, listener, config)
    }

    fn new(
        aqueduct: crate::Listener,
        tcp: std::net::TcpListener,
        config: &Config,
    ) -> io::Result<Listener> {
        Ok(Listener {
            aqueduct: aqueduct.try_into()?,
            tcp: tcp.try_into()?,
            nodelay: config.nodelay(),
            is_tcp_next: AtomicBool::new(false),
        })
    }

    /// Waits for an incoming connection of either protocol.
    ///
    /// # Errors
    /// The error of either listener.
    ///
    /// # Cancel safety
    /// Cancelling loses no connection.
    pub async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let (mut aqueduct, mut tcp) = (pin!(self.aqueduct.accept()), pin!(self.tcp.accept()));
        poll_fn(|cx| {
            self.poll_both(
                cx,
                |cx| aqueduct.as_mut().poll(cx),
                |cx| tcp.as_mut().poll(cx),
            )
        })
        .await
    }

    /// Polls for an incoming connection. Only the most recent waker is woken.
    ///
    /// # Errors
    /// As [`Listener::accept`].
    pub fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(Stream, SocketAddr)>> {
        self.poll_both(
            cx,
            |cx| self.aqueduct.poll_accept(cx),
            |cx| self.tcp.poll_accept(cx),
        )
    }

    fn poll_both(
        &self,
        cx: &mut Context<'_>,
        mut aqueduct: impl FnMut(&mut Context<'_>) -> Accepted<crate::tokio::Stream>,
        mut tcp: impl FnMut(&mut Context<'_>) -> Accepted<TcpStream>,
    ) -> Accepted<Stream> {
        let is_tcp_next = self.is_tcp_next.fetch_not(Relaxed);
        let poll = |is_tcp| match is_tcp {
            true => tcp(cx)?.map(|(it, peer)| Ok((Stream::from_tcp(it, self.nodelay)?, peer))),
            false => aqueduct(cx).map_ok(|(it, peer)| (Stream::Aqueduct(it), peer)),
        };
        let mut polls = [is_tcp_next, !is_tcp_next].into_iter().map(poll);
        polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
    }

    /// Returns the local address.
    ///
    /// # Errors
    /// Never fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.aqueduct.local_addr()
    }

    /// Returns a monitor of the aqueduct connections. The system's tools show those over TCP.
    pub fn monitor(&self) -> Monitor {
        self.aqueduct.monitor()
    }

    /// Sets the IP time-to-live for both protocols.
    ///
    /// # Errors
    /// If the system rejects the value.
    pub fn set_ttl(&self, ttl: u32) -> io::Result<()> {
        self.tcp.set_ttl(ttl)?;
        self.aqueduct.set_ttl(ttl)
    }

    /// Returns the IP time-to-live.
    ///
    /// # Errors
    /// If the system cannot read the option.
    pub fn ttl(&self) -> io::Result<u32> {
        self.tcp.ttl()
    }
}
