//! Datagrams that arrive faster than the loop processes them.

use super::*;
use crate::runtime::shard::loop_state::read_ahead::BYTES_MAX;

const CLIENTS: u16 = 512;

/// Returns a server with a small socket buffer, a client, and their connections.
fn crowd() -> (Host, Host, Vec<[OwnedConnection; 2]>) {
    let mut server = Host::with_buffer(2, EndpointConfig::default(), 64 << 10);
    let backlog = Arc::new(Backlog::new(8, Arc::default()));
    assert!(server.shard.listen(&backlog));
    let mut client = Host::new(1);
    let pairs = (0..CLIENTS)
        .map(|_| connect(&mut client, &mut server, &backlog))
        .collect();
    (server, client, pairs)
}

fn send_junk(to: &Host, count: usize) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    for _ in 0..count {
        socket.send_to(&[0; 64], to.udp.local).unwrap();
    }
}

/// Sends twice as many requests per iteration as the server handles.
fn send_requests(server: &mut Host, pairs: &[[OwnedConnection; 2]]) {
    for ([client, _], number) in pairs.iter().zip(1_u16..) {
        let written = client
            .0
            .with(|state, _| state.connection().write(&number.to_be_bytes()));
        assert_eq!(written, Ok(2));
        if usize::from(number) % (2 * CONNECTIONS_PER_ITERATION) == 0 {
            server.iterate();
        }
    }
}

#[test]
fn more_requests_than_the_socket_holds_arrive_without_a_retransmission() {
    let (mut server, _client, pairs) = crowd();
    send_requests(&mut server, &pairs);
    while server.event_loop().has_unread() {
        server.iterate();
    }
    for ([_, accepted], number) in pairs.iter().zip(1_u16..) {
        let mut request = [0; 2];
        let read = accepted
            .0
            .with(|state, _| state.connection().read(&mut request));
        assert_eq!((read, request), (Ok(2), number.to_be_bytes()));
    }
    assert!(server.event_loop().ready.read_ahead().is_none());
}

#[test]
fn flood_is_read_ahead_only_up_to_the_limit() {
    let (mut server, _client, pairs) = crowd();
    send_requests(&mut server, &pairs);
    let drops = server.udp.drops();
    // Each round leaves half of its datagrams, and each of those takes over 128 bytes.
    for _ in 0..BYTES_MAX / 128 / DATAGRAMS_PER_ITERATION {
        send_junk(&server, 2 * DATAGRAMS_PER_ITERATION);
        server.iterate();
    }
    assert!(server.udp.drops() > drops);
    let queue = server.event_loop().ready.read_ahead().unwrap();
    let held = std::iter::from_fn(|| queue.pop()).count();
    assert!((BYTES_MAX / 256..BYTES_MAX / 128).contains(&held), "{held}");
}

#[test]
fn no_timer_fires_while_its_ack_waits_in_the_queue() {
    let (mut server, mut client, pairs) = crowd();
    send_requests(&mut server, &pairs);
    for _ in 0..2 * DATAGRAMS_BEFORE_TIMEOUT / DATAGRAMS_PER_ITERATION {
        send_junk(&server, 2 * DATAGRAMS_PER_ITERATION);
        server.iterate();
    }
    let [ours, theirs] = &pairs[0];
    assert_eq!(
        theirs.0.with(|state, _| state.connection().write(b"x")),
        Ok(1)
    );
    while ours.0.info().bytes_received == 0 {
        client.event_loop().ready.add(&ours.0.udp().clone());
        client.event_loop().receive(clock::now());
    }
    // The probe carries the ACK.
    ours.0.with(|state, _| state.connection().probe());
    let due = theirs.0.lock().connection().poll_timeout().unwrap().at + Duration::from_secs(1);
    while !theirs.0.lock().connection().is_all_acked() {
        assert_eq!(theirs.0.info().pto_count, 0);
        server.event_loop().serve(due);
    }
}
