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
use super::tls_check::TlsCheck;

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
    fn check_scheme(&self, uri: &Uri) -> io::Result<()> {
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
fn destination(uri: &Uri) -> io::Result<(&str, u16)> {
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

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};

    use super::*;
    use crate::dual;

    /// Writes `pieces` through `connector`. Returns how many were refused, and what has arrived.
    async fn send<S: AsyncWrite + Unpin>(
        mut connector: impl Service<Uri, Response = TokioIo<S>, Error = io::Error>,
        (scheme, listener): (&str, &dual::tokio::Listener),
        pieces: &[&[u8]],
    ) -> (usize, Vec<u8>) {
        let uri = format!("{scheme}://{}", listener.local_addr().unwrap());
        let io = connector.call(uri.parse().unwrap()).await.unwrap();
        let (mut stream, mut refused, mut got) = (io.into_inner(), 0, Vec::new());
        for piece in pieces {
            let written = match piece.len() % 2 {
                0 => stream.write(piece).await,
                _ => {
                    stream
                        .write_vectored(&[&[], *piece].map(IoSlice::new))
                        .await
                }
            };
            refused += usize::from(written.is_err_and(|it| it.to_string().contains("needs TLS")));
        }
        stream.shutdown().await.unwrap();
        let mut server = listener.accept().await.unwrap().0;
        server.read_to_end(&mut got).await.unwrap();
        (refused, got)
    }

    #[tokio::test]
    async fn within_tls_sends_no_plaintext_to_a_uri_that_asks_for_tls() {
        let cases: [(_, &[&[u8]], _, &[u8]); 5] = [
            ("https", &[b"GET ", b"PRI *"], 2, b""),
            ("grpcs", &[b"\x16", b"secret"], 1, b"\x16"),
            ("https", &[b"\x16\x03\x01", b"any"], 0, b"\x16\x03\x01any"),
            ("https", &[b"", b"\x16", b"\x03a", b"ny"], 0, b"\x16\x03any"),
            ("http", &[b"GET "], 0, b"GET "),
        ];
        let listener = dual::tokio::Listener::bind("127.0.0.1:0").await.unwrap();
        for (scheme, pieces, refused, arrived) in cases {
            let (to, expected) = ((scheme, &listener), (refused, arrived.to_vec()));
            let connector = Connector::default().within_tls();
            assert_eq!(send(connector, to, pieces).await, expected);
            let connector = dual::tokio::Connector::default().within_tls();
            assert_eq!(send(connector, to, pieces).await, expected);
        }
    }

    #[test]
    fn https_uri_is_rejected_without_tls() {
        let check = |connector: Connector, uri: &str| connector.check_scheme(&uri.parse().unwrap());
        let error = check(Connector::default(), "https://bank:444/x").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
        assert!(error.to_string().contains("https://bank:444 needs TLS"));
        assert!(check(Connector::default(), "http://bank/x").is_ok());
        assert!(check(Connector::default().within_tls(), "https://bank/x").is_ok());
    }

    #[test]
    fn uri_yields_host_and_port() {
        let of = |uri: &str| {
            let uri: Uri = uri.parse().unwrap();
            destination(&uri).map(|(host, port)| (host.to_owned(), port))
        };
        assert_eq!(of("http://here:81/x").unwrap(), ("here".into(), 81));
        assert_eq!(of("http://[::1]/").unwrap(), ("::1".into(), 80));
        assert_eq!(of("https://there").unwrap(), ("there".into(), 443));
        assert_eq!(of("/path").unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }

    fn with_password(scheme: &str) -> Uri {
        let uri = Uri::builder().scheme(scheme).authority("user:secret@bank");
        uri.path_and_query("/").build().unwrap()
    }

    #[test]
    fn only_schemes_that_ask_for_tls_are_rejected() {
        let (plain, wrapped) = (Connector::default(), Connector::default().within_tls());
        for uri in ["HTTPS", "wss", "WsS", "grpcs", "grpc+tls", "ssl"].map(with_password) {
            assert!(plain.target(&uri).is_err(), "{uri}");
            assert_eq!(wrapped.target(&uri).unwrap().0, ("bank", 443));
        }
        for uri in ["HTTP", "ws", "grpc", "grpc+tcp", "dns"].map(with_password) {
            assert_eq!(plain.target(&uri).unwrap().0, ("bank", 80));
        }
    }

    #[test]
    fn rejection_omits_the_password() {
        let error = Connector::default().check_scheme(&with_password("https"));
        let text = format!("{:?}", error.unwrap_err());
        assert!(text.contains("bank") && !text.contains("secret"), "{text}");
    }
}
