//! What a request handler can learn about its client.

use std::net::SocketAddr;

use aqueduct_proto::crypto::TlsInfo;

use super::Stream;

/// The client's address, for use as `axum::extract::ConnectInfo<PeerAddr>`.
///
/// Serve the router with `Router::into_make_service_with_connect_info::<PeerAddr>` to provide it.
#[cfg(feature = "axum")]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct PeerAddr(pub SocketAddr);

/// The address and the identity of a client, for the handlers of axum and tonic.
///
/// With axum, serve `Router::into_make_service_with_connect_info::<PeerInfo>`, and extract
/// `ConnectInfo<PeerInfo>`. With tonic, serve `Incoming::with_peer_info`, and call
/// `request.extensions().get::<PeerInfo>()`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PeerInfo {
    /// The address that the client connected from.
    pub addr: SocketAddr,
    /// The result of the TLS handshake, or `None` for a plaintext stream.
    pub tls: Option<TlsInfo>,
}

impl PeerInfo {
    /// Creates the value, for a test of a handler.
    pub fn new(addr: SocketAddr, tls: Option<TlsInfo>) -> Self {
        PeerInfo { addr, tls }
    }
}

impl Stream {
    pub(super) fn peer_info(&self) -> PeerInfo {
        PeerInfo::new(self.conn().peer, self.tls_info())
    }
}
