//! Tests the limits that protect a connection from a hostile or faulty peer.
use aqueduct_testkit::tier;

use super::*;
use crate::wire::{AckFields, Kind, PacketBuilder};

fn to_server(pair: &mut Pair, build: impl FnOnce(&mut PacketBuilder<'_>), kind: Kind, number: u64) {
    let mut buffer = [0; 256];
    let mut packet =
        PacketBuilder::new(&mut buffer, kind, Some(cid(22)), PacketNumber::new(number));
    build(&mut packet);
    let len = packet.finish();
    pair.deliver(true, &buffer[..len]);
}

/// The peer floods PATH challenges, and acknowledges only the oldest response. However often it
/// does so, the set of tracked packets must stay bounded.
#[test]
fn challenge_flood_keeps_tracked_packets_bounded() {
    for every in [10_000, 16, 2] {
        path_challenges_with_an_acknowledgement(every);
    }
}

fn path_challenges_with_an_acknowledgement(every: u64) {
    let mut pair = Pair::open(Config::default());
    let mut number = 6_000;
    let mut next_ack = pair.server().recovery.next_number().get();
    for n in 0..tier(20_000, 100_000u64) {
        pair.now += Duration::from_millis(1);
        let now = pair.now;
        number += 1;
        to_server(
            &mut pair,
            |packet| {
                packet.aux(0);
                packet.offset(n);
            },
            Kind::Path,
            number,
        );
        if n % every == every - 1 {
            let ack = PacketNumber::new(next_ack);
            next_ack += 1;
            let fields = AckFields {
                delay: Duration::ZERO,
                dropped: false,
                ack_offset: Offset::ZERO,
                window: Window::new(256 << 10),
                unread: 0,
                ecn: None,
            };
            to_server(
                &mut pair,
                |packet| {
                    packet.offset(n);
                    packet.ack(&fields, std::iter::once(ack..=ack), 0);
                },
                Kind::Ack,
                5_000,
            );
        }
        let server = pair.server();
        if server.poll_timeout().is_some_and(|due| due.at <= now) {
            server.handle_timeout(now);
        }
        let _ = flush_all(server, now, |_| SendOutcome::All);
    }
    let snapshot = pair.server().recovery.snapshot();
    println!(
        "one of {every} acknowledged: open {} in flight: {} packets, {} bytes, cwnd {}",
        pair.server().is_open(),
        snapshot.packets_in_flight,
        snapshot.bytes_in_flight,
        snapshot.cwnd
    );
    assert!(
        !pair.server().is_open() || snapshot.packets_in_flight < 1_000,
        "tracks {}",
        snapshot.packets_in_flight
    );
}

/// If packet numbers could jump as far as the wire format allows, 2^33 packets would use up the
/// whole number space.
#[test]
fn packet_number_far_ahead_is_rejected() {
    let mut pair = Pair::open(Config::default());
    let largest = pair.server().acks.largest().get();
    for (ahead, taken) in [(1 << 31, false), ((1 << 24) + 1, false), (1 << 24, true)] {
        to_server(&mut pair, |_| (), Kind::Probe, largest + ahead);
        assert_eq!(
            pair.server().acks.largest().get() == largest + ahead,
            taken,
            "{ahead}"
        );
    }
}

/// The ACK of an MTU probe that was sent on the old path is no evidence about the new path.
#[test]
fn acked_probe_on_old_path_does_not_raise_mtu() {
    let mut pair = Pair::open(Config::default());
    pair.client.write(&vec![1; 100_000]).expect("buffer space");
    pair.transmit();
    assert!(
        pair.sent
            .iter()
            .any(|(_, up, bytes)| *up && bytes.len() == 1_472),
        "an MTU probe was sent"
    );
    let now = pair.now;
    pair.client.apply(now, crate::reach::Action::Moved(None));
    assert_eq!(pair.client.mtu.size(), 1_200);
    let probed_again = pair.sent.len();
    pair.filter = Box::new(|_, up, packet| !(up && matches!(packet.body, Body::Probe(_))));
    pair.run_for(Duration::from_millis(25));
    let sizes: Vec<usize> = pair.sent[probed_again..]
        .iter()
        .filter(|s| s.1)
        .map(|s| s.2.len())
        .collect();
    assert_eq!(
        pair.client.mtu.size(),
        1_200,
        "raised by a probe of the old path; sizes since {sizes:?}"
    );
}

/// A dropped stream keeps sending only until its data is acknowledged or the user timeout expires
/// (docs/spec/BEHAVIOR.md).
#[test]
fn dropped_stream_times_out_if_peer_never_reads() {
    let mut pair = Pair::open(Config::default());
    pair.server()
        .write(&vec![1; 1 << 20])
        .expect("buffer space");
    let now = pair.now;
    pair.server().release(now, Linger::Background);
    pair.run_for(Duration::from_secs(24 * 3600));
    let memory = pair.server().memory();
    assert!(
        !pair.server().is_open() || memory == 0,
        "a day later {:?}, memory {memory}",
        pair.server().state()
    );
}

/// After a port-unreachable error, the connection sends three probes in turn. It fails only if each
/// probe causes another error (docs/spec/WIRE.md, "ICMP").
#[test]
fn duplicate_icmp_errors_count_once() {
    let mut pair = Pair::open(Config::default());
    pair.client.write(b"x").expect("buffer space");
    pair.transmit();
    let number = pair.client.recovery.next_number().prev().truncate();
    let (now, from) = (pair.now, pair.sent.len());
    for _ in 0..4 {
        pair.client
            .handle_icmp(now, IcmpError::PortUnreachable, Some(number));
    }
    assert!(
        !pair.client.is_failed(),
        "gone at once, after {} probes",
        pair.kinds_since(from).len()
    );
}

/// The wire format allows a MAX_ACK_DELAY of over an hour, which must not stretch the probe
/// timeout.
#[test]
fn peer_ack_delay_is_capped() {
    let pair = Pair::new(Config::default());
    let open = PassiveOpen {
        max_ack_delay: Some(Duration::from_secs(4_294)),
        ..pair.passive_open()
    };
    let server = Connection::accept(pair.now, open, pair.config.clone(), 2);
    assert!(server.recovery.pto() < Duration::from_secs(2));
}
