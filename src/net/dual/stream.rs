//! [`Stream`]: a blocking stream of either protocol.

use std::future::poll_fn;
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream, ToSocketAddrs};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use aqueduct_proto::config::{Config, TIMEOUT_MAX, TIMEOUT_MIN};
use mio::Interest;

use super::dial::{Dial, Protocol};
use super::selector::Selector;
use super::{outcome, setup};
use crate::connect::handshake_result;
use crate::runtime::{self, Side};
use crate::stream::{begin, zero_timeout};

/// A stream over aqueduct or plain TCP, like `std::net::TcpStream`. Match on it to reach the methods
/// that only one of them has.
#[derive(Debug)]
pub enum Stream {
    /// A connection over aqueduct.
    Aqueduct(crate::Stream),
    /// A connection over plain TCP.
    Tcp(TcpStream),
}

impl Stream {
    /// Connects over aqueduct if the server has it, and otherwise over plain TCP.
    ///
    /// # Errors
    /// The error of TCP if neither works, or `TimedOut` after the connect timeout.
    pub fn connect<A: ToSocketAddrs>(addr: A) -> io::Result<Stream> {
        Stream::connect_with(addr, &Config::default())
    }

    /// Like [`Stream::connect`], with a single address and a timeout.
    ///
    /// # Errors
    /// As [`Stream::connect`], or `InvalidInput` if the timeout is zero.
    pub fn connect_timeout(addr: &SocketAddr, timeout: Duration) -> io::Result<Stream> {
        if timeout.is_zero() {
            return Err(zero_timeout());
        }
        let config = Config::new().with_connect_timeout(timeout.clamp(TIMEOUT_MIN, TIMEOUT_MAX));
        Stream::connect_with(addr, &config)
    }

    /// Like [`Stream::connect`], with a [configuration](super#configuration).
    ///
    /// # Errors
    /// As [`Stream::connect`], or `InvalidInput` for a configuration that is not allowed.
    pub fn connect_with<A: ToSocketAddrs>(addr: A, config: &Config) -> io::Result<Stream> {
        setup::check(config)?;
        let (addrs, selector) = (addr.to_socket_addrs()?, &Selector::new()?);
        let begin = |(protocol, addr)| async move {
            match protocol {
                Protocol::Aqueduct => connect_aqueduct(addr, config).await,
                Protocol::Tcp => connect_tcp(addr, config, selector).await,
            }
        };
        let mut dial = Dial::new(addrs, runtime::now(), config.connect_timeout());
        loop {
            match dial.poll(runtime::now(), &mut selector.context(), begin) {
                ControlFlow::Break(result) => return result,
                ControlFlow::Continue(until) => selector.wait(Some(until - runtime::now()))?,
            }
        }
    }

    pub(super) fn from_tcp(stream: mio::net::TcpStream, nodelay: bool) -> io::Result<Stream> {
        let stream = TcpStream::from(stream);
        stream.set_nonblocking(false)?;
        if nodelay {
            stream.set_nodelay(true)?;
        }
        Ok(Stream::Tcp(stream))
    }

    /// Returns true for aqueduct, and false for plain TCP.
    pub fn is_aqueduct(&self) -> bool {
        matches!(self, Stream::Aqueduct(_))
    }

    /// Creates another handle to the same stream.
    ///
    /// # Errors
    /// If the process is out of file descriptors.
    pub fn try_clone(&self) -> io::Result<Stream> {
        match self {
            Stream::Aqueduct(inner) => inner.try_clone().map(Stream::Aqueduct),
            Stream::Tcp(inner) => inner.try_clone().map(Stream::Tcp),
        }
    }

    forward! {
        fn peer_addr() -> SocketAddr;
        fn local_addr() -> SocketAddr;
        fn take_error() -> Option<io::Error>;
        fn set_nodelay(nodelay: bool) -> ();
        fn nodelay() -> bool;
        fn set_ttl(ttl: u32) -> ();
        fn ttl() -> u32;
        fn shutdown(how: Shutdown) -> ();
        fn peek(buf: &mut [u8]) -> usize;
        fn set_read_timeout(timeout: Option<Duration>) -> ();
        fn read_timeout() -> Option<Duration>;
        fn set_write_timeout(timeout: Option<Duration>) -> ();
        fn write_timeout() -> Option<Duration>;
        fn set_nonblocking(nonblocking: bool) -> ();
    }
}

impl From<crate::Stream> for Stream {
    fn from(stream: crate::Stream) -> Self {
        Stream::Aqueduct(stream)
    }
}

impl From<TcpStream> for Stream {
    fn from(stream: TcpStream) -> Self {
        Stream::Tcp(stream)
    }
}

async fn connect_aqueduct(addr: SocketAddr, config: &Config) -> io::Result<Stream> {
    let owner = begin(&runtime::common()?, addr, &Arc::new(config.clone()))?;
    // `opened` finds the same result, without blocking.
    let _ = owner.0.wait_on([Side::Write], handshake_result).await;
    let stream = crate::Stream::opened(owner, config)?;
    outcome::watch(stream.conn());
    Ok(Stream::Aqueduct(stream))
}

async fn connect_tcp(addr: SocketAddr, config: &Config, selector: &Selector) -> io::Result<Stream> {
    let mut stream = mio::net::TcpStream::connect(addr)?;
    selector.register(&mut stream, Interest::WRITABLE)?;
    let connected = poll_fn(|_| match stream.take_error()? {
        Some(error) => Poll::Ready(Err(error)),
        None if is_connected(&stream) => Poll::Ready(Ok(())),
        None => Poll::Pending,
    });
    connected.await?;
    Stream::from_tcp(stream, config.nodelay())
}

/// Windows names the peer before the handshake has completed, but it rejects a write until then.
fn is_connected(mut stream: &mio::net::TcpStream) -> bool {
    stream.peer_addr().is_ok() && (!cfg!(windows) || stream.write(&[]).is_ok())
}

macro_rules! read_and_write {
    ($($type:ty),*) => {$(
        impl Read for $type {
            fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
                either!(Stream, &*self, inner => { inner }.read(buf))
            }

            fn read_vectored(&mut self, bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
                either!(Stream, &*self, inner => { inner }.read_vectored(bufs))
            }
        }

        impl Write for $type {
            fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
                either!(Stream, &*self, inner => { inner }.write(buf))
            }

            fn write_vectored(&mut self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
                either!(Stream, &*self, inner => { inner }.write_vectored(bufs))
            }

            fn flush(&mut self) -> io::Result<()> {
                either!(Stream, &*self, inner => { inner }.flush())
            }
        }
    )*};
}

read_and_write!(Stream, &Stream);
