//! Attacks on real sockets, from addresses of the loopback network.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use aqueduct::protocol::wire::{ConnectionId, Kind, PacketBuilder, PacketNumber};
use aqueduct::{Listener, Stream};
use aqueduct_testkit::memory::{growth_kib, resource_usage};
use aqueduct_testkit::random::Random;
use aqueduct_testkit::wait::{assert_bytes, bytes, with_watchdog};

use crate::attacker::syn;
use crate::serialize_tests;

/// Spawns an echo server that serves `connections` connections.
fn echo(listener: Listener, connections: usize) -> thread::JoinHandle<()> {
    thread::spawn(move || {
        let serve = |stream: std::io::Result<Stream>| {
            let stream = stream.expect("a connection");
            thread::spawn(move || std::io::copy(&mut &stream, &mut &stream).expect("no error"))
        };
        let served: Vec<_> = listener.incoming().take(connections).map(serve).collect();
        for one in served {
            one.join().expect("no panic");
        }
    })
}

/// Connects as a normal client, sends `len` bytes, and verifies their echo.
fn honest(to: SocketAddr, seed: u64, len: usize) {
    let mut stream = Stream::connect(to).expect("honest clients get in");
    stream.write_all(&bytes(seed, len)).expect("open");
    let mut got = vec![0; len];
    stream.read_exact(&mut got).expect("open");
    assert_bytes(seed, &got);
}

/// Binds the `n`th address in 127/8, or 127.0.0.1 if the system has no other loopback address.
fn spoofer(n: u32) -> UdpSocket {
    let [_, b, c, d] = (n + 2).to_be_bytes();
    UdpSocket::bind((Ipv4Addr::new(127, b, c, d), 0))
        .or_else(|_| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)))
        .expect("a socket")
}

#[test]
fn attack_01_syn_flood_does_not_block_clients() {
    let _guard = serialize_tests();
    with_watchdog(|| {
        const SPOOFERS: u32 = 500;
        const EACH: u32 = 100;
        const HONEST: u64 = 50;
        let listener = Listener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let to = listener.local_addr().expect("bound");
        let server = echo(listener, HONEST.try_into().expect("few"));
        let before = resource_usage();
        let flood = thread::spawn(move || {
            let mut random = Random::new(1);
            for n in 0..SPOOFERS {
                let socket = spoofer(n);
                for _ in 0..EACH {
                    let cid = ConnectionId::new(random.next() | 1).expect("odd");
                    // It does not matter if a full socket buffer drops part of the flood.
                    let _ = socket.send_to(&syn(cid, PacketNumber::new(5), 65_536), to);
                }
            }
        });
        for seed in 0..HONEST {
            honest(to, seed, 10_000);
        }
        flood.join().expect("no panic");
        server.join().expect("every honest client was served");
        let grown = growth_kib(before);
        println!("{} SYNs: {grown} KiB more", SPOOFERS * EACH);
        assert!(grown < 32 << 10, "{grown} KiB");
    });
}

#[test]
fn attack_22_garbage_does_not_stop_a_transfer() {
    let _guard = serialize_tests();
    with_watchdog(|| {
        const BYTES: usize = 4 << 20;
        let listener = Listener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let to = listener.local_addr().expect("bound");
        let stop = Arc::new(AtomicBool::new(false));
        let floods: Vec<_> = (0..2)
            .map(|seed| {
                let stop = Arc::clone(&stop);
                thread::spawn(move || garbage(to, seed, &stop))
            })
            .collect();
        let mut client = Stream::connect(to).expect("a listener");
        let (mut server, _) = listener.accept().expect("a connection");
        let sender = thread::spawn(move || client.write_all(&bytes(22, BYTES)));
        let mut got = Vec::new();
        server.read_to_end(&mut got).expect("a clean end");
        assert_eq!(got.len(), BYTES);
        assert_bytes(22, &got);
        sender.join().expect("no panic").expect("open");
        stop.store(true, Ordering::SeqCst);
        let sent: usize = floods
            .into_iter()
            .map(|flood| flood.join().expect("no panic"))
            .sum();
        println!("{sent} datagrams of garbage");
        assert!(sent > 0);
    });
}

/// Sends invalid datagrams until `stop` is set or 100,000 are sent, and returns their number.
fn garbage(to: SocketAddr, seed: u64, stop: &AtomicBool) -> usize {
    let mut random = Random::new(seed);
    let socket = spoofer(u32::try_from(seed).expect("small"));
    let mut sent = 0;
    while sent < 100_000 && !stop.load(Ordering::SeqCst) {
        let len = random.below(1_400);
        let mut datagram = random.bytes(len);
        match sent % 4 {
            // An empty datagram.
            0 => datagram.clear(),
            // A valid version with a random packet type.
            1 if len > 0 => datagram[0] = 0x10 | (datagram[0] & 15),
            // A valid packet for an unknown connection.
            2 => datagram = unroutable_packet(&mut random),
            _ => {}
        }
        sent += usize::from(socket.send_to(&datagram, to).is_ok());
    }
    sent
}

/// Builds a well-formed packet for a connection that does not exist.
fn unroutable_packet(random: &mut Random) -> Vec<u8> {
    let kinds = [Kind::Probe, Kind::Data, Kind::Rst, Kind::Unknown];
    let kind = kinds[random.below(kinds.len())];
    let cid = ConnectionId::new(random.next() | 1).expect("odd");
    let mut buffer = vec![0; 64];
    let packet = PacketBuilder::new(
        &mut buffer,
        kind,
        Some(cid),
        PacketNumber::new(random.next()),
    );
    let len = packet.finish();
    buffer.truncate(len);
    buffer
}

#[test]
fn attack_17_incomplete_handshakes_create_no_connections() {
    let _guard = serialize_tests();
    with_watchdog(|| {
        let listener = Listener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let to = listener.local_addr().expect("bound");
        let mut random = Random::new(17);
        let socket = spoofer(1);
        socket
            .set_read_timeout(Some(Duration::from_secs(5)))
            .expect("a socket");
        // The server responds to every SYN, but no handshake is completed.
        for _ in 0..2_000 {
            let cid = ConnectionId::new(random.next() | 1).expect("odd");
            socket
                .send_to(&syn(cid, PacketNumber::new(5), 65_536), to)
                .expect("the SYN is sent");
            let (len, _) = socket.recv_from(&mut [0; 1_500]).expect("a SYNACK");
            assert!(len <= 256, "not longer than the SYN");
        }
        let server = echo(listener, 1);
        honest(to, 17, 1_000);
        server.join().expect("served, and by the first accept");
    });
}
