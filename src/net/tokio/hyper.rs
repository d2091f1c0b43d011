//! Lets hyper clients connect over aqueduct.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use aqueduct_proto::config::Config;
use aqueduct_proto::internal::config_for_host;
use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use tower_service::Service;

use super::Stream;
use crate::tokio::TlsCheck;

/// The schemes that ask for TLS, alone or as a part of one like `grpc+tls`.
const TLS_SCHEMES: [&str; 5] = ["https", "wss", "grpcs", "tls", "ssl"];

/// A connector for `hyper_util`'s client and tonic's `Endpoint`.
///
/// With `Security::client_per_host` in its configuration, it encrypts every connection and verifies
/// the host of each URI. Otherwise it rejects a URI that asks for TLS, unless
/// [`Connector::within_tls`] is set. Those have the scheme `https`, `wss`, `grpcs`, `tls` or `ssl`,
/// in any letter case, or a compound one like `grpc+tls`. Their port defaults to 443, and that of
/// other URIs to 80.
///
/// What it verifies depends on its configuration:
///
/// | Security | The server must have | `https://` |
/// |---|---|---|
/// | `Security::client_per_host` | A certificate for the URI's host, with any scheme | Accepted |
/// | `Security::client` | A certificate for the one name that you gave | Rejected |
/// | `Security::new` | A pinned key | Rejected |
/// | None | Nothing | Rejected |
///
/// With `client_per_host`, hyper uses HTTP/2 if ALPN selects `h2`. For tonic, call
/// `Channel::connect(connector, endpoint)` or `Channel::new`. If one of tonic's TLS features is
/// enabled, `connect_with_connector` insists on a TLS layer of its own for `https://`.
///
/// `Channel::connect` and `Channel::new` ignore tonic's `tls_config` and
/// `Endpoint::connect_timeout`. Use `connect_with_connector` for tonic's own TLS, and
/// [`Config::with_connect_timeout`] for the timeout.
///
/// ```no_run
/// # use aqueduct_net as aqueduct;
/// use aqueduct::tokio::Connector;
/// use hyper_util::{client::legacy::Client, rt::TokioExecutor};
///
/// let client: Client<_, String> =
///     Client::builder(TokioExecutor::new()).build(Connector::default());
/// ```
#[derive(Clone, Debug, Default)]
pub struct Connector {
    config: Arc<Config>,
    /// Whether an outer connector adds TLS.
    is_within_tls: bool,
}

impl Connector {
    /// Creates a connector whose streams use `config`.
    pub fn new(config: Config) -> Self {
        Connector {
            config: Arc::new(config),
            is_within_tls: false,
        }
    }

    /// Accepts URIs that ask for TLS, for use inside a TLS connector such as that of
    /// `hyper-rustls`. If such a stream does not begin with a TLS handshake, the write fails with
    /// `InvalidInput` and sends nothing.
    #[must_use]
    pub fn within_tls(mut self) -> Self {
        self.is_within_tls = true;
        self
    }

    async fn connect(&self, uri: &Uri) -> io::Result<Stream> {
        let (host, port) = destination(uri)?;
        let verifying = config_for_host(&self.config, host)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let Some(config) = verifying else {
            let (to, config) = self.target(uri)?;
            let mut stream = Stream::connect_shared(to, config).await?;
            stream.tls_check = tls_check(uri);
            return Ok(stream);
        };
        let mut stream = Stream::connect_shared((host, port), config.into()).await?;
        // An outer TLS connector negotiates the protocol itself.
        let tls = stream.tls_info().filter(|_| !self.is_within_tls);
        stream.is_http2 = tls.is_some_and(|it| it.alpn_protocol() == Some(b"h2"));
        Ok(stream)
    }

    /// Returns where to connect for `uri`, and with which configuration, if its host is not verified.
    pub(crate) fn target<'u>(&self, uri: &'u Uri) -> io::Result<((&'u str, u16), Arc<Config>)> {
        self.check_scheme(uri)?;
        Ok((destination(uri)?, self.config.clone()))
    }

    /// Rejects a URI that asks for TLS if its traffic would be sent unencrypted.
    pub(super) fn check_scheme(&self, uri: &Uri) -> io::Result<()> {
        if !asks_for_tls(uri) || self.is_within_tls {
            return Ok(());
        }
        // The URI's authority may contain a password.
        let (scheme, host) = (uri.scheme_str().unwrap_or(""), uri.host().unwrap_or(""));
        let (_, port) = destination(uri)?;
        let text = format!(
            "{scheme}://{host}:{port} needs TLS: use `Security::client_per_host`, or wrap \
             `Connector::within_tls` in a TLS connector"
        );
        Err(io::Error::new(io::ErrorKind::InvalidInput, text))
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
        let connector = self.clone();
        Box::pin(async move { connector.connect(&uri).await.map(TokioIo::new) })
    }
}

/// Returns the host and the port of a URI.
pub(super) fn destination(uri: &Uri) -> io::Result<(&str, u16)> {
    let host = uri.host().ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            "the URI names no host to connect to",
        )
    })?;
    // A URI encloses an IPv6 address in brackets.
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let default_port = if asks_for_tls(uri) { 443 } else { 80 };
    Ok((host, uri.port_u16().unwrap_or(default_port)))
}

pub(crate) fn tls_check(uri: &Uri) -> TlsCheck {
    TlsCheck::new(asks_for_tls(uri))
}

fn asks_for_tls(uri: &Uri) -> bool {
    let mut parts = uri.scheme_str().unwrap_or("").split('+');
    parts.any(|part| TLS_SCHEMES.iter().any(|it| it.eq_ignore_ascii_case(part)))
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        match self.is_http2 {
            true => Connected::new().negotiated_h2(),
            false => Connected::new(),
        }
    }
}
