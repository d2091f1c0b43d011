//! Kernel TCP and aqueduct on tokio's multi-threaded runtime.

use std::io;
use std::net::SocketAddr;

use aqueduct::{Config, EndpointConfig};
use axum::Router;
use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::kernel::Kernel;
use crate::stream::{Buffer, Peer, Stream, Tasks};

/// A stream that implements tokio's traits.
pub(crate) struct Async<S>(S);

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Stream for Async<S> {
    async fn read<'b>(&mut self, into: &'b mut Buffer, max: usize) -> io::Result<&'b [u8]> {
        let length = self.0.read(&mut into.space[..max]).await?;
        Ok(&into.space[..length])
    }

    async fn write(&mut self, data: Bytes) -> io::Result<()> {
        self.0.write_all(&data).await
    }
}

/// Kernel TCP with CUBIC and `nodelay`.
pub(crate) struct Tcp {
    tasks: Tasks,
    kernel: Kernel,
}

impl Tcp {
    pub(crate) fn new() -> io::Result<Tcp> {
        Ok(Tcp {
            tasks: Tasks::tokio()?,
            kernel: Kernel::new("cubic"),
        })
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
        let socket = self.kernel.socket(server)?;
        socket.set_nonblocking(true)?;
        let socket = TcpSocket::from_std_stream(socket.into());
        Ok(Async(socket.connect(server).await?))
    }

    fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    async fn serve_http(listener: TcpListener, router: Router) -> io::Result<()> {
        axum::serve(listener, router).await
    }
}

/// aqueduct with `nodelay`.
pub(crate) struct Aqueduct {
    tasks: Tasks,
    config: Config,
    endpoint: EndpointConfig,
}

impl Aqueduct {
    pub(crate) fn new(endpoint: EndpointConfig) -> io::Result<Aqueduct> {
        Ok(Aqueduct {
            tasks: Tasks::tokio()?,
            config: Config::new().with_nodelay(true),
            endpoint,
        })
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
