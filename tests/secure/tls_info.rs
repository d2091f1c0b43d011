//! What a stream shows of its TLS handshake.

use aqueduct::{Config, Listener};
use aqueduct_secure::{PeerKey, TlsInfo};

use crate::secure::authority::{Authority, NAME, VALID, first_error, listen, open, toward};

#[test]
fn streams_show_the_server_name_alpn_and_chain() {
    let authority = Authority::new("ours");
    let keys = [VALID; 2].map(|it| authority.issue(it));
    let chain = |side: usize| keys[side].cert.iter().map(|it| PeerKey::from_der(it));
    let mut server = authority.server(keys[1].clone());
    server.alpn_protocols = vec![b"one".into(), b"two".into()];
    let (listener, mut client) = (listen(server), authority.client(Some(keys[0].clone())));
    let without_alpn = first_error(&listener, &toward(NAME, client.clone()));
    assert!(without_alpn.to_string().contains("ALPN"), "{without_alpn}");

    client.alpn_protocols = vec![b"three".into(), b"two".into()];
    let [stream, accepted] = open(&listener, &toward(NAME, client));
    let info = accepted.tls_info().unwrap();
    assert_eq!(info.server_name(), Some(NAME));
    assert_eq!(info.alpn_protocol(), Some(&b"two"[..]));
    assert_eq!(info.peer_chain(), Vec::from_iter(chain(0)));
    assert_eq!(accepted.peer_key(), chain(0).next());
    assert_eq!(
        stream.tls_info(),
        Some(TlsInfo::new(chain(1), None, Some(b"two")))
    );
}

#[test]
fn a_plaintext_stream_has_no_tls_info() {
    let streams = open(&Listener::bind("127.0.0.1:0").unwrap(), &Config::new());
    assert_eq!(streams.map(|it| it.tls_info()), [None, None]);
}
