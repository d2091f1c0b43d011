//! The blocking, tokio and mio APIs over loopback.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, UdpSocket};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use aqueduct::sim::content;
use aqueduct::{Config, Listener, Stream};
use aqueduct_secure::rustls::pki_types::PrivatePkcs8KeyDer;
use aqueduct_secure::rustls::{ClientConfig, RootCertStore, ServerConfig};
use aqueduct_secure::{PeerKey, Security, default_provider};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::secure::keys::Keys;

const LOOPBACK: &str = "127.0.0.1:0";

fn bytes(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    content::fill(1, 0, &mut bytes);
    bytes
}

/// Sends `len` bytes from the client, and returns the peer key that each side sees.
fn upload([client, server]: [Config; 2], len: usize) -> [Option<PeerKey>; 2] {
    let listener = Listener::bind_with(LOOPBACK, &server).unwrap();
    let mut stream = Stream::connect_with(listener.local_addr().unwrap(), &client).unwrap();
    let (mut accepted, _) = listener.accept().unwrap();
    let mut received = Vec::new();
    thread::scope(|scope| {
        scope.spawn(|| accepted.read_to_end(&mut received).unwrap());
        stream.write_all(&bytes(len)).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
    });
    assert!(received == bytes(len));
    [stream.peer_key(), accepted.peer_key()]
}

#[test]
fn blocking_streams_transfer_data_and_report_peer_keys() {
    let keys = Keys::new();
    let expected = [&keys.server, &keys.client].map(|it| Some(it.public_key()));
    let configs = keys
        .securities()
        .map(|it| Config::new().with_security(it.with_packets_per_key(4_096)));
    assert_eq!(upload(configs, 30_000_000), expected);
    assert_eq!(upload([Config::new(), Config::new()], 10), [None, None]);
}

