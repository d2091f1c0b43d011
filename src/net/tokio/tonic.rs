//! Lets tonic serve connections from a [`Listener`]. Clients use [`Connector`](super::Connector).

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream as FuturesStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::{Connected, TcpConnectInfo};

use super::{Listener, Stream};
use crate::tokio::PeerInfo;

/// A stream of accepted connections, for tonic's `serve_with_incoming`.
///
/// ```no_run
/// # use aqueduct_net as aqueduct;
/// use aqueduct::tokio::{Incoming, Listener};
///
/// # async fn run() -> std::io::Result<()> {
/// let incoming = Incoming::new(Listener::bind("127.0.0.1:50051").await?);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Incoming {
    listener: Listener,
    has_failed: bool,
}

impl Incoming {
    /// Wraps a listener.
    pub fn new(listener: Listener) -> Self {
        Incoming {
            listener,
            has_failed: false,
        }
    }

    /// Gives each request a [`PeerInfo`] in its extensions.
    ///
    /// tonic keeps one such value per connection, so `Request::remote_addr` and `local_addr` then
    /// return `None`. Use [`PeerInfo::addr`].
    pub fn with_peer_info(self) -> WithPeerInfo<Incoming> {
        WithPeerInfo(self)
    }
}

impl FuturesStream for Incoming {
    type Item = io::Result<Stream>;

    fn poll_next(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Stream>>> {
        // A listener's error is permanent, but tonic would keep polling after it.
        if self.has_failed {
            return Poll::Ready(None);
        }
        let accepted = ready!(self.listener.poll_accept(cx));
        self.has_failed = accepted.is_err();
        Poll::Ready(Some(accepted.map(|(stream, _)| stream)))
    }
}

/// Provides the addresses in tonic's TCP type, so that `Request::remote_addr` works.
impl Connected for Stream {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        TcpConnectInfo {
            local_addr: self.local_addr().ok(),
            remote_addr: self.peer_addr().ok(),
        }
    }
}

/// The result of [`Incoming::with_peer_info`], or one of its connections.
#[derive(Debug)]
pub struct WithPeerInfo<T>(T);

impl FuturesStream for WithPeerInfo<Incoming> {
    type Item = io::Result<WithPeerInfo<Stream>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.0).poll_next(cx).map_ok(WithPeerInfo)
    }
}

impl Connected for WithPeerInfo<Stream> {
    type ConnectInfo = PeerInfo;

    fn connect_info(&self) -> PeerInfo {
        self.0.peer_info()
    }
}

impl AsyncRead for WithPeerInfo<Stream> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for WithPeerInfo<Stream> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
