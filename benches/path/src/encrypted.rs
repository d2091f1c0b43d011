//! TLS over kernel TCP and quinn, behind the blocking interface of the other transports.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::{env, thread};

use aqueduct_bench_tls::{NAME, Settings, quinn_endpoint};
use quinn::TransportConfig;
use quinn::congestion::BbrConfig;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::runtime::Runtime;
use tokio::sync::Mutex;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::connection::{Connection, Counters, Handler};

/// The environment variable that names the directory of the certificate.
pub(crate) const CERTIFICATE: &str = "CERTIFICATE";
/// quinn's flow control window in bytes. It equals aqueduct's largest buffer, because quinn's
/// default of 1.25 MB would limit it on a lossy path.
const QUIC_WINDOW: u32 = 32 << 20;

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("a tokio runtime"));

pub(crate) fn settings() -> io::Result<Settings> {
    let unset = || io::Error::other(format!("set {CERTIFICATE} to the certificate's directory"));
    Settings::load(&PathBuf::from(env::var_os(CERTIFICATE).ok_or_else(unset)?))
}

/// The two halves of an async stream.
#[derive(Clone)]
pub(crate) struct Blocking {
    reader: Arc<Mutex<Pin<Box<dyn AsyncRead + Send>>>>,
    writer: Arc<Mutex<Pin<Box<dyn AsyncWrite + Send>>>>,
    /// `None` for TCP.
    quic: Option<quinn::Connection>,
}

impl Blocking {
    fn new(
        (reader, writer): (
            impl AsyncRead + Send + 'static,
            impl AsyncWrite + Send + 'static,
        ),
        quic: Option<quinn::Connection>,
    ) -> Self {
        Blocking {
            reader: Arc::new(Mutex::new(Box::pin(reader))),
            writer: Arc::new(Mutex::new(Box::pin(writer))),
            quic,
        }
    }
}

impl Read for Blocking {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        RUNTIME.block_on(async { self.reader.lock().await.read(buffer).await })
    }
}

impl Write for Blocking {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        RUNTIME.block_on(async {
            let mut writer = self.writer.lock().await;
            let written = writer.write(data).await?;
            writer.flush().await?;
            Ok(written)
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Connection for Blocking {
    fn try_clone_boxed(&self) -> io::Result<Box<dyn Connection>> {
        Ok(Box::new(self.clone()))
    }

    fn finish_writing(&self) -> io::Result<()> {
        RUNTIME.block_on(async { self.writer.lock().await.shutdown().await })
    }

    /// Does nothing: QUIC has no Nagle's algorithm, and [`into_tokio`] turns it off for TLS.
    fn set_nodelay(&self) -> io::Result<()> {
        Ok(())
    }

    fn counters(&self) -> Option<Counters> {
        let path = self.quic.as_ref()?.stats().path;
        Some(Counters {
            sent: path.sent_packets,
            retransmitted: path.lost_packets,
        })
    }

    fn describe(&self) -> String {
        String::new()
    }
}

fn into_tokio(tcp: TcpStream) -> io::Result<tokio::net::TcpStream> {
    tcp.set_nodelay(true)?;
    tcp.set_nonblocking(true)?;
    tokio::net::TcpStream::from_std(tcp)
}

pub(crate) fn connect_tls(tcp: TcpStream) -> io::Result<Blocking> {
    let Settings { client, name, .. } = settings()?;
    RUNTIME.block_on(async {
        let tls = TlsConnector::from(client).connect(name, into_tokio(tcp)?);
        Ok(Blocking::new(tokio::io::split(tls.await?), None))
    })
}

/// Calls `handler` on a new thread for each connection. Returns only on an error.
pub(crate) fn serve_tls(listener: &TcpListener, handler: Handler) -> io::Result<()> {
    let acceptor = TlsAcceptor::from(settings()?.server);
    loop {
        let (tcp, _) = listener.accept()?;
        let tls = RUNTIME.block_on(async { acceptor.accept(into_tokio(tcp)?).await })?;
        thread::spawn(move || handler(Box::new(Blocking::new(tokio::io::split(tls), None))));
    }
}

/// quinn's congestion controllers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuicControl {
    /// The default.
    Cubic,
    Bbr,
}

impl QuicControl {
    fn transport(self) -> Arc<TransportConfig> {
        let mut config = TransportConfig::default();
        config.stream_receive_window(QUIC_WINDOW.into());
        config.send_window(QUIC_WINDOW.into());
        if self == QuicControl::Bbr {
            config.congestion_controller_factory(Arc::new(BbrConfig::default()));
        }
        Arc::new(config)
    }
}

pub(crate) fn connect_quic(to: SocketAddr, control: QuicControl) -> io::Result<Blocking> {
    let (mut config, _) = settings()?.for_quinn()?;
    config.transport_config(control.transport());
    RUNTIME.block_on(async {
        let endpoint = quinn_endpoint((Ipv4Addr::UNSPECIFIED, 0).into(), None)?;
        let connecting = endpoint.connect_with(config, to, NAME);
        let connection = connecting.map_err(io::Error::other)?.await?;
        let (send, receive) = connection.open_bi().await?;
        Ok(Blocking::new((receive, send), Some(connection)))
    })
}

/// Calls `handler` on a new thread for each connection. Returns only on an error.
pub(crate) fn serve_quic(at: SocketAddr, control: QuicControl, handler: Handler) -> io::Result<()> {
    let (_, mut config) = settings()?.for_quinn()?;
    config.transport_config(control.transport());
    RUNTIME.block_on(async {
        let endpoint = quinn_endpoint(at, Some(config))?;
        loop {
            let incoming = endpoint.accept().await;
            let connection = incoming.ok_or(io::ErrorKind::NotConnected)?.await?;
            let (send, receive) = connection.accept_bi().await?;
            let stream = Blocking::new((receive, send), Some(connection));
            thread::spawn(move || handler(Box::new(stream)));
        }
    })
}
