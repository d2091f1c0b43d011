//! Kernel TCP, TLS and aqueduct on tokio.

use std::io;
use std::net::SocketAddr;

use aqueduct::{Config, EndpointConfig};
use axum::Router;
use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::duplex::{Blocking, Duplex, DuplexPeer};
use crate::kernel::Kernel;
use crate::settings::Settings;
use crate::stream::{Buffer, Io, Peer, Stream, Tasks, TokioPeer};

/// A stream that implements tokio's traits.
pub struct Async<S>(S);

impl<S: Io> Stream for Async<S> {
    async fn read<'b>(&mut self, into: &'b mut Buffer, max: usize) -> io::Result<&'b [u8]> {
        let length = self.0.read(&mut into.space[..max]).await?;
        Ok(&into.space[..length])
    }

    async fn write(&mut self, data: Bytes) -> io::Result<()> {
        self.0.write_all(&data).await
    }
}

/// Kernel TCP with `nodelay`.
pub struct Tcp {
    tasks: Tasks,
    kernel: Kernel,
}

impl Tcp {
    pub fn new(tasks: Tasks, kernel: Kernel) -> Tcp {
        Tcp { tasks, kernel }
    }

    fn socket(&self, server: SocketAddr) -> io::Result<TcpSocket> {
        let socket = self.kernel.socket(server)?;
        socket.set_nonblocking(true)?;
        Ok(TcpSocket::from_std_stream(socket.into()))
    }
}

impl Peer for Tcp {
    type Listener = TcpListener;
    type Stream = Async<TcpStream>;

    fn listen(&self, at: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
        let (listener, address) = self.kernel.listen(at)?;
        listener.set_nonblocking(true)?;
        let listener = self.tasks.inside(|| TcpListener::from_std(listener))?;
        Ok((listener, address))
    }

    async fn accept(&self, listener: &TcpListener) -> io::Result<Self::Stream> {
        Ok(Async(listener.accept().await?.0))
    }

    async fn connect(&self, server: SocketAddr) -> io::Result<Self::Stream> {
        Ok(Async(self.socket(server)?.connect(server).await?))
    }

    fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    async fn serve_http(listener: TcpListener, router: Router) -> io::Result<()> {
        axum::serve(listener, router).await
    }
}

/// rustls over [`Tcp`].
pub struct Tls {
    tcp: Tcp,
    settings: Settings,
}

impl Tls {
    pub fn new(tcp: Tcp, settings: Settings) -> Tls {
        Tls { tcp, settings }
    }

    async fn secure(&self, tcp: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let connector = TlsConnector::from(self.settings.client.clone());
        let tls = connector.connect(self.settings.name.clone(), tcp).await?;
        Ok(tls.into())
    }
}

impl Peer for Tls {
    type Listener = TcpListener;
    type Stream = TlsStream<TcpStream>;

    fn listen(&self, at: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
        self.tcp.listen(at)
    }

    async fn accept(&self, listener: &TcpListener) -> io::Result<Self::Stream> {
        let acceptor = TlsAcceptor::from(self.settings.server.clone());
        Ok(acceptor.accept(listener.accept().await?.0).await?.into())
    }

    async fn connect(&self, server: SocketAddr) -> io::Result<Self::Stream> {
        self.secure(self.tcp.connect(server).await?.0).await
    }

    fn tasks(&self) -> &Tasks {
        &self.tcp.tasks
    }
}

impl TokioPeer for Tls {
    async fn connect_from(
        &self,
        local: SocketAddr,
        server: SocketAddr,
    ) -> io::Result<Self::Stream> {
        let socket = self.tcp.socket(server)?;
        socket.bind(local)?;
        self.secure(socket.connect(server).await?).await
    }

    fn into_io(stream: Self::Stream) -> impl Io {
        stream
    }
}

impl DuplexPeer for Tls {
    fn duplex(&self, stream: Self::Stream) -> Box<dyn Duplex> {
        let halves = tokio::io::split(stream);
        Box::new(Blocking::new(halves, None, self.tasks().clone()))
    }
}

impl Stream for TlsStream<TcpStream> {
    async fn read<'b>(&mut self, into: &'b mut Buffer, max: usize) -> io::Result<&'b [u8]> {
        let length = AsyncReadExt::read(self, &mut into.space[..max]).await?;
        Ok(&into.space[..length])
    }

    async fn write(&mut self, data: Bytes) -> io::Result<()> {
        self.write_all(&data).await?;
        self.flush().await
    }
}

/// aqueduct's async API. Only its listener has the configuration `endpoint`.
pub struct Aqueduct {
    tasks: Tasks,
    config: Config,
    endpoint: EndpointConfig,
}

impl Aqueduct {
    pub fn new(tasks: Tasks, config: Config, endpoint: EndpointConfig) -> Aqueduct {
        Aqueduct {
            tasks,
            config,
            endpoint,
        }
    }
}

impl Peer for Aqueduct {
    type Listener = aqueduct::tokio::Listener;
    type Stream = Async<aqueduct::tokio::Stream>;

    fn listen(&self, at: SocketAddr) -> io::Result<(Self::Listener, SocketAddr)> {
        let builder = aqueduct::tokio::Endpoint::builder()
            .endpoint_config(self.endpoint.clone())
            .config(self.config.clone());
        let endpoint = aqueduct::tokio::Endpoint::bind_with(at, builder);
        let listener = self.tasks.run(endpoint)?.listen()?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    }

    async fn accept(&self, listener: &Self::Listener) -> io::Result<Self::Stream> {
        Ok(Async(listener.accept().await?.0))
    }

    async fn connect(&self, server: SocketAddr) -> io::Result<Self::Stream> {
        let stream = aqueduct::tokio::Stream::connect_with(server, &self.config);
        Ok(Async(stream.await?))
    }

    fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    async fn serve_http(listener: Self::Listener, router: Router) -> io::Result<()> {
        axum::serve(listener, router).await
    }
}

impl TokioPeer for Aqueduct {
    async fn connect_from(
        &self,
        local: SocketAddr,
        server: SocketAddr,
    ) -> io::Result<Self::Stream> {
        let builder = aqueduct::tokio::Endpoint::builder().config(self.config.clone());
        let endpoint = aqueduct::tokio::Endpoint::bind_with(local, builder).await?;
        // A separate process would keep its endpoint too.
        Ok(Async(Box::leak(Box::new(endpoint)).connect(server).await?))
    }

    fn into_io(stream: Self::Stream) -> impl Io {
        stream.0
    }
}
