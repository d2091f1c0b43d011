//! Tests of the connector, whose file the simulator includes too.

use std::io::{self, IoSlice};

use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tower_service::Service;

use super::hyper::{Connector, destination};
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
