//! Tests of the relay's forwarding and fault injection.

use std::net::{Ipv4Addr, UdpSocket as StdSocket};
use std::time::Duration;

use super::faults::{Faults, flip};
use super::worker::now;
use super::*;
use crate::random::Random;

fn socket() -> StdSocket {
    let socket = StdSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    socket
        .set_read_timeout(Some(Duration::from_secs(10)))
        .unwrap();
    socket
}

fn receive(socket: &StdSocket) -> (Vec<u8>, SocketAddr) {
    let mut buffer = [0; 2_048];
    let (length, from) = socket.recv_from(&mut buffer).unwrap();
    (buffer[..length].to_vec(), from)
}

#[test]
fn relay_forwards_both_ways_per_client() {
    let target = socket();
    let relay = Relay::start(target.local_addr().unwrap(), Impairments::default());
    let clients = [socket(), socket()];
    for (client, name) in clients.iter().zip([b"one", b"two"]) {
        client.send_to(name, relay.local_addr()).unwrap();
        let (datagram, from) = receive(&target);
        assert_eq!(datagram, name);
        target.send_to(&datagram, from).unwrap();
        assert_eq!(receive(client).0, name);
    }
    let counts = relay.stop();
    assert_eq!((counts.received, counts.passed, counts.lost), (4, 4, 0));
    assert_eq!(counts.bytes_received, 12);
}

#[test]
fn fault_with_probability_one_always_occurs() {
    let target = socket();
    let impairments = Impairments {
        duplicate: 1.0,
        corrupt: 1.0,
        ..Impairments::default()
    };
    let relay = Relay::start(target.local_addr().unwrap(), impairments);
    let client = socket();
    client.send_to(&[0; 64], relay.local_addr()).unwrap();
    let (first, second) = (receive(&target).0, receive(&target).0);
    assert_eq!(first, second);
    assert_eq!(first.iter().map(|byte| byte.count_ones()).sum::<u32>(), 1);
    let counts = relay.stop();
    assert_eq!((counts.duplicated, counts.corrupted), (1, 1));
}

#[test]
fn relay_applies_configured_delay() {
    let target = socket();
    let delay = Duration::from_millis(30);
    let impairments = Impairments {
        delay,
        ..Impairments::default()
    };
    let relay = Relay::start(target.local_addr().unwrap(), impairments);
    let begin = now();
    socket().send_to(b"late", relay.local_addr()).unwrap();
    assert_eq!(receive(&target).0, b"late");
    assert!(begin.elapsed() >= delay);
}

#[test]
fn faults_are_reproducible_and_independent() {
    let lossy = Impairments {
        loss: 0.05,
        seed: 7,
        ..Impairments::default()
    };
    let worse = Impairments {
        loss: 0.05,
        duplicate: 0.5,
        corrupt: 0.5,
        ..lossy
    };
    let draws = |impairments: &Impairments| {
        let mut random = Random::stream(impairments.seed, 0);
        (0..20_000)
            .map(|_| Faults::draw(&mut random, impairments))
            .collect::<Vec<_>>()
    };
    assert_eq!(draws(&lossy), draws(&lossy));
    let lost = |draws: Vec<Faults>| draws.iter().map(|faults| faults.lost).collect::<Vec<_>>();
    assert_eq!(lost(draws(&lossy)), lost(draws(&worse)));
    let losses = lost(draws(&lossy)).iter().filter(|lost| **lost).count();
    assert!(
        (900..1_100).contains(&losses),
        "{losses} of 20000 lost at 5 %"
    );
}

#[test]
fn bit_flip_wraps_its_index_and_ignores_empty_datagrams() {
    flip(&mut [], 3);
    let mut datagram = [0; 2];
    flip(&mut datagram, 16 + 9);
    assert_eq!(datagram, [0, 2]);
}