#[test]
fn certificates_are_verified_by_custom_tls_config() {
    // Many names make the certificate span many packets.
    let names: Vec<_> = (0..300)
        .map(|number| format!("host{number}.example"))
        .collect();
    let issued = rcgen::generate_simple_self_signed(names).unwrap();
    let (certificate, key) = (issued.cert.der(), issued.signing_key.serialize_der());
    let server = ServerConfig::builder_with_provider(default_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let server = server.with_single_cert(
        vec![certificate.clone()],
        PrivatePkcs8KeyDer::from(key).into(),
    );
    let server = Config::new().with_security(Security::server(server.unwrap()));
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let client = ClientConfig::builder_with_provider(default_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(Arc::new(roots))
        .with_no_client_auth();
    let to = |name: &'static str| {
        Config::new().with_security(Security::client(client.clone(), name.try_into().unwrap()))
    };

    let seen = upload([to("host7.example"), server.clone()], 1_000);
    assert_eq!(seen, [Some(PeerKey::from_der(certificate)), None]);
    let listener = Listener::bind_with(LOOPBACK, &server).unwrap();
    let error =
        Stream::connect_with(listener.local_addr().unwrap(), &to("other.example")).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
}

#[test]
fn accept_returns_only_peers_that_completed_authentication() {
    let keys = Keys::new();
    let [client, server] = keys.configs();
    let listener = Listener::bind_with(LOOPBACK, &server).unwrap();
    let address = listener.local_addr().unwrap();

    let unlisted = Security::new(&Keys::new().client, [keys.server.public_key()]);
    let unlisted = Stream::connect_with(address, &Config::new().with_security(unlisted));
    let error = unlisted.and_then(|mut it| it.read(&mut [0])).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
    assert_eq!(
        Stream::connect(address).unwrap_err().kind(),
        ErrorKind::ConnectionRefused
    );

    // Stall a handshake with a relay that stops forwarding at the server's first TLS message.
    let relay = UdpSocket::bind(LOOPBACK).unwrap();
    relay
        .set_read_timeout(Some(Duration::from_secs(30)))
        .unwrap();
    let (to, config) = (relay.local_addr().unwrap(), client.clone());
    thread::spawn(move || Stream::connect_with(to, &config));
    let (mut buffer, mut origin) = ([0; 2_000], None);
    loop {
        let (len, from) = relay.recv_from(&mut buffer).unwrap();
        let kind = aqueduct::protocol::wire::peek(&buffer[..len]).unwrap().kind;
        if from == address && kind == aqueduct::protocol::wire::Kind::Dgram {
            break;
        }
        let origin = *origin.get_or_insert(from);
        relay
            .send_to(
                &buffer[..len],
                if from == address { origin } else { address },
            )
            .unwrap();
    }

    let stream = Stream::connect_with(address, &client).unwrap();
    let (accepted, from) = listener.accept().unwrap();
    assert_eq!(from.port(), stream.local_addr().unwrap().port());
    assert_eq!(accepted.peer_key(), Some(keys.client.public_key()));
    listener.set_nonblocking(true).unwrap();
    assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[tokio::test(flavor = "multi_thread")]
async fn secure_tokio_streams_echo_data() {
    let keys = Keys::new();
    let [client, server] = keys.configs();
    let listener = aqueduct::tokio::Listener::bind_with(LOOPBACK, &server)
        .await
        .unwrap();
    let address = listener.local_addr().unwrap();
    let stream = aqueduct::tokio::Stream::connect_with(address, &client)
        .await
        .unwrap();
    let (accepted, _) = listener.accept().await.unwrap();
    assert_eq!(accepted.peer_key(), Some(keys.client.public_key()));
    tokio::spawn(async {
        let (mut reader, mut writer) = accepted.into_split();
        tokio::io::copy(&mut reader, &mut writer).await.unwrap()
    });
    let ((mut reader, mut writer), sent) = (stream.into_split(), bytes(3_000_000));
    let mut received = vec![0; sent.len()];
    tokio::try_join!(writer.write_all(&sent), reader.read_exact(&mut received)).unwrap();
    assert!(received == sent);
}

#[cfg(target_os = "linux")]
#[test]
fn a_mio_listener_accepts_an_authenticated_connection() {
    let keys = Keys::new();
    let [client, server] = keys.configs();
    let mut listener =
        aqueduct::mio::Listener::bind_with(LOOPBACK.parse().unwrap(), &server).unwrap();
    let (mut poll, mut events) = (mio::Poll::new().unwrap(), mio::Events::with_capacity(4));
    poll.registry()
        .register(&mut listener, mio::Token(0), mio::Interest::READABLE)
        .unwrap();
    let _stream = Stream::connect_with(listener.local_addr().unwrap(), &client).unwrap();
    let accepted = loop {
        poll.poll(&mut events, Some(Duration::from_secs(30)))
            .unwrap();
        assert!(!events.is_empty(), "the listener never became ready");
        match listener.accept() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            accepted => break accepted.unwrap().0,
        }
    };
    assert_eq!(accepted.peer_key(), Some(keys.client.public_key()));
}

#[test]
fn provided_sockets_take_keys_and_their_monitors_show_them() {
    let keys = Keys::new();
    let [client, server] = keys.configs();
    let socket = || UdpSocket::bind(LOOPBACK).unwrap();
    let blocking = Listener::from_socket_with(socket(), &server).unwrap();
    let asynchronous = aqueduct::tokio::Listener::from_socket_with(socket(), &server).unwrap();
    for listener in [blocking, asynchronous.into_std().unwrap()] {
        let address = listener.local_addr().unwrap();
        listener.set_nonblocking(false).unwrap();
        assert!(Stream::connect(address).is_err(), "plaintext is refused");
        let _streams = (
            Stream::connect_with(address, &client).unwrap(),
            listener.accept().unwrap(),
        );
        let (monitor, key) = (listener.monitor(), Some(keys.client.public_key()));
        assert_eq!(monitor.connections()[0].peer_key, key);
        assert_eq!(monitor.peers()[0].key, key);
    }
}
