//! Checks that closed streams and listeners do not use up the process's file descriptors.
//!
//! Each case runs in a child process with a low descriptor limit.

use std::fs::File;
use std::io::{Read, Write};

use aqueduct::{Config, Endpoint, Listener, Stream};
use aqueduct_secure::{PrivateKey, Security};
use aqueduct_testkit::wait::{assert_bytes, bytes, eventually};

use crate::isolated_with_limit;

const LIMIT: usize = 128;

/// Returns true if the process can still open three quarters of its descriptor limit.
fn has_descriptors() -> bool {
    let files: Result<Vec<_>, _> = (0..LIMIT / 4 * 3)
        .map(|_| File::open("/dev/null"))
        .collect();
    files.is_ok()
}

/// Drops `count` streams with undelivered data. Checks that their descriptors are released and that
/// the data still arrives.
fn drop_unfinished(count: usize, config: &Config) {
    // The receive window is too small for the data, so every stream is dropped with data unsent.
    let narrow = config.clone().with_receive_window(4_096);
    let listener = Listener::bind_with("127.0.0.1:0", &narrow).expect("a free port");
    let mut servers = Vec::new();
    for seed in 0..count as u64 {
        let address = listener.local_addr().expect("bound");
        let mut client = Stream::connect_with(address, config).expect("a descriptor");
        client
            .write_all(&bytes(seed, 20_000))
            .expect("buffer space");
        servers.push((seed, listener.accept().expect("a connection").0));
    }
    assert!(has_descriptors());
    for (seed, mut server) in servers {
        let mut got = Vec::new();
        server.read_to_end(&mut got).expect("a clean EOF");
        assert_eq!(got.len(), 20_000);
        assert_bytes(seed, &got);
    }
}

#[test]
fn dropped_streams_deliver_without_holding_descriptors() {
    isolated_with_limit(LIMIT, || drop_unfinished(4 * LIMIT, &Config::new()));
}

#[test]
fn dropped_secure_streams_release_their_descriptors() {
    isolated_with_limit(LIMIT, || {
        let key = PrivateKey::generate().expect("randomness");
        let security = Security::new(&key, [key.public_key()]);
        drop_unfinished(LIMIT / 2, &Config::new().with_security(security));
    });
}

#[test]
fn finished_streams_keep_few_descriptors() {
    isolated_with_limit(LIMIT, || {
        let listener = Listener::bind("127.0.0.1:0").expect("a free port");
        for _ in 0..4 * LIMIT {
            let address = listener.local_addr().expect("bound");
            let mut client = Stream::connect(address).expect("a descriptor");
            drop(listener.accept().expect("a connection"));
            assert_eq!(client.read(&mut [0; 1]).expect("a clean EOF"), 0);
            drop(client);
            assert!(has_descriptors());
        }
    });
}

#[test]
fn dropped_listeners_do_not_accumulate() {
    isolated_with_limit(LIMIT, || {
        let endpoint = Endpoint::bind("127.0.0.1:0").expect("a free port");
        let mut pooled = Vec::new();
        for _ in 0..LIMIT {
            let listener = Listener::bind("127.0.0.1:0").expect("descriptors");
            let address = listener.local_addr().expect("bound");
            let mut client = endpoint.connect(address).expect("a listener");
            drop(listener.accept().expect("a connection"));
            assert_eq!(client.read(&mut [0; 1]).expect("a clean EOF"), 0);
            // The client stays open, so the server's end remains in FIN_WAIT_2.
            pooled.push(client);
        }
        eventually(
            "the last threads release their descriptors",
            has_descriptors,
        );
    });
}

#[test]
fn dropped_listener_closes_with_its_last_stream() {
    isolated_with_limit(LIMIT, || {
        let (mut clients, mut servers) = (Vec::new(), Vec::new());
        // A pair takes ten descriptors, and a slow connect takes another for a while.
        for seed in 0..LIMIT as u64 / 12 {
            let listener = Listener::bind("127.0.0.1:0").expect("descriptors");
            let address = listener.local_addr().expect("bound");
            clients.push((seed, Stream::connect(address).expect("a listener")));
            let (mut server, _) = listener.accept().expect("a connection");
            server
                .write_all(&bytes(seed, 20_000))
                .expect("buffer space");
            servers.push(server);
        }
        assert!(!has_descriptors());
        // Dropping the server streams must be enough to close the sockets. The clients stay open,
        // and no later `bind` triggers a cleanup.
        drop(servers);
        eventually("the sockets are closed", has_descriptors);
        for (seed, client) in &mut clients {
            let mut got = Vec::new();
            client.read_to_end(&mut got).expect("a clean EOF");
            assert_eq!(got.len(), 20_000);
            assert_bytes(*seed, &got);
        }
    });
}
