//! quinn, with one bidirectional stream per QUIC connection.
//!
//! It runs either on tokio's multi-threaded runtime, as in most programs, or on a single thread,
//! which avoids handoffs between threads. It uses quinn's defaults, except for the socket buffer
//! size that all variants share. Unlike most variants, it encrypts.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use aqueduct_bench_tls::{NAME, Settings, quinn_endpoint};
use bytes::Bytes;
use quinn::{Connection, Endpoint, RecvStream, SendStream, ServerConfig};

use crate::stream::{Buffer, Peer, Stream, Tasks};

/// A QUIC client and server configuration. Both processes load the same certificate.
pub(crate) struct Quic {
    tasks: Tasks,
    client: Endpoint,
    server: ServerConfig,
}

impl Quic {
    /// Sets up QUIC on the multi-threaded runtime, with the certificate in `directory`.
    ///
    /// # Errors
    ///
    /// Fails on an I/O or TLS error.
    pub(crate) fn with_threads(directory: &Path) -> io::Result<Quic> {
        Quic::new(Tasks::tokio()?, directory)
    }

    /// Like [`Quic::with_threads`], but on a single-threaded runtime.
    ///
    /// # Errors
    ///
    /// As [`Quic::with_threads`].
    pub(crate) fn on_one_thread(directory: &Path) -> io::Result<Quic> {
        Quic::new(Tasks::tokio_on_one_thread()?, directory)
    }

    fn new(tasks: Tasks, directory: &Path) -> io::Result<Quic> {
        let (config, server) = Settings::load(directory)?.for_quinn()?;
        let any = (Ipv4Addr::UNSPECIFIED, 0).into();
        let mut client = tasks.inside(|| quinn_endpoint(any, None))?;
        client.set_default_client_config(config);
        Ok(Quic {
            tasks,
            client,
            server,
        })
    }
}

impl Peer for Quic {
    type Listener = Endpoint;
    type Stream = QuicStream;

    fn listen(&self, at: SocketAddr) -> io::Result<(Endpoint, SocketAddr)> {
        let listener = self
            .tasks
            .inside(|| quinn_endpoint(at, Some(self.server.clone())))?;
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
        let connecting = self.client.connect(server, NAME);
        let connection = connecting.map_err(io::Error::other)?.await?;
        let streams = connection.open_bi().await?;
        Ok(QuicStream::new(connection, streams))
    }

    fn tasks(&self) -> &Tasks {
        &self.tasks
    }
}

/// A QUIC connection and its only stream.
pub(crate) struct QuicStream {
    connection: Connection,
    send: SendStream,
    receive: RecvStream,
}

impl QuicStream {
    fn new(connection: Connection, (send, receive): (SendStream, RecvStream)) -> QuicStream {
        QuicStream {
            connection,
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

impl Drop for QuicStream {
    fn drop(&mut self) {
        self.connection.close(0_u32.into(), b"");
    }
}
