//! The echo servers and the clients of the three encrypted transports.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use aqueduct::tokio::Endpoint;
use aqueduct::{Config, EndpointConfig};
use aqueduct_bench_tls::{NAME, Settings, quinn_endpoint, udp_socket};
use aqueduct_benchkit::peer::announce;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The server's address. In the namespace of a run, all of 10.0.0.0/8 is local.
pub(crate) const SERVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2)), 7000);
/// The size in bytes of a request and of its response.
pub(crate) const MESSAGE: usize = 256;

pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// A transport, and the size in bytes of the socket buffer that its server requests.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Transport {
    Aqueduct(usize),
    Quinn(usize),
    Tls,
}

impl Transport {
    pub(crate) async fn serve(self, settings: Settings) -> io::Result<()> {
        match self {
            Transport::Aqueduct(buffer) => {
                let builder = Endpoint::builder()
                    .config(settings.for_aqueduct())
                    .endpoint_config(EndpointConfig::new().with_socket_buffer(buffer));
                let listener = Endpoint::bind_with(SERVER, builder).await?.listen()?;
                announce(SERVER)?;
                loop {
                    tokio::spawn(echo(listener.accept().await?.0));
                }
            }
            Transport::Quinn(buffer) => {
                let (socket, config) = (udp_socket(SERVER)?, Some(settings.for_quinn()?.1));
                socket2::SockRef::from(&socket).set_recv_buffer_size(buffer)?;
                let runtime = Arc::new(quinn::TokioRuntime);
                let endpoint = quinn::Endpoint::new(Default::default(), config, socket, runtime)?;
                announce(SERVER)?;
                loop {
                    let incoming = endpoint.accept().await.ok_or(io::ErrorKind::NotConnected)?;
                    tokio::spawn(async {
                        let (send, receive) = incoming.await?.accept_bi().await?;
                        echo(tokio::io::join(receive, send)).await
                    });
                }
            }
            Transport::Tls => {
                let listener = TcpListener::bind(SERVER).await?;
                let acceptor = TlsAcceptor::from(settings.server);
                announce(SERVER)?;
                loop {
                    let (stream, _) = listener.accept().await?;
                    stream.set_nodelay(true)?;
                    let handshake = acceptor.accept(stream);
                    tokio::spawn(async { echo(handshake.await?).await });
                }
            }
        }
    }
}

async fn echo(mut stream: impl Stream) -> io::Result<()> {
    let mut message = [0; MESSAGE];
    loop {
        stream.read_exact(&mut message).await?;
        stream.write_all(&message).await?;
        stream.flush().await?;
    }
}

/// The configuration of all clients.
pub(crate) enum Client {
    Aqueduct(Box<Config>),
    Quinn(quinn::ClientConfig),
    Tls(Settings),
}

impl Client {
    pub(crate) fn new(transport: Transport, settings: Settings) -> io::Result<Client> {
        Ok(match transport {
            Transport::Aqueduct(_) => Client::Aqueduct(settings.for_aqueduct().into()),
            Transport::Quinn(_) => Client::Quinn(settings.for_quinn()?.0),
            Transport::Tls => Client::Tls(settings),
        })
    }

    /// Connects from a new endpoint, in a /24 network of its own.
    pub(crate) async fn connect(&self, index: u16) -> io::Result<Box<dyn Stream>> {
        let [high, low] = index.to_be_bytes();
        let local = SocketAddr::from(([10, high, low, 1], 0));
        Ok(match self {
            Client::Aqueduct(config) => {
                let builder = Endpoint::builder().config(Config::clone(config));
                // A separate process would keep its endpoint too.
                let endpoint = Box::leak(Box::new(Endpoint::bind_with(local, builder).await?));
                Box::new(endpoint.connect(SERVER).await?)
            }
            Client::Quinn(config) => {
                let endpoint = quinn_endpoint(local, None)?;
                let connecting = endpoint.connect_with(config.clone(), SERVER, NAME);
                let connection = connecting.map_err(io::Error::other)?.await?;
                let (send, receive) = connection.open_bi().await?;
                Box::new(tokio::io::join(receive, send))
            }
            Client::Tls(settings) => {
                let socket = TcpSocket::new_v4()?;
                socket.bind(local)?;
                socket.set_nodelay(true)?;
                let stream = socket.connect(SERVER).await?;
                let connector = TlsConnector::from(settings.client.clone());
                Box::new(connector.connect(settings.name.clone(), stream).await?)
            }
        })
    }
}
