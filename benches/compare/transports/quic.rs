//! quinn, with one bidirectional stream per QUIC connection.
//!
//! It runs either on tokio's multi-threaded runtime, as in most programs, or on a single thread,
//! which avoids handoffs between threads. It starts from quinn's defaults, except for the socket
//! buffer size that all variants share.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use bytes::Bytes;
use quinn::congestion::BbrConfig;
use quinn::{
    ClientConfig, Connection, Endpoint, RecvStream, SendStream, ServerConfig, TransportConfig,
};

use crate::duplex::{Blocking, Duplex, DuplexPeer};
use crate::settings::{NAME, SOCKET_BUFFER, Settings, udp_socket};
use crate::stream::{Buffer, Io, Peer, Stream, Tasks, TokioPeer};

/// quinn's flow control window in bytes. It equals aqueduct's largest buffer, because quinn's
/// default of 1.25 MB would limit it on a lossy path.
const LARGE_WINDOW: u32 = 32 << 20;

/// quinn's congestion controllers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuicControl {
    /// The default.
    Cubic,
    Bbr,
}

/// A QUIC client and server configuration.
pub struct Quic {
    /// The endpoint that the connections of [`Peer::connect`] share.
    shared: Endpoint,
    client: ClientConfig,
    server: ServerConfig,
    listener_buffer: usize,
    tasks: Tasks,
}

impl Quic {
    /// Sets up QUIC on a tokio runtime.
    ///
    /// # Errors
    ///
    /// Fails on an I/O or TLS error.
    pub fn new(tasks: Tasks, settings: Settings) -> io::Result<Quic> {
        let (client, server) = settings.for_quinn()?;
        let socket = udp_socket((Ipv4Addr::UNSPECIFIED, 0).into())?;
        Ok(Quic {
            shared: tasks.inside(|| endpoint(socket, None))?,
            client,
            server,
            listener_buffer: SOCKET_BUFFER,
            tasks,
        })
    }

    /// Sets the size in bytes of the receive buffer that a listener requests.
    pub fn with_listener_buffer(mut self, bytes: usize) -> Quic {
        self.listener_buffer = bytes;
        self
    }

    /// Widens the flow control windows, so that only `control` limits the rate.
    pub fn limited_by(mut self, control: QuicControl) -> Quic {
        let mut config = TransportConfig::default();
        config.stream_receive_window(LARGE_WINDOW.into());
        config.send_window(LARGE_WINDOW.into());
        if control == QuicControl::Bbr {
            config.congestion_controller_factory(Arc::new(BbrConfig::default()));
        }
        let config = Arc::new(config);
        self.client.transport_config(config.clone());
        self.server.transport_config(config);
        self
    }

    async fn open(&self, from: &Endpoint, server: SocketAddr) -> io::Result<QuicStream> {
        let connecting = from.connect_with(self.client.clone(), server, NAME);
        let connection = connecting.map_err(io::Error::other)?.await?;
        let streams = connection.open_bi().await?;
        Ok(QuicStream::new(connection, streams))
    }
}

fn endpoint(socket: UdpSocket, server: Option<ServerConfig>) -> io::Result<Endpoint> {
    let runtime = Arc::new(quinn::TokioRuntime);
    Endpoint::new(quinn::EndpointConfig::default(), server, socket, runtime)
}

impl Peer for Quic {
    type Listener = Endpoint;
    type Stream = QuicStream;

    fn listen(&self, at: SocketAddr) -> io::Result<(Endpoint, SocketAddr)> {
        let (socket, config) = (udp_socket(at)?, self.server.clone());
        socket2::SockRef::from(&socket).set_recv_buffer_size(self.listener_buffer)?;
        let listener = self.tasks.inside(|| endpoint(socket, Some(config)))?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    }

    async fn accept(&self, listener: &Endpoint) -> io::Result<QuicStream> {
        let incoming = listener.accept().await.ok_or(io::ErrorKind::NotConnected)?;
        let connection = incoming.await?;
        let streams = connection.accept_bi().await?;
        Ok(QuicStream::new(connection, streams))
    }

    async fn connect(&self, server: SocketAddr) -> io::Result<QuicStream> {
        self.open(&self.shared, server).await
    }

    fn tasks(&self) -> &Tasks {
        &self.tasks
    }
}

impl TokioPeer for Quic {
    async fn connect_from(
        &self,
        local: SocketAddr,
        server: SocketAddr,
    ) -> io::Result<Self::Stream> {
        let from = endpoint(udp_socket(local)?, None)?;
        self.open(&from, server).await
    }

    fn into_io(mut stream: Self::Stream) -> impl Io {
        stream.closer.0 = None;
        tokio::io::join(stream.receive, stream.send)
    }
}

impl DuplexPeer for Quic {
    fn duplex(&self, mut stream: Self::Stream) -> Box<dyn Duplex> {
        let (halves, connection) = ((stream.receive, stream.send), stream.closer.0.take());
        Box::new(Blocking::new(halves, connection, self.tasks.clone()))
    }
}

/// A QUIC connection and its only stream.
pub struct QuicStream {
    closer: Closer,
    send: SendStream,
    receive: RecvStream,
}

impl QuicStream {
    fn new(connection: Connection, (send, receive): (SendStream, RecvStream)) -> QuicStream {
        QuicStream {
            closer: Closer(Some(connection)),
            send,
            receive,
        }
    }
}

impl Stream for QuicStream {
    async fn read<'b>(&mut self, into: &'b mut Buffer, max: usize) -> io::Result<&'b [u8]> {
        let length = match self.receive.read(&mut into.space[..max]).await {
            Ok(length) => length.unwrap_or(0),
            // The peer closes the whole connection, so treat that as the end of the stream.
            Err(quinn::ReadError::ConnectionLost(quinn::ConnectionError::ApplicationClosed(_))) => {
                0
            }
            Err(error) => return Err(error.into()),
        };
        Ok(&into.space[..length])
    }

    async fn write(&mut self, data: Bytes) -> io::Result<()> {
        Ok(self.send.write_all(&data).await?)
    }
}

/// Closes the connection on drop. Without that, it lives as long as a half of its stream does.
struct Closer(Option<Connection>);

impl Drop for Closer {
    fn drop(&mut self) {
        if let Some(connection) = &self.0 {
            connection.close(0_u32.into(), b"");
        }
    }
}
