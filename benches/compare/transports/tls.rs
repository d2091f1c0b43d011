//! rustls over kernel TCP, with blocking calls.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::DerefMut;

use bytes::Bytes;
use rustls::{ClientConnection, ConnectionCommon, ServerConnection, SideData, StreamOwned};

use crate::kernel::Kernel;
use crate::settings::Settings;
use crate::stream::{Buffer, Peer, Stream, Tasks};

pub struct Tls {
    kernel: Kernel,
    settings: Settings,
}

impl Tls {
    pub fn new(settings: Settings) -> Tls {
        let kernel = Kernel::new("cubic");
        Tls { kernel, settings }
    }
}

/// A client or server TLS stream.
pub trait TlsStream: Read + Write + Send {}

impl<T: Read + Write + Send> TlsStream for T {}

fn secured<C, S>(mut tls: C, mut tcp: TcpStream) -> io::Result<Box<dyn TlsStream>>
where
    C: DerefMut<Target = ConnectionCommon<S>> + Send + 'static,
    S: SideData + 'static,
{
    tls.complete_io(&mut tcp)?;
    Ok(Box::new(StreamOwned::new(tls, tcp)))
}

impl Peer for Tls {
    type Listener = TcpListener;
    type Stream = Box<dyn TlsStream>;

    fn listen(&self, at: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
        self.kernel.listen(at)
    }

    async fn accept(&self, listener: &TcpListener) -> io::Result<Self::Stream> {
        let tls = ServerConnection::new(self.settings.server.clone()).map_err(io::Error::other)?;
        secured(tls, self.kernel.accept(listener).await?)
    }

    async fn connect(&self, server: SocketAddr) -> io::Result<Self::Stream> {
        let tls = ClientConnection::new(self.settings.client.clone(), self.settings.name.clone());
        secured(
            tls.map_err(io::Error::other)?,
            self.kernel.connect(server).await?,
        )
    }

    fn tasks(&self) -> &Tasks {
        &Tasks::Threads
    }
}

impl Stream for Box<dyn TlsStream> {
    async fn read<'b>(&mut self, into: &'b mut Buffer, max: usize) -> io::Result<&'b [u8]> {
        match Read::read(self, &mut into.space[..max]) {
            // The benchmark drops its streams without a TLS close_notify alert, so treat this error
            // as the end of the stream.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(&[]),
            read => Ok(&into.space[..read?]),
        }
    }

    async fn write(&mut self, data: Bytes) -> io::Result<()> {
        self.write_all(&data)?;
        self.flush()
    }
}
