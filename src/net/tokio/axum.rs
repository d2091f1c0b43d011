//! Lets axum serve connections from a [`Listener`].

use std::io;
use std::net::SocketAddr;

use axum::extract::connect_info::Connected;
use axum::serve::IncomingStream;

use super::{Listener, Stream};
use crate::tokio::{PeerAddr, PeerInfo};

/// Serves HTTP over aqueduct: `axum::serve(listener, router)`.
///
/// ```no_run
/// # use aqueduct_net as aqueduct;
/// use aqueduct::tokio::Listener;
/// use axum::{Router, routing::get};
///
/// # async fn run() -> std::io::Result<()> {
/// let listener = Listener::bind("127.0.0.1:8080").await?;
/// let router: Router = Router::new().route("/", get(|| async { "over the valley" }));
/// axum::serve(listener, router).await
/// # }
/// ```
impl axum::serve::Listener for Listener {
    type Io = Stream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Stream, SocketAddr) {
        match Listener::accept(self).await {
            Ok(accepted) => accepted,
            // A peer cannot cause an `accept` error, so this one means that the event loop has
            // ended and no connection will ever arrive.
            Err(error) => {
                aqueduct_proto::log!(ERROR, %error, "the listener has stopped accepting connections");
                std::future::pending().await
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Listener::local_addr(self)
    }
}

impl Connected<IncomingStream<'_, Listener>> for PeerAddr {
    fn connect_info(stream: IncomingStream<'_, Listener>) -> Self {
        PeerAddr(*stream.remote_addr())
    }
}

impl Connected<IncomingStream<'_, Listener>> for PeerInfo {
    fn connect_info(stream: IncomingStream<'_, Listener>) -> Self {
        stream.io().peer_info()
    }
}
