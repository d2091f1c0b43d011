//! Lets hyper clients connect over either protocol.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use aqueduct_proto::config::Config;
use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use tower_service::Service;

use super::Stream;

/// Like [`crate::tokio::Connector`], but it also reaches servers that have only TCP.
#[derive(Clone, Debug, Default)]
pub struct Connector(crate::tokio::Connector);

impl Connector {
    /// Creates a connector whose streams use this [configuration](crate::dual#configuration).
    pub fn new(config: Config) -> Self {
        Connector(crate::tokio::Connector::new(config))
    }

    /// Accepts URIs that ask for TLS. Use this only inside a TLS connector, such as that of
    /// `hyper-rustls`.
    ///
    /// **Do not pass the result directly to tonic's `Channel::connect` or `Channel::new`.** They
    /// skip tonic's TLS, so nothing would encrypt the requests.
    #[must_use]
    pub fn within_tls(self) -> Self {
        Connector(self.0.within_tls())
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<Stream>>> + Send>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.0.clone();
        Box::pin(async move {
            let (to, config) = connector.target(&uri)?;
            Stream::connect_with(to, &config).await.map(TokioIo::new)
        })
    }
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        either!(self, inner => inner.connected())
    }
}
