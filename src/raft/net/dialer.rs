//! [`Dialer`]: opens a node's streams, and ends them all when the node shuts down.

use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use aqueduct_net::WeakStream;
use aqueduct_net::tokio::{Endpoint, Stream};
use tokio::sync::watch;

/// The port from which a stream is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Port {
    /// That of the node's endpoint, if it can reach the peer's IP version.
    Own,
    New,
}

/// The network's only handle to its endpoint, so that no task or clone keeps the address bound.
#[derive(Debug)]
pub(crate) struct Dialer {
    /// It is `None` after the shutdown. Each handshake holds a receiver while it uses the endpoint.
    endpoint: watch::Sender<Option<Endpoint>>,
    streams: Mutex<Vec<WeakStream>>,
}

impl Dialer {
    pub(crate) fn new(endpoint: Endpoint) -> Self {
        Dialer {
            endpoint: watch::Sender::new(Some(endpoint)),
            streams: Mutex::default(),
        }
    }

    /// Opens a stream. Run this as a task, because a shutdown waits until it is polled.
    pub(crate) async fn connect(&self, to: &[SocketAddr], port: Port) -> io::Result<Stream> {
        let shut_down = || io::Error::other("this node has shut down");
        let mut in_use = self.endpoint.subscribe();
        let endpoint = in_use.borrow().clone().ok_or_else(shut_down)?;
        let stream = tokio::select! {
            stream = open(endpoint, to, port) => stream?,
            _ = in_use.changed() => return Err(shut_down()),
        };
        let mut streams = self.streams();
        streams.retain(|it| !it.is_gone());
        streams.push(WeakStream::new(stream.blocking()));
        Ok(stream)
    }

    /// Drops the endpoint, ends the handshakes, and resets the streams. They carry only requests, and
    /// one to a silent peer would keep the socket open for as long as it retransmits.
    pub(crate) async fn shutdown(&self) {
        drop(self.endpoint.send_replace(None));
        self.endpoint.closed().await;
        let streams = std::mem::take(&mut *self.streams());
        streams.iter().for_each(WeakStream::abort);
    }

    fn streams(&self) -> MutexGuard<'_, Vec<WeakStream>> {
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn open(endpoint: Endpoint, to: &[SocketAddr], port: Port) -> io::Result<Stream> {
    let mut local = endpoint.local_addr()?;
    // Members may be on different IP versions, and then need a socket of the peer's version.
    if !to.iter().any(|it| can_send(local, *it)) {
        return Stream::connect_with(to, endpoint.config()).await;
    } else if port == Port::Own {
        return endpoint.connect(to).await;
    }
    local.set_port(0);
    let builder = Endpoint::builder().config(endpoint.config().clone());
    Endpoint::bind_with(local, builder).await?.connect(to).await
}

/// Returns whether a socket at `local` can send to `to`. Only the IPv6 wildcard serves both versions.
fn can_send(local: SocketAddr, to: SocketAddr) -> bool {
    local.ip().to_canonical().is_ipv4() == to.ip().to_canonical().is_ipv4()
        || (local.is_ipv6() && local.ip().is_unspecified())
}
