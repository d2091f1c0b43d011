//! What carries the calls between nodes and clients: aqueduct, or kernel TCP in its place; and aqueduct as the store has it.

use std::io;
use std::net::SocketAddr;

use aqueduct::msg::tokio::{RpcClient, RpcServer};
use aqueduct::msg::{ClientConfig, Hello, RpcError};
use aqueduct::tokio::{Endpoint, Listener};
use tokio::net::{TcpListener, TcpStream};

/// Which of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Carrier {
    /// `RaftNet`, with all that it does beside carrying.
    Store,
    /// The same plain network as over TCP.
    Aqueduct,
    Tcp,
}

/// The cluster that all nodes and clients are of.
pub(crate) const CLUSTER: u128 = 0xA9;

/// What they say of themselves.
pub(crate) fn hello() -> Hello {
    Hello {
        cluster: CLUSTER,
        // That of `RaftNet` between nodes whose ids are `u64`.
        wire: 0x0109,
        ..Hello::default()
    }
}

/// Where a node, or a client, connects from, and a node is connected to.
#[derive(Clone)]
pub(crate) enum Door {
    /// All connections of a node share a socket.
    Aqueduct(Endpoint),
    Tcp,
}

/// Where a node is connected to.
pub(crate) enum Entrance {
    Aqueduct(Listener),
    Tcp(TcpListener),
}

impl Carrier {
    /// Opens a node's address.
    pub(crate) async fn open(self, at: SocketAddr) -> io::Result<(Door, Entrance)> {
        Ok(match self {
            Carrier::Store | Carrier::Aqueduct => {
                let endpoint = Endpoint::bind(at).await?;
                let listener = endpoint.listen()?;
                (Door::Aqueduct(endpoint), Entrance::Aqueduct(listener))
            }
            Carrier::Tcp => (Door::Tcp, Entrance::Tcp(TcpListener::bind(at).await?)),
        })
    }

    /// For somebody who is not connected to.
    pub(crate) async fn door(self, from: SocketAddr) -> io::Result<Door> {
        Ok(match self {
            Carrier::Store | Carrier::Aqueduct => {
                Door::Aqueduct(Endpoint::bind(SocketAddr::new(from.ip(), 0)).await?)
            }
            Carrier::Tcp => Door::Tcp,
        })
    }
}

impl Door {
    /// Calls by the same protocol over both.
    pub(crate) async fn connect(&self, to: SocketAddr) -> Result<RpcClient, RpcError> {
        let config = ClientConfig::default();
        match self {
            Door::Aqueduct(from) => RpcClient::connect_from(from, to, hello(), config).await,
            Door::Tcp => {
                let failed = |error: io::Error| RpcError::NotSent(error.to_string());
                let stream = TcpStream::connect(to).await.map_err(failed)?;
                stream.set_nodelay(true).map_err(failed)?;
                RpcClient::over_io(stream, hello(), config).await
            }
        }
    }
}

impl Entrance {
    /// Serves whoever comes.
    pub(crate) async fn serve(self, server: RpcServer) -> io::Result<()> {
        match self {
            Entrance::Aqueduct(listener) => server.serve(&listener).await,
            Entrance::Tcp(listener) => loop {
                let (stream, _) = listener.accept().await?;
                stream.set_nodelay(true)?;
                server.serve_io(stream)?;
            },
        }
    }
}
