//! The variants of aqueduct's blocking API: copying, zero-copy with `Bytes`, and one shared socket.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};

use aqueduct::{Config, Endpoint, EndpointConfig, Listener, Stream as Connection};
use bytes::{Buf, Bytes};

use crate::duplex::{Duplex, DuplexPeer};
use crate::stream::{Buffer, Peer, Stream, Tasks};

/// A backlog large enough for a thousand clients that connect at once.
const BACKLOG: usize = 4_096;
/// The default `net.core.rmem_max` of most Linux distributions.
pub const STOCK_BUFFER: usize = 212_992;

/// Returns the listener's configuration, with the largest socket buffer that this machine allows.
pub fn endpoint() -> EndpointConfig {
    EndpointConfig::new().with_backlog(BACKLOG)
}

/// Returns the listener's configuration, with the socket buffer that an untuned machine allows.
pub fn stock_endpoint() -> EndpointConfig {
    endpoint().with_socket_buffer(STOCK_BUFFER)
}

/// One configuration of aqueduct's blocking API.
pub struct Aqueduct {
    config: Config,
    endpoint: EndpointConfig,
    /// Whether to use `read_bytes` and `write_bytes` instead of `read` and `write`.
    shares: bool,
    /// The endpoint that all client connections share. If `None`, each has its own socket.
    client: Option<Endpoint>,
}

/// Returns a variant that uses `read` and `write`, like `TcpStream`.
pub fn copying(config: Config) -> Aqueduct {
    Aqueduct {
        config,
        endpoint: endpoint(),
        shares: false,
        client: None,
    }
}

/// Like [`copying`], but limits the listener to the socket buffer of an untuned machine.
pub fn on_stock_machine(config: Config) -> Aqueduct {
    Aqueduct {
        endpoint: stock_endpoint(),
        ..copying(config)
    }
}

/// Returns a variant that uses `read_bytes` and `write_bytes`.
pub fn sharing(config: Config) -> Aqueduct {
    Aqueduct {
        shares: true,
        ..copying(config)
    }
}

/// Like [`copying`], but all client connections share one UDP socket.
///
/// # Errors
///
/// Fails if the socket cannot be bound.
pub fn on_one_socket(config: Config) -> io::Result<Aqueduct> {
    let client = Endpoint::builder()
        .config(config.clone())
        .bind((Ipv4Addr::UNSPECIFIED, 0))?;
    Ok(Aqueduct {
        client: Some(client),
        ..copying(config)
    })
}

impl Aqueduct {
    fn stream(&self, connection: Connection) -> io::Result<Shared> {
        connection.set_nodelay(true)?;
        Ok(Shared {
            connection,
            shares: self.shares,
        })
    }
}

impl Peer for Aqueduct {
    type Listener = Listener;
    type Stream = Shared;

    fn listen(&self, at: SocketAddr) -> io::Result<(Listener, SocketAddr)> {
        let listener = Endpoint::builder()
            .endpoint_config(self.endpoint.clone())
            .config(self.config.clone())
            .bind(at)?
            .listen()?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    }

    async fn accept(&self, listener: &Listener) -> io::Result<Shared> {
        self.stream(listener.accept()?.0)
    }

    async fn connect(&self, server: SocketAddr) -> io::Result<Shared> {
        self.stream(match &self.client {
            Some(client) => client.connect(server)?,
            None => Connection::connect_with(server, &self.config)?,
        })
    }

    fn tasks(&self) -> &Tasks {
        &Tasks::Threads
    }
}

impl DuplexPeer for Aqueduct {
    fn duplex(&self, stream: Self::Stream) -> Box<dyn Duplex> {
        Box::new(stream.connection)
    }
}

/// A stream, with a flag that selects the zero-copy `read_bytes` and `write_bytes` methods.
pub struct Shared {
    connection: Connection,
    shares: bool,
}

impl Stream for Shared {
    async fn read<'b>(&mut self, into: &'b mut Buffer, max: usize) -> io::Result<&'b [u8]> {
        if self.shares {
            into.bytes = self.connection.read_bytes(max)?;
            return Ok(&into.bytes);
        }
        let length = self.connection.read(&mut into.space[..max])?;
        Ok(&into.space[..length])
    }

    async fn write(&mut self, mut data: Bytes) -> io::Result<()> {
        if !self.shares {
            return self.connection.write_all(&data);
        }
        while !data.is_empty() {
            let taken = self.connection.write_bytes(data.clone())?;
            data.advance(taken);
        }
        Ok(())
    }

    fn allow_delay(&self) -> io::Result<()> {
        self.connection.set_nodelay(false)
    }

    fn retransmitted(&self) -> Option<u64> {
        Some(self.connection.info().bytes_retransmitted)
    }
}
