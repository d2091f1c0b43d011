//! rustls over kernel TCP, and the same settings for aqueduct's secure mode.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::DerefMut;
use std::path::Path;
use std::sync::Arc;

use aqueduct::Config;
use aqueduct::secure::{Security, default_provider};
use bytes::Bytes;
use rustls::pki_types::ServerName;
use rustls::{
    ClientConfig, ClientConnection, ConnectionCommon, RootCertStore, ServerConfig,
    ServerConnection, SideData, StreamOwned,
};

use super::kernel::Kernel;
use super::quic::{NAME, read_certificate};
use crate::stream::{Buffer, Peer, Stream, Tasks};

pub(crate) struct Tls {
    kernel: Kernel,
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    name: ServerName<'static>,
}

impl Tls {
    /// Uses the certificate in `directory`, and the same cipher and provider as quinn.
    pub(crate) fn new(directory: &Path) -> io::Result<Tls> {
        let (certificate, key) = read_certificate(directory)?;
        let configs = || -> Result<_, rustls::Error> {
            let mut roots = RootCertStore::empty();
            roots.add(certificate.clone())?;
            let client = ClientConfig::builder_with_provider(default_provider())
                .with_safe_default_protocol_versions()?
                .with_root_certificates(roots)
                .with_no_client_auth();
            let server = ServerConfig::builder_with_provider(default_provider())
                .with_safe_default_protocol_versions()?
                .with_no_client_auth()
                .with_single_cert(vec![certificate], key)?;
            Ok((Arc::new(client), Arc::new(server)))
        };
        let (client, server) = configs().map_err(io::Error::other)?;
        let name = NAME.try_into().map_err(io::Error::other)?;
        Ok(Tls {
            kernel: Kernel::new("cubic"),
            client,
            server,
            name,
        })
    }

    pub(crate) fn for_aqueduct(self) -> Config {
        let client = Security::client(Arc::unwrap_or_clone(self.client), self.name);
        Config::new().with_security(client.and_server(Arc::unwrap_or_clone(self.server)))
    }
}

/// A client or server TLS stream.
pub(crate) trait Duplex: Read + Write + Send {}

impl<T: Read + Write + Send> Duplex for T {}

fn secured<C, S>(mut tls: C, mut tcp: TcpStream) -> io::Result<Box<dyn Duplex>>
where
    C: DerefMut<Target = ConnectionCommon<S>> + Send + 'static,
    S: SideData + 'static,
{
    tls.complete_io(&mut tcp)?;
    Ok(Box::new(StreamOwned::new(tls, tcp)))
}

impl Peer for Tls {
    type Listener = TcpListener;
    type Stream = Box<dyn Duplex>;

    fn listen(&self, at: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
        self.kernel.listen(at)
    }

    async fn accept(&self, listener: &TcpListener) -> io::Result<Self::Stream> {
        let tls = ServerConnection::new(self.server.clone()).map_err(io::Error::other)?;
        secured(tls, self.kernel.accept(listener).await?)
    }

    async fn connect(&self, server: SocketAddr) -> io::Result<Self::Stream> {
        let tls = ClientConnection::new(self.client.clone(), self.name.clone());
        secured(
            tls.map_err(io::Error::other)?,
            self.kernel.connect(server).await?,
        )
    }

    fn tasks(&self) -> &Tasks {
        &Tasks::Threads
    }
}

impl Stream for Box<dyn Duplex> {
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
