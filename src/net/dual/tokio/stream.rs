//! [`Stream`]: an async stream of either protocol, and its halves.

use std::future::poll_fn;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use aqueduct_proto::config::Config;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf, Ready};
use tokio::net::{TcpStream, ToSocketAddrs, tcp};

use crate::dual::dial::{Dial, Protocol};
use crate::dual::{outcome, setup};
use crate::runtime::{self, tokio::Sleep};
use crate::tokio::lookup_host;

/// A stream over aqueduct or plain TCP, like `tokio::net::TcpStream`. Match on it to reach the
/// methods that only one of them has.
#[derive(Debug)]
pub enum Stream {
    /// A connection over aqueduct.
    Aqueduct(crate::tokio::Stream),
    /// A connection over plain TCP.
    Tcp(TcpStream),
}

impl Stream {
    /// Connects over aqueduct if the server has it, and otherwise over plain TCP.
    ///
    /// # Errors
    /// The error of TCP if neither works, or `TimedOut` after the connect timeout.
    ///
    /// # Cancel safety
    /// Cancelling closes every attempt.
    pub async fn connect<A: ToSocketAddrs>(addr: A) -> io::Result<Stream> {
        Stream::connect_with(addr, &Config::default()).await
    }

    /// Like [`Stream::connect`], with a [configuration](crate::dual#configuration).
    ///
    /// # Errors
    /// As [`Stream::connect`], or `InvalidInput` for a configuration that is not allowed.
    ///
    /// # Cancel safety
    /// Cancelling closes every attempt.
    pub async fn connect_with<A: ToSocketAddrs>(addr: A, config: &Config) -> io::Result<Stream> {
        setup::check(config)?;
        let begin = |(protocol, addr)| async move {
            match protocol {
                Protocol::Aqueduct => crate::tokio::Stream::connect_with(addr, config)
                    .await
                    .inspect(|stream| outcome::watch(stream.conn()))
                    .map(Stream::Aqueduct),
                Protocol::Tcp => {
                    Stream::from_tcp(TcpStream::connect(addr).await?, config.nodelay())
                }
            }
        };
        let mut dial = Dial::new(
            lookup_host(addr).await?,
            runtime::now(),
            config.connect_timeout(),
        );
        let mut sleep = Sleep::default();
        poll_fn(|cx| {
            loop {
                match dial.poll(runtime::now(), cx, begin) {
                    ControlFlow::Break(result) => return Poll::Ready(result),
                    ControlFlow::Continue(until) => ready!(sleep.poll(until, cx))?,
                }
            }
        })
        .await
    }

    pub(super) fn from_tcp(stream: TcpStream, nodelay: bool) -> io::Result<Stream> {
        if nodelay {
            stream.set_nodelay(true)?;
        }
        Ok(Stream::Tcp(stream))
    }

    /// Converts a blocking [`dual::Stream`](crate::dual::Stream) or a `std::net::TcpStream`. Plain TCP
    /// is put into non-blocking mode.
    ///
    /// # Errors
    /// If the runtime cannot register the TCP socket.
    ///
    /// # Panics
    /// For plain TCP, outside a runtime with `enable_io`.
    pub fn from_std(stream: impl Into<crate::dual::Stream>) -> io::Result<Stream> {
        match stream.into() {
            crate::dual::Stream::Aqueduct(inner) => {
                crate::tokio::Stream::from_std(inner).map(Stream::Aqueduct)
            }
            crate::dual::Stream::Tcp(inner) => {
                inner.set_nonblocking(true)?;
                TcpStream::from_std(inner).map(Stream::Tcp)
            }
        }
    }

    /// Converts into a blocking stream in non-blocking mode.
    ///
    /// # Errors
    /// Returns the error of the inner stream.
    pub fn into_std(self) -> io::Result<crate::dual::Stream> {
        either!(self, inner => inner.into_std().map(Into::into))
    }

    /// Returns true for aqueduct, and false for plain TCP.
    pub fn is_aqueduct(&self) -> bool {
        matches!(self, Stream::Aqueduct(_))
    }

    /// Splits the stream into borrowed halves.
    pub fn split(&mut self) -> (ReadHalf<'_>, WriteHalf<'_>) {
        match self {
            Stream::Aqueduct(inner) => {
                let (read, write) = inner.split();
                (ReadHalf::Aqueduct(read), WriteHalf::Aqueduct(write))
            }
            Stream::Tcp(inner) => {
                let (read, write) = inner.split();
                (ReadHalf::Tcp(read), WriteHalf::Tcp(write))
            }
        }
    }

    /// Splits the stream into halves that can move to different tasks.
    pub fn into_split(self) -> (OwnedReadHalf, OwnedWriteHalf) {
        match self {
            Stream::Aqueduct(inner) => {
                let (read, write) = inner.into_split();
                (
                    OwnedReadHalf::Aqueduct(read),
                    OwnedWriteHalf::Aqueduct(write),
                )
            }
            Stream::Tcp(inner) => {
                let (read, write) = inner.into_split();
                (OwnedReadHalf::Tcp(read), OwnedWriteHalf::Tcp(write))
            }
        }
    }

    /// Waits for data, and copies it without consuming it.
    ///
    /// # Errors
    /// Returns the error of the inner stream.
    ///
    /// # Cancel safety
    /// Cancelling loses no data.
    pub async fn peek(&self, buf: &mut [u8]) -> io::Result<usize> {
        either!(self, inner => inner.peek(buf).await)
    }

