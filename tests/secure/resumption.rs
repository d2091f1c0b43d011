//! Secure mode never resumes a session, even if another service shares its rustls ticket key or
//! session store.

use std::sync::Arc;

use aqueduct::protocol::crypto::{Provider, Session, Side};
use aqueduct_secure::rustls::crypto::ring::Ticketer;
use aqueduct_secure::rustls::pki_types::PrivatePkcs8KeyDer;
use aqueduct_secure::rustls::quic::{self, Space, Version};
use aqueduct_secure::rustls::{ClientConfig, HandshakeKind, RootCertStore, ServerConfig};
use aqueduct_secure::{Security, default_provider};

use crate::secure::keys::Keys;

const NAME: &str = "host.example";
/// The number of message exchanges that is enough for a TLS handshake and its session tickets.
const ROUNDS: usize = 8;

/// Returns rustls configurations that allow session resumption. They use tickets if `has_ticketer`
/// is true, and otherwise the server's session store.
fn resuming(has_ticketer: bool) -> (ClientConfig, ServerConfig) {
    let issued = rcgen::generate_simple_self_signed([NAME.to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(issued.signing_key.serialize_der());
    let mut server = ServerConfig::builder_with_provider(default_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![issued.cert.der().clone()], key.into())
        .unwrap();
    if has_ticketer {
        server.ticketer = Ticketer::new().unwrap();
    }
    let mut roots = RootCertStore::empty();
    roots.add(issued.cert.der().clone()).unwrap();
    let client = ClientConfig::builder_with_provider(default_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    (client, server)
}

fn connect(config: &Arc<ClientConfig>) -> quic::Connection {
    let name = NAME.try_into().unwrap();
    let client = quic::ClientConnection::new(Arc::clone(config), Version::V1, name, vec![0]);
    client.unwrap().into()
}

fn accept(config: &ServerConfig) -> quic::Connection {
    let server = quic::ServerConnection::new(Arc::new(config.clone()), Version::V1, vec![0]);
    server.unwrap().into()
}

/// Runs a handshake with rustls alone, which leaves tickets at the client.
fn rustls_handshake(client: &Arc<ClientConfig>, server: &ServerConfig) -> Option<HandshakeKind> {
    let mut sides = [connect(client), accept(server)];
    for from in (0..2 * ROUNDS).map(|it| it % 2) {
        let mut bytes = Vec::new();
        sides[from].write_hs(&mut bytes);
        if !bytes.is_empty() {
            #[expect(deprecated, reason = "the test need not track the packet number space")]
            sides[1 - from].read_hs(&bytes).unwrap();
        }
    }
    sides[0].handshake_kind()
}

/// Runs a handshake between rustls and secure mode.
fn handshake(mut theirs: quic::Connection, mut ours: Box<dyn Session>) -> Option<HandshakeKind> {
    let (mut they_encrypt, mut our_space) = (false, Space::Initial);
    for _ in 0..ROUNDS {
        let mut bytes = Vec::new();
        let change = theirs.write_hs(&mut bytes);
        if !bytes.is_empty() && !ours.is_complete() {
            ours.read(&bytes, they_encrypt).unwrap();
        }
        they_encrypt |= change.is_some();
        bytes.clear();
        let change = ours.write(&mut bytes);
        if !bytes.is_empty() {
            theirs.read_hs_in_space(&bytes, our_space).unwrap();
        }
        if change.is_some() {
            our_space = Space::Handshake;
        }
    }
    assert!(ours.is_complete());
    theirs.handshake_kind()
}

#[test]
fn secure_mode_never_resumes_tls_sessions() {
    for has_ticketer in [false, true] {
        let (client, server) = resuming(has_ticketer);
        let client = Arc::new(client);
        assert_eq!(
            rustls_handshake(&client, &server),
            Some(HandshakeKind::Full)
        );
        assert_eq!(
            rustls_handshake(&client, &server),
            Some(HandshakeKind::Resumed)
        );

        let connecting = Security::client((*client).clone(), NAME.try_into().unwrap());
        let ours = connecting.start(Side::Client, vec![0]).unwrap();
        assert_eq!(handshake(accept(&server), ours), Some(HandshakeKind::Full));

        let [pinned, _] = Keys::new().securities();
        for listening in [
            Security::server(server.clone()),
            connecting.and_server(server.clone()),
            pinned.and_server(server.clone()),
        ] {
            rustls_handshake(&client, &server);
            let ours = listening.start(Side::Server, vec![0]).unwrap();
            let kind = handshake(connect(&client), ours);
            assert_eq!(kind, Some(HandshakeKind::Full), "ticketer: {has_ticketer}");
        }
    }
}
