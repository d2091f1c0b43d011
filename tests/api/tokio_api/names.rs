//! Checks that host names resolve on executors other than tokio.

use std::thread;

use aqueduct::Config;
use aqueduct::tokio::{Endpoint, Listener, Stream};
use aqueduct_testkit::wait::{block_on, with_watchdog};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[test]
fn host_names_resolve_without_a_runtime() {
    with_watchdog(|| {
        block_on(async {
            let listener = Listener::bind("localhost:0").await.unwrap();
            let endpoint = Endpoint::bind("localhost:0").await.unwrap();
            let name = ("localhost", listener.local_addr().unwrap().port());
            let clients = [
                Stream::connect(name).await,
                Stream::connect_with(format!("localhost:{}", name.1), &Config::new()).await,
                endpoint.connect(name).await,
            ];
            for (number, client) in (0..).zip(clients) {
                client.unwrap().write_u8(number).await.unwrap();
                let (mut server, _) = listener.accept().await.unwrap();
                assert_eq!(server.read_u8().await.unwrap(), number);
            }

            let other = aqueduct::Endpoint::bind("localhost:0").unwrap();
            let name = ("localhost", other.local_addr().unwrap().port());
            let here = endpoint.local_addr().unwrap();
            let peer = thread::spawn(move || other.connect_rendezvous(here, 9).unwrap());
            let stream = endpoint.connect_rendezvous(name, 9).await.unwrap();
            let there = peer.join().unwrap().local_addr().unwrap();
            assert_eq!(stream.peer_addr().unwrap(), there);
        });
    });
}

#[test]
fn a_malformed_name_fails_without_a_runtime() {
    let error = block_on(Stream::connect("localhost")).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::InvalidInput);
}
