//! Many peers that together exceed the endpoint's memory budget (attacks 14 and 16 in
//! tests/COVERAGE.md).

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use aqueduct::config::{Config, EndpointConfig};
use aqueduct::error::{CloseReason, ResetCode};
use aqueduct::protocol::connection::{ReadError, WriteError};
use aqueduct::protocol::endpoint::DropReason;
use aqueduct::protocol::wire::{AckFields, Body, ConnectionId, Offset, PacketNumber, decode};
use aqueduct_testkit::memory::{growth_kib, resource_usage};
use aqueduct_testkit::tier;

use crate::attacker::{Attacker, Server, syn};
use crate::serialize_tests;

const WINDOW: u32 = 1 << 20;
/// The payload bytes per DATA packet.
const PAYLOAD_LEN: usize = 1_024;

/// Scales a peer count or a memory budget. Returns the argument unchanged if `AQUEDUCT_FULL=1` is
/// set, and otherwise an eighth of it.
fn scaled(full: u32) -> u32 {
    tier(full.div_ceil(8), full)
}

/// Returns the endpoint's memory budget in bytes.
fn budget() -> usize {
    usize::try_from(scaled(64 << 20)).expect("small")
}

fn address(n: u32) -> SocketAddr {
    let [_, b, c, d] = n.to_be_bytes();
    (Ipv4Addr::new(10, b, c, d), 40_000).into()
}

fn server(config: Config) -> Server {
    Server::with(config, EndpointConfig::default().with_memory(budget()))
}

fn attacker_group(server: &mut Server, peers: u32, window: u32) -> Vec<Attacker> {
    (0..peers)
        .map(|n| Attacker::open(server, address(n), u64::from(n) + 1, window))
        .collect()
}

/// Reads and verifies all data received from this peer, and returns its length.
fn read_all(server: &mut Server, attacker: &Attacker) -> u64 {
    let connection = server.connections.get_mut(&attacker.handle).expect("live");
    let mut buffer = vec![0; 1 << 16];
    let mut read = 0;
    while let Ok(len) = connection.read(&mut buffer) {
        assert!(buffer[..len].iter().all(|byte| *byte == 7));
        read += u64::try_from(len).expect("small");
    }
    read
}

/// Returns true if the server responds to a SYN from the `n`th address.
fn responds_to_syn(server: &mut Server, n: u32) -> bool {
    let cid = ConnectionId::new(u64::from(n) + 1).expect("not 0");
    let packet = syn(cid, PacketNumber::new(9), WINDOW);
    !server.receive(address(n), &packet).is_empty()
}

#[test]
fn attack_14_unread_data_stays_within_memory_budget() {
    let _guard = serialize_tests();
    let peers = scaled(4_000);
    let mut server = server(Config::default());
    let mut attackers = attacker_group(&mut server, peers, WINDOW);
    let before = resource_usage();
    // Each peer sends a quarter of its window. That is 250 MiB in all, four times the budget.
    let sent = usize::try_from(Config::default().receive_window() / 4).expect("small");
    for offset in (0..sent).step_by(PAYLOAD_LEN) {
        for attacker in &mut attackers {
            let packet = attacker.data(u64::try_from(offset).expect("small"), &[7; PAYLOAD_LEN]);
            server.receive(attacker.addr, &packet);
            assert!(server.endpoint.budget().held() <= budget());
        }
    }
    let (grown, limit) = (
        growth_kib(before),
        u64::try_from(budget() >> 10).expect("small"),
    );
    println!("{peers} unread connections: {grown} KiB more, budget {limit} KiB");
    // Allow 4 KiB per connection for tracking received packets. Another test checks that this
    // tracking uses bounded memory.
    assert!(grown <= limit + u64::from(peers) * 4, "{grown} KiB");
    assert!(server.evicted.is_empty(), "no connection has stalled yet");
    // All acknowledged data is readable.
    for attacker in &attackers {
        let acked = server.connections[&attacker.handle]
            .info(server.now)
            .bytes_received;
        assert_eq!(read_all(&mut server, attacker), acked);
    }
    // Reading has freed memory, so new connections are accepted.
    for attacker in &attackers {
        server.drain(attacker.handle);
    }
    server.jump_clock(Duration::from_secs(2));
    assert!(responds_to_syn(&mut server, peers));
}

