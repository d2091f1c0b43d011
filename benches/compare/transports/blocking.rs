//! aqueduct's blocking API.

use std::io::{self, Read, Write};
use std::net::SocketAddr;

use aqueduct::{Config, Endpoint, EndpointConfig, Listener, Stream as Connection};
use bytes::Bytes;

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

/// One configuration of aqueduct's blocking API. Each client has a socket of its own.
pub struct Aqueduct {
    config: Config,
}

impl Aqueduct {
    pub fn new(config: Config) -> Aqueduct {
        Aqueduct { config }
    }
}

fn without_delay(connection: Connection) -> io::Result<Connection> {
    connection.set_nodelay(true)?;
    Ok(connection)
}

impl Peer for Aqueduct {
    type Listener = Listener;
    type Stream = Connection;

    fn listen(&self, at: SocketAddr) -> io::Result<(Listener, SocketAddr)> {
        let listener = Endpoint::builder()
            .endpoint_config(endpoint())
            .config(self.config.clone())
            .bind(at)?
            .listen()?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    }

    async fn accept(&self, listener: &Listener) -> io::Result<Connection> {
        without_delay(listener.accept()?.0)
    }

    async fn connect(&self, server: SocketAddr) -> io::Result<Connection> {
        without_delay(Connection::connect_with(server, &self.config)?)
    }

    fn tasks(&self) -> &Tasks {
        &Tasks::Threads
    }
}

impl DuplexPeer for Aqueduct {
    fn duplex(&self, stream: Self::Stream) -> Box<dyn Duplex> {
        Box::new(stream)
    }
}

impl Stream for Connection {
    async fn read<'b>(&mut self, into: &'b mut Buffer, max: usize) -> io::Result<&'b [u8]> {
        let length = Read::read(self, &mut into.space[..max])?;
        Ok(&into.space[..length])
    }

    async fn write(&mut self, data: Bytes) -> io::Result<()> {
        self.write_all(&data)
    }

    fn allow_delay(&self) -> io::Result<()> {
        self.set_nodelay(false)
    }

    fn retransmitted(&self) -> Option<u64> {
        Some(self.info().bytes_retransmitted)
    }
}
