//! The transports that the benchmark compares: `RaftNet`, plain aqueduct and kernel TCP.

use std::io;
use std::net::SocketAddr;

use aqueduct::msg::tokio::{RpcClient, RpcServer};
use aqueduct::msg::{ClientConfig, Hello, RpcError};
use aqueduct::tokio::{Endpoint, Listener};
use tokio::net::{TcpListener, TcpStream};

/// The transport between nodes and clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Transport {
    /// `RaftNet`, with all of its optimizations and checks.
    Store,
    /// The minimal Raft network that `Tcp` uses, but over aqueduct.
    Aqueduct,
    Tcp,
}

/// The cluster ID of all nodes and clients.
pub(crate) const CLUSTER: u128 = 0xA9;

/// Returns the HELLO that nodes and clients send.
pub(crate) fn hello() -> Hello {
    Hello {
        cluster: CLUSTER,
        // The message version that `RaftNet` uses when openraft has `single-term-leader` enabled.
        wire: 0x0109,
        ..Hello::default()
    }
}

/// Opens outgoing connections for a node or client.
#[derive(Clone)]
pub(crate) enum Connector {
    /// All connections of a node share a socket.
    Aqueduct(Endpoint),
    Tcp,
}

/// Accepts a node's incoming connections.
pub(crate) enum Acceptor {
    Aqueduct(Listener),
    Tcp(TcpListener),
}

impl Transport {
    /// Binds a node's address.
    pub(crate) async fn open(self, at: SocketAddr) -> io::Result<(Connector, Acceptor)> {
        Ok(match self {
            Transport::Store | Transport::Aqueduct => {
                let endpoint = Endpoint::bind(at).await?;
                let listener = endpoint.listen()?;
                (Connector::Aqueduct(endpoint), Acceptor::Aqueduct(listener))
            }
            Transport::Tcp => (Connector::Tcp, Acceptor::Tcp(TcpListener::bind(at).await?)),
        })
    }

    /// Returns a connector for a client, which accepts no connections.
    pub(crate) async fn connector(self, from: SocketAddr) -> io::Result<Connector> {
        Ok(match self {
            Transport::Store | Transport::Aqueduct => {
                Connector::Aqueduct(Endpoint::bind(SocketAddr::new(from.ip(), 0)).await?)
            }
            Transport::Tcp => Connector::Tcp,
        })
    }
}

impl Connector {
    /// Connects an RPC client. The protocol is the same over both transports.
    pub(crate) async fn connect(&self, to: SocketAddr) -> Result<RpcClient, RpcError> {
        let config = ClientConfig::default();
        match self {
            Connector::Aqueduct(from) => RpcClient::connect_from(from, to, hello(), config).await,
            Connector::Tcp => {
                let failed = |error: io::Error| RpcError::NotSent(error.to_string());
                let stream = TcpStream::connect(to).await.map_err(failed)?;
                stream.set_nodelay(true).map_err(failed)?;
                RpcClient::over_io(stream, hello(), config).await
            }
        }
    }
}

impl Acceptor {
    /// Serves all incoming connections.
    pub(crate) async fn serve(self, server: RpcServer) -> io::Result<()> {
        match self {
            Acceptor::Aqueduct(listener) => server.serve(&listener).await,
            Acceptor::Tcp(listener) => loop {
                let (stream, _) = listener.accept().await?;
                stream.set_nodelay(true)?;
                server.serve_io(stream)?;
            },
        }
    }
}
