//! Lets tonic serve connections from a [`Listener`]. Clients use [`Connector`](super::Connector).

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream as FuturesStream;
use tonic::transport::server::{Connected, TcpConnectInfo};

use super::{Listener, Stream};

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
