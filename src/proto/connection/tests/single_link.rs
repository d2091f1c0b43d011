//! The calls for a driver that holds only one TCP link.

use super::*;
use crate::config::TcpMode;
use crate::reach::{LinkAction, LinkError};
use crate::wire::Transport;

/// Returns a pair whose client has asked for its first link.
fn opening() -> Pair {
    let mut pair = Pair::new(Config::default().with_tcp(TcpMode::Only));
    pair.client.enable_tcp(Transport::Udp);
    pair.client.handle_timeout(pair.now);
    assert_eq!(pair.client.poll_link(), Some(LinkAction::Open));
    assert_eq!(pair.client.poll_link(), None);
    pair
}

#[test]
fn client_connects_over_its_link_and_replaces_it() {
    let mut pair = opening();
    let now = pair.now;
    pair.client.handle_link_connected(now, address(CLIENT));
    let mut batch = Batch::new();
    assert!(pair.client.poll_transmit(now, &mut batch).is_some());
    assert_eq!(pair.client.batch_transport(), Transport::Tcp);
    pair.deliver(true, batch.datagrams().next().expect("a SYN"));
    let bytes = pair.in_flight.pop().expect("a SYNACK").bytes;
    let meta = Meta {
        from: address(SERVER),
        to_ip: None,
        ecn: None,
    };
    let client = &mut pair.client;
    client.receive_over_tcp(false, |it| {
        it.handle_packet(now, &meta, &decode(&bytes).expect("a packet"), bytes.len());
    });
    assert!(client.is_open());
    assert_eq!(client.transport(), Transport::Tcp);

    let later = now + Duration::from_secs(1);
    client.handle_link_error(later, LinkError::Closed);
    client.handle_timeout(later);
    let last = std::iter::from_fn(|| client.poll_link()).last();
    assert_eq!(last, Some(LinkAction::Open));
}

#[test]
fn refused_link_fails_the_connect() {
    let mut pair = opening();
    pair.client.handle_link_error(pair.now, LinkError::Refused);
    assert!(pair.client.is_failed());
}
