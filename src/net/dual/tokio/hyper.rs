//! Lets hyper clients connect over either protocol.

use std::io::{self, IoSlice};
use std::ops::Deref;
use std::pin::Pin;
use std::task::{Context, Poll};

use aqueduct_proto::config::Config;
use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tower_service::Service;

use super::Stream;
use crate::tokio::{TlsCheck, tls_check};

/// Like [`crate::tokio::Connector`], but it also reaches servers that have only TCP.
#[derive(Clone, Debug, Default)]
pub struct Connector(crate::tokio::Connector);

impl Connector {
    /// Creates a connector whose streams use this [configuration](crate::dual#configuration).
    pub fn new(config: Config) -> Self {
        Connector(crate::tokio::Connector::new(config))
    }

    /// Accepts URIs that ask for TLS, for use inside a TLS connector such as that of
    /// `hyper-rustls`. If such a stream does not begin with a TLS handshake, the write fails with
    /// `InvalidInput` and sends nothing.
    #[must_use]
    pub fn within_tls(self) -> Self {
        Connector(self.0.within_tls())
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<ConnectorStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.0.clone();
        Box::pin(async move {
            let (to, config) = connector.target(&uri)?;
            let stream = Stream::connect_with(to, &config).await?;
            Ok(TokioIo::new(ConnectorStream(stream, tls_check(&uri))))
        })
    }
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        either!(self, inner => inner.connected())
    }
}

/// The [`Stream`] that a [`Connector`] returns, with the check of [`Connector::within_tls`].
#[derive(Debug)]
pub struct ConnectorStream(Stream, TlsCheck);

impl Deref for ConnectorStream {
    type Target = Stream;

    fn deref(&self) -> &Stream {
        &self.0
    }
}

impl Connection for ConnectorStream {
    fn connected(&self) -> Connected {
        self.0.connected()
    }
}

impl AsyncRead for ConnectorStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for ConnectorStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let ConnectorStream(stream, check) = self.get_mut();
        check.poll_write(bufs, || Pin::new(stream).poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
