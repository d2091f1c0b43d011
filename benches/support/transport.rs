//! A common interface to the stream transports that are compared.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};

/// A blocking stream transport.
pub trait Transport {
    /// The transport's listening socket.
    type Listener;
    /// The transport's connection.
    type Stream: Read + Write;

    /// Returns the transport's name in tables.
    fn name(&self) -> &'static str;
    /// Listens on a free port of the loopback address.
    fn listen(&self) -> io::Result<(Self::Listener, SocketAddr)>;
    /// Waits for the next client.
    fn accept(&self, listener: &Self::Listener) -> io::Result<Self::Stream>;
    /// Connects to a server.
    fn connect(&self, server: SocketAddr) -> io::Result<Self::Stream>;
    /// Shuts down the writing half of the stream.
    fn finish(&self, stream: &mut Self::Stream) -> io::Result<()>;
}

/// Kernel TCP.
pub struct Kernel;

impl Transport for Kernel {
    type Listener = TcpListener;
    type Stream = TcpStream;

    fn name(&self) -> &'static str {
        "kernel TCP"
    }

    fn listen(&self) -> io::Result<(TcpListener, SocketAddr)> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    }

    fn accept(&self, listener: &TcpListener) -> io::Result<TcpStream> {
        let (stream, _) = listener.accept()?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    fn connect(&self, server: SocketAddr) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(server)?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    fn finish(&self, stream: &mut TcpStream) -> io::Result<()> {
        stream.shutdown(Shutdown::Write)
    }
}

/// aqueduct, with one UDP socket per client connection, as `Stream::connect` creates.
pub struct Aqueduct;

impl Transport for Aqueduct {
    type Listener = aqueduct::Listener;
    type Stream = aqueduct::Stream;

    fn name(&self) -> &'static str {
        "aqueduct"
    }

    fn listen(&self) -> io::Result<(aqueduct::Listener, SocketAddr)> {
        let listener = aqueduct::Listener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    }

    fn accept(&self, listener: &aqueduct::Listener) -> io::Result<aqueduct::Stream> {
        let (stream, _) = listener.accept()?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    fn connect(&self, server: SocketAddr) -> io::Result<aqueduct::Stream> {
        let stream = aqueduct::Stream::connect(server)?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    fn finish(&self, stream: &mut aqueduct::Stream) -> io::Result<()> {
        stream.shutdown(Shutdown::Write)
    }
}
