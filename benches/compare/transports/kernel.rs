//! Kernel TCP.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use bytes::Bytes;
use socket2::{Domain, Socket, Type};

use crate::duplex::{Duplex, DuplexPeer};
use crate::stream::{Buffer, Peer, Stream, Tasks};

/// The accept backlog. The standard library would request only 128.
const BACKLOG: i32 = 4_096;

/// Kernel TCP with the named congestion control algorithm, or by default with the system's.
#[derive(Default)]
pub struct Kernel(Option<String>);

impl Kernel {
    pub fn new(algorithm: &str) -> Kernel {
        Kernel(Some(algorithm.into()))
    }

    /// Creates a socket, and selects the congestion control algorithm before the handshake.
    /// Selecting it later would leave BBR's pacing enabled on systems where BBR is the default.
    pub(crate) fn socket(&self, address: SocketAddr) -> io::Result<Socket> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        if let Some(algorithm) = &self.0 {
            socket.set_tcp_congestion(algorithm.as_bytes())?;
        }
        socket.set_tcp_nodelay(true)?;
        Ok(socket)
    }
}

impl Peer for Kernel {
    type Listener = TcpListener;
    type Stream = TcpStream;

    fn listen(&self, at: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
        let socket = self.socket(at)?;
        socket.set_reuse_address(true)?;
        socket.bind(&at.into())?;
        socket.listen(BACKLOG)?;
        let listener = TcpListener::from(socket);
        let address = listener.local_addr()?;
        Ok((listener, address))
    }

    async fn accept(&self, listener: &TcpListener) -> io::Result<TcpStream> {
        Ok(listener.accept()?.0)
    }

    async fn connect(&self, server: SocketAddr) -> io::Result<TcpStream> {
        let socket = self.socket(server)?;
        socket.connect(&server.into())?;
        Ok(socket.into())
    }

    fn tasks(&self) -> &Tasks {
        &Tasks::Threads
    }
}

impl DuplexPeer for Kernel {
    fn duplex(&self, stream: Self::Stream) -> Box<dyn Duplex> {
        Box::new(stream)
    }
}

impl Stream for TcpStream {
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
}
