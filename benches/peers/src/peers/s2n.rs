//! s2n-quic on tokio's multi-threaded runtime, with one bidirectional stream per connection.
//!
//! Data is passed as `Bytes`, as in its native API. It uses its default settings, except for the
//! socket buffer size.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use aqueduct_bench_tls::{CERTIFICATE_PEM, KEY_PEM, NAME, SOCKET_BUFFER};
use bytes::{Buf, Bytes};
use s2n_quic::client::Connect;
use s2n_quic::connection::{self, Handle};
use s2n_quic::provider::io::Default as Io;
use s2n_quic::provider::tls::rustls;
use s2n_quic::stream::{BidirectionalStream, Error};
use s2n_quic::{Client, Server};
use tokio::sync::Mutex;

use crate::stream::{Buffer, Peer, Stream, Tasks};

/// An s2n-quic client, and the directory that holds the server's certificate.
pub(crate) struct S2n {
    tasks: Tasks,
    client: Client,
    directory: PathBuf,
}

impl S2n {
    /// Sets up s2n-quic with the certificate in `directory`.
    ///
    /// # Errors
    ///
    /// Fails on an I/O or TLS error.
    pub(crate) fn new(directory: &Path) -> io::Result<S2n> {
        let tasks = Tasks::tokio()?;
        let tls = rustls::Client::builder()
            .with_certificate(&*directory.join(CERTIFICATE_PEM))
            .and_then(rustls::client::Builder::build)
            .map_err(io::Error::other)?;
        let client = tasks.inside(|| {
            Client::builder()
                .with_tls(tls)
                .map_err(io::Error::other)?
                .with_io(socket((Ipv4Addr::UNSPECIFIED, 0).into())?)
                .map_err(io::Error::other)?
                .start()
                .map_err(io::Error::other)
        })?;
        Ok(S2n {
            tasks,
            client,
            directory: directory.to_owned(),
        })
    }
}

fn socket(at: SocketAddr) -> io::Result<Io> {
    Io::builder()
        .with_receive_address(at)?
        .with_recv_buffer_size(SOCKET_BUFFER)?
        .with_send_buffer_size(SOCKET_BUFFER)?
        .build()
}

impl Peer for S2n {
    type Listener = Mutex<Server>;
    type Stream = S2nStream;

    fn listen(&self, at: SocketAddr) -> io::Result<(Self::Listener, SocketAddr)> {
        let certificate = self.directory.join(CERTIFICATE_PEM);
        let tls = rustls::Server::builder()
            .with_certificate(&*certificate, &*self.directory.join(KEY_PEM))
            .and_then(rustls::server::Builder::build)
            .map_err(io::Error::other)?;
        let server = self.tasks.inside(|| {
            Server::builder()
                .with_tls(tls)
                .map_err(io::Error::other)?
                .with_io(socket(at)?)
                .map_err(io::Error::other)?
                .start()
                .map_err(io::Error::other)
        })?;
        let address = server.local_addr()?;
        Ok((Mutex::new(server), address))
    }

    async fn accept(&self, listener: &Self::Listener) -> io::Result<S2nStream> {
        let connection = listener.lock().await.accept().await;
        let mut connection = connection.ok_or(io::ErrorKind::NotConnected)?;
        let stream = connection.accept_bidirectional_stream().await?;
        let stream = stream.ok_or(io::ErrorKind::NotConnected)?;
        Ok(S2nStream::new(connection.handle(), stream))
    }

    async fn connect(&self, server: SocketAddr) -> io::Result<S2nStream> {
        let connect = Connect::new(server).with_server_name(NAME);
        let mut connection = self.client.connect(connect).await?;
        let stream = connection.open_bidirectional_stream().await?;
        Ok(S2nStream::new(connection.handle(), stream))
    }

    fn tasks(&self) -> &Tasks {
        &self.tasks
    }
}

/// A QUIC connection and its only stream.
pub(crate) struct S2nStream {
    connection: Handle,
    stream: BidirectionalStream,
    /// Data that was received but not yet read.
    rest: Bytes,
}

impl S2nStream {
    fn new(connection: Handle, stream: BidirectionalStream) -> S2nStream {
        S2nStream {
            connection,
            stream,
            rest: Bytes::new(),
        }
    }
}

impl Stream for S2nStream {
    async fn read<'b>(&mut self, into: &'b mut Buffer, max: usize) -> io::Result<&'b [u8]> {
        while self.rest.is_empty() {
            match self.stream.receive().await {
                Ok(Some(data)) => self.rest = data,
                Ok(None) => break,
                // The peer closes the whole connection, so treat that as the end of the stream.
                Err(Error::ConnectionError {
                    error: connection::Error::Application { .. } | connection::Error::Closed { .. },
                    ..
                }) => break,
                Err(error) => return Err(error.into()),
            }
        }
        into.bytes = self.rest.split_to(self.rest.remaining().min(max));
        Ok(&into.bytes)
    }

    async fn write(&mut self, data: Bytes) -> io::Result<()> {
        Ok(self.stream.send(data).await?)
    }
}

impl Drop for S2nStream {
    fn drop(&mut self) {
        self.connection.close(0_u32.into());
    }
}
