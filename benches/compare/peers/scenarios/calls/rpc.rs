//! aqueduct's RPC, with its defaults.

use std::io;
use std::net::SocketAddr;

use aqueduct::msg::tokio::{RpcClient, RpcServer};
use aqueduct::msg::{ClientConfig, Hello, ServerConfig};
use aqueduct::tokio::Listener;
use aqueduct_benchkit::peer::announce;
use bytes::Bytes;

use super::{Caller, respond};

impl Caller for RpcClient {
    async fn serve(at: SocketAddr) -> io::Result<()> {
        let listener = Listener::bind(at).await?;
        announce(listener.local_addr()?)?;
        let handler = |_, request| async { Ok(respond(request)) };
        let server = RpcServer::new(Hello::default(), ServerConfig::default(), handler);
        server.serve(&listener).await
    }

    async fn connect(server: SocketAddr) -> io::Result<Self> {
        let client = RpcClient::connect(server, Hello::default(), ClientConfig::default());
        client.await.map_err(io::Error::other)
    }

    async fn call(&self, request: Bytes) -> io::Result<Bytes> {
        let response = RpcClient::call(self, 1, request);
        response.await.map_err(io::Error::other)
    }
}