    /// Waits until the stream is in one of the states of `interest`.
    ///
    /// # Errors
    /// Returns the error of the inner stream.
    ///
    /// # Cancel safety
    /// Cancelling loses no data.
    pub async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        either!(self, inner => inner.ready(interest).await)
    }

    /// Waits until the stream is readable.
    ///
    /// # Errors
    /// Returns the error of the inner stream.
    ///
    /// # Cancel safety
    /// Cancelling loses no data.
    pub async fn readable(&self) -> io::Result<()> {
        either!(self, inner => inner.readable().await)
    }

    /// Waits until the stream is writable.
    ///
    /// # Errors
    /// Returns the error of the inner stream.
    ///
    /// # Cancel safety
    /// Cancelling loses no data.
    pub async fn writable(&self) -> io::Result<()> {
        either!(self, inner => inner.writable().await)
    }

    /// Polls for data, and copies it without consuming it.
    ///
    /// # Errors
    /// Returns the error of the inner stream.
    pub fn poll_peek(
        &self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<usize>> {
        either!(self, inner => inner.poll_peek(cx, buf))
    }

    /// Polls for read readiness.
    ///
    /// # Errors
    /// Returns the error of the inner stream.
    pub fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self, inner => inner.poll_read_ready(cx))
    }

    /// Polls for write readiness.
    ///
    /// # Errors
    /// Returns the error of the inner stream.
    pub fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self, inner => inner.poll_write_ready(cx))
    }

    /// Calls `io` if the stream is ready, and clears the readiness if it returns `WouldBlock`.
    ///
    /// # Errors
    /// `WouldBlock` if the stream is not ready, or the error of `io`.
    pub fn try_io<R>(
        &self,
        interest: Interest,
        io: impl FnOnce() -> io::Result<R>,
    ) -> io::Result<R> {
        either!(self, inner => inner.try_io(interest, io))
    }

    /// Calls `io` whenever the stream is ready, until it returns something other than `WouldBlock`.
    ///
    /// # Errors
    /// Returns the error of the inner stream, or of `io`.
    ///
    /// # Cancel safety
    /// Cancelling loses no result of `io`.
    pub async fn async_io<R>(
        &self,
        interest: Interest,
        io: impl FnMut() -> io::Result<R>,
    ) -> io::Result<R> {
        either!(self, inner => inner.async_io(interest, io).await)
    }

    forward! {
        fn peer_addr() -> SocketAddr;
        fn local_addr() -> SocketAddr;
        fn take_error() -> Option<io::Error>;
        fn set_nodelay(nodelay: bool) -> ();
        fn nodelay() -> bool;
        fn set_ttl(ttl: u32) -> ();
        fn ttl() -> u32;
        fn set_zero_linger() -> ();
        fn linger() -> Option<Duration>;
        fn try_read(buf: &mut [u8]) -> usize;
        fn try_read_buf(buf: &mut impl bytes::BufMut) -> usize;
        fn try_read_vectored(bufs: &mut [IoSliceMut<'_>]) -> usize;
        fn try_write(buf: &[u8]) -> usize;
        fn try_write_vectored(bufs: &[IoSlice<'_>]) -> usize;
    }
}

/// The read half returned by [`Stream::split`].
#[derive(Debug)]
pub enum ReadHalf<'a> {
    /// The half of an aqueduct stream.
    Aqueduct(crate::tokio::ReadHalf<'a>),
    /// The half of a TCP stream.
    Tcp(tcp::ReadHalf<'a>),
}

/// The write half returned by [`Stream::split`].
#[derive(Debug)]
pub enum WriteHalf<'a> {
    /// The half of an aqueduct stream.
    Aqueduct(crate::tokio::WriteHalf<'a>),
    /// The half of a TCP stream.
    Tcp(tcp::WriteHalf<'a>),
}

/// The read half returned by [`Stream::into_split`].
#[derive(Debug)]
pub enum OwnedReadHalf {
    /// The half of an aqueduct stream.
    Aqueduct(crate::tokio::OwnedReadHalf),
    /// The half of a TCP stream.
    Tcp(tcp::OwnedReadHalf),
}

/// The write half returned by [`Stream::into_split`]. Dropping it shuts down writing.
#[derive(Debug)]
pub enum OwnedWriteHalf {
    /// The half of an aqueduct stream.
    Aqueduct(crate::tokio::OwnedWriteHalf),
    /// The half of a TCP stream.
    Tcp(tcp::OwnedWriteHalf),
}

macro_rules! read_and_write {
    ($reader:ty, $writer:ty) => {
        impl AsyncRead for $reader {
            fn poll_read(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                buf: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                either!(self.get_mut(), inner => Pin::new(inner).poll_read(cx, buf))
            }
        }

        impl AsyncWrite for $writer {
            fn poll_write(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                buf: &[u8],
            ) -> Poll<io::Result<usize>> {
                either!(self.get_mut(), inner => Pin::new(inner).poll_write(cx, buf))
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                bufs: &[IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                either!(self.get_mut(), inner => Pin::new(inner).poll_write_vectored(cx, bufs))
            }

            fn is_write_vectored(&self) -> bool {
                either!(self, inner => inner.is_write_vectored())
            }

            fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                either!(self.get_mut(), inner => Pin::new(inner).poll_flush(cx))
            }

            fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                either!(self.get_mut(), inner => Pin::new(inner).poll_shutdown(cx))
            }
        }
    };
}

read_and_write!(Stream, Stream);
read_and_write!(ReadHalf<'_>, WriteHalf<'_>);
read_and_write!(OwnedReadHalf, OwnedWriteHalf);
