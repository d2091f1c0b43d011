//! Sends a secure listener SYNs with modified ClientHellos, from addresses that never respond. The
//! responses must not exceed the SYNs, and the listener's state must stay bounded.

#![no_main]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use aqueduct::Config;
use aqueduct::protocol::connection::Carrier;
use aqueduct::protocol::drive::{Destination, Handshakes, OneSocket, Received, Room, flush};
use aqueduct::protocol::endpoint::{Endpoint, Listening};
use aqueduct::protocol::limits::FAST_HANDSHAKES_MAX;
use aqueduct::protocol::time::Time;
use aqueduct::protocol::wire::{Batch, Meta, Transport, integrity};
use aqueduct::secure::{PrivateKey, Security};
use libfuzzer_sys::arbitrary::{self, Arbitrary};

static CONFIG: LazyLock<Arc<Config>> = LazyLock::new(|| {
    let key = PrivateKey::generate().expect("the system has random numbers");
    Arc::new(Config::new().with_security(Security::new(&key, [key.public_key()])))
});

/// A valid SYN, with `mask` XORed in at `at`, and without its last `cut` bytes.
#[derive(Arbitrary, Debug)]
struct Syn {
    host: u8,
    at: u16,
    mask: Vec<u8>,
    cut: u16,
}

fn valid_syn() -> Vec<u8> {
    let (mut client, mut batch) = (Endpoint::new(Arc::default(), [1; 32]), Batch::new());
    let to = SocketAddr::from(([192, 0, 2, 1], 7_000));
    let (_, mut connection) = (client.connect(Time::ZERO, to, CONFIG.clone())).expect("valid");
    let mut socket = OneSocket::new(&mut batch, |_, _| Room::Full);
    let _ = flush(&mut connection, Time::ZERO, &mut socket);
    batch.bytes().to_vec()
}

libfuzzer_sys::fuzz_target!(|syns: Vec<Syn>| {
    let (now, valid) = (Time::ZERO, valid_syn());
    let mut server = Endpoint::new(Arc::default(), [2; 32]);
    server.set_listening(Listening::Yes, &CONFIG);
    let (mut connections, mut batch) = (BTreeMap::new(), Batch::new());
    for syn in syns {
        let mut datagram = valid[..valid.len() - usize::from(syn.cut) % 1_000].to_vec();
        let at = usize::from(syn.at) % datagram.len();
        for (byte, mask) in datagram[at..].iter_mut().zip(syn.mask) {
            *byte ^= mask;
        }
        let checksum = integrity::checksum(&datagram).to_be_bytes();
        datagram[4..8].copy_from_slice(&checksum);
        let meta = Meta {
            from: SocketAddr::from(([198, 51, 100, syn.host], 9_000)),
            to_ip: None,
            ecn: None,
        };
        let len = datagram.len();
        let mut received = Received::one(&mut datagram, &meta);
        received.advance();
        let handle = match received.route(&mut server, now, Transport::Udp, &mut batch) {
            Destination::Arrival(arrival) => {
                let (handle, connection) =
                    received.accept(&mut server, now, Transport::Udp, arrival, CONFIG.clone());
                connections.insert(handle, connection);
                handle
            }
            Destination::Connection(handle) => handle,
            Destination::Reply(_) | Destination::Dropped(_) => {
                assert!(batch.bytes().len() <= len);
                continue;
            }
        };
        let connection = connections.get_mut(&handle).expect("it was accepted");
        received.deliver(&mut server, connection, now, Carrier::Socket);
        let table = Handshakes::of(&mut server);
        while table.poll_start(now, false).is_some() {
            if let Some(flight) = Handshakes::start(now, connection) {
                table.on_signed(now, handle, flight);
            }
        }
        let mut sent = 0;
        let mut socket = OneSocket::new(&mut batch, |_, batch| {
            sent += batch.bytes().len();
            Room::Free
        });
        let _ = flush(connection, now, &mut socket);
        assert!(sent <= len && !connection.is_open());
        assert!(server.len() <= FAST_HANDSHAKES_MAX);
    }
});