#[test]
fn attack_14_exhausted_budget_evicts_stalled_connections() {
    let _guard = serialize_tests();
    let peers = scaled(300);
    let mut server = server(Config::default());
    let mut attackers = attacker_group(&mut server, peers, WINDOW);
    for offset in (0..256 << 10).step_by(PAYLOAD_LEN) {
        for attacker in &mut attackers {
            let packet = attacker.data(u64::try_from(offset).expect("small"), &[7; PAYLOAD_LEN]);
            server.receive(attacker.addr, &packet);
        }
    }
    assert!(server.endpoint.budget().is_exhausted());
    assert!(
        !responds_to_syn(&mut server, peers),
        "SYNs are ignored without memory"
    );
    assert_eq!(server.endpoint.dropped(DropReason::OutOfMemory), 1);
    // One connection is read continuously, so it must not be evicted.
    let reader = attackers[0].clone();
    for _ in 0..10 {
        assert!(server.evicted.is_empty(), "a pause is not a stall");
        read_all(&mut server, &reader);
        server.drain(reader.handle);
        let mut peer = reader.clone();
        let end = server.connections[&reader.handle]
            .info(server.now)
            .bytes_received;
        let packet = peer.data(end, &[7; 1_000]);
        attackers[0].next = peer.next;
        server.receive(reader.addr, &packet);
        server.jump_clock(Duration::from_secs(1));
    }
    assert!(
        responds_to_syn(&mut server, peers + 1),
        "the SYN that causes the evictions is answered"
    );
    assert!(
        !server.evicted.is_empty(),
        "stalled connections are evicted"
    );
    assert!(server.endpoint.budget().is_relieved());
    assert!(
        responds_to_syn(&mut server, peers),
        "a new client is accepted"
    );
    let freed = u32::try_from(server.evicted.len()).expect("small");
    println!("{freed} of {peers} evicted");
    assert!(freed < peers / 2, "no more than needed: {freed}");
    for (handle, packets) in std::mem::take(&mut server.evicted) {
        assert_ne!(handle, reader.handle, "the active connection was evicted");
        let Body::Rst { code, .. } = decode(packets.last().expect("a RST"))
            .expect("a packet")
            .body
        else {
            panic!("expected a RST: {packets:?}")
        };
        assert_eq!(code, ResetCode::RESOURCES);
        let connection = server
            .connections
            .get_mut(&handle)
            .expect("kept for its owner");
        let error = connection.read(&mut [0; 16]);
        assert!(
            matches!(error, Err(ReadError::Failed(CloseReason::Resources(_)))),
            "{error:?}"
        );
    }
}

#[test]
fn attack_16_zero_window_peers_stay_within_budget() {
    let _guard = serialize_tests();
    let peers = scaled(2_000);
    const WRITE_LEN: usize = 64 << 10;
    let mut server = server(Config::default().with_user_timeout(None));
    let before = resource_usage();
    let attackers = attacker_group(&mut server, peers, 0);
    let (mut queued, mut refused) = (0, 0);
    // Write to a tenth of the connections at a time, and let them stall before the next tenth.
    for group in attackers.chunks(attackers.len() / 10) {
        for attacker in group {
            let connection = server.connections.get_mut(&attacker.handle).expect("live");
            match connection.write(&vec![5; WRITE_LEN]) {
                Ok(taken) => queued += taken,
                Err(WriteError::Blocked) => refused += 1,
                Err(WriteError::Failed(CloseReason::Resources(_))) => {}
                other => panic!("{other:?}"),
            }
            server.drain(attacker.handle);
        }
        server.jump_clock(Duration::from_millis(1_100));
        server.jump_clock(Duration::from_millis(8_100));
        responds_to_syn(&mut server, peers + 7);
        let held = server.endpoint.budget().held();
        assert!(held <= budget(), "{held} bytes");
    }
    println!(
        "{peers} closed windows: {} MiB queued, {refused} writes blocked, {} evicted, {} KiB more",
        queued >> 20,
        server.evicted.len(),
        growth_kib(before)
    );
    assert!(queued > budget(), "the total written exceeds the budget");
    assert!(!server.evicted.is_empty());
    let fresh = Attacker::open(&mut server, address(peers), 99_999, WINDOW);
    let connection = server.connections.get_mut(&fresh.handle).expect("live");
    assert_eq!(connection.write(&[5; 10_000]), Ok(10_000));
    let sent = server.drain(fresh.handle);
    assert!(sent.iter().map(Vec::len).sum::<usize>() > 9_000, "served");
}

#[test]
fn attack_16_trickling_readers_are_evicted() {
    let _guard = serialize_tests();
    let peers = scaled(1_100);
    const WRITE_LEN: usize = 64 << 10;
    let mut server = server(Config::default().with_user_timeout(None));
    let attackers = attacker_group(&mut server, peers, WINDOW);
    for attacker in &attackers {
        let connection = server.connections.get_mut(&attacker.handle).expect("live");
        let taken = connection.write(&vec![5; WRITE_LEN]);
        assert!(matches!(taken, Ok(_) | Err(WriteError::Blocked)));
        server.drain(attacker.handle);
    }
    assert!(server.endpoint.budget().is_exhausted());
    for second in 1..=20 {
        server.jump_clock(Duration::from_secs(1));
        for attacker in &attackers {
            let fields = AckFields {
                ack_offset: Offset::new(second),
                ..attacker.empty_ack(WINDOW)
            };
            let ack = attacker.ack(second, &fields, attacker.server_first.prev());
            server.receive(attacker.addr, &ack);
        }
    }
    let evicted = server.evicted.len();
    println!("{evicted} of {peers} peers that took a byte a second were evicted");
    assert!(evicted > 0 && server.endpoint.budget().held() <= budget());
    assert!(
        responds_to_syn(&mut server, peers + 7),
        "a new client is served"
    );
}
