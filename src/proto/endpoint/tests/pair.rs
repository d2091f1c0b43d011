//! Two endpoints with real connections between them.

use std::collections::VecDeque;

use super::*;
use crate::connection::{Carrier, Linger, ReadError};
use crate::drive::{OneSocket, Origin, Received, Room, flush};
use crate::error::CloseReason;

/// An endpoint, its connections, and the failures that they reported.
struct Peer {
    address: SocketAddr,
    endpoint: Endpoint,
    live: Vec<(Handle, Connection)>,
    failed: Vec<CloseReason>,
}

impl Peer {
    fn new(address: &str, seed: u8) -> Peer {
        let mut endpoint = Endpoint::new(Arc::new(EndpointConfig::new()), [seed; 32]);
        endpoint.set_listening(Listening::Yes, &Config::new());
        Peer {
            address: self::address(address),
            endpoint,
            live: Vec::new(),
            failed: Vec::new(),
        }
    }

    fn connection(&mut self) -> &mut Connection {
        &mut self.live.last_mut().expect("a connection").1
    }

    fn receive(&mut self, now: Time, meta: &Meta, datagram: &[u8], wire: &mut Wire) {
        let (endpoint, mut reply) = (&mut self.endpoint, Batch::new());
        let mut datagram = datagram.to_vec();
        let mut received = Received::one(&mut datagram, meta);
        received.advance();
        let handle = match received.route(endpoint, now, Transport::Udp, &mut reply) {
            Destination::Connection(handle) => handle,
            Destination::Arrival(arrival) => {
                let (handle, connection) =
                    received.accept(endpoint, now, Transport::Udp, arrival, Arc::default());
                self.live.push((handle, connection));
                handle
            }
            Destination::Reply(transmit) => {
                return wire.push_back((self.address, transmit.to, reply.bytes().to_vec()));
            }
            Destination::Dropped(_) => return,
        };
        let found = self.live.iter_mut().find(|live| live.0 == handle);
        let (_, connection) = found.expect("no route leads to a connection that is gone");
        received.deliver(endpoint, connection, now, Carrier::Socket);
    }

    /// Fires due timers, and flushes each connection.
    fn drain(&mut self, now: Time, wire: &mut Wire) {
        let mut batch = Batch::new();
        for (handle, connection) in &mut self.live {
            if connection.poll_timeout().is_some_and(|due| due.at <= now) {
                connection.handle_timeout(now);
            }
            let mut socket = OneSocket::new(&mut batch, |transmit, batch| {
                let sent = batch.datagrams().map(<[u8]>::to_vec);
                wire.extend(sent.map(|bytes| (self.address, transmit.to, bytes)));
                Room::Free
            });
            if let Some(news) = flush(connection, now, &mut socket).news {
                let connection = (*handle, &mut *connection);
                news.apply(now, &mut self.endpoint, connection, Origin::default());
                self.failed.extend(news.failure);
            }
        }
    }
}

/// The datagrams in flight, as source, destination and bytes.
type Wire = VecDeque<(SocketAddr, SocketAddr, Vec<u8>)>;

/// Runs both peers for `millis` milliseconds, delivering every datagram immediately and in order.
fn run(start: Time, millis: u64, peers: &mut [Peer; 2]) -> Time {
    let mut wire = Wire::new();
    for milli in 0..millis {
        let now = start + Duration::from_millis(milli);
        loop {
            for peer in peers.iter_mut() {
                peer.drain(now, &mut wire);
            }
            let Some((from, to, bytes)) = wire.pop_front() else {
                break;
            };
            let peer = peers.iter_mut().find(|peer| peer.address == to);
            peer.expect("a peer at that address")
                .receive(now, &meta(from), &bytes, &mut wire);
        }
    }
    start + Duration::from_millis(millis)
}

fn opened() -> (Time, [Peer; 2]) {
    let mut peers = [
        Peer::new("192.0.2.1:4000", 1),
        Peer::new("192.0.2.2:4000", 2),
    ];
    let to = peers[1].address;
    let config = Arc::new(Config::new());
    let made = peers[0]
        .endpoint
        .connect(secs(1), to, config)
        .expect("begins");
    peers[0].live.push(made);
    peers[0]
        .connection()
        .write(b"request")
        .expect_err("still connecting");
    let now = run(secs(1), 50, &mut peers);
    (now, peers)
}

fn read(peer: &mut Peer) -> Vec<u8> {
    let mut buffer = [0; 100];
    let len = peer
        .connection()
        .read(&mut buffer)
        .expect("something to read");
    buffer[..len].to_vec()
}

#[test]
fn connection_opens_transfers_and_closes_cleanly() {
    let (now, mut peers) = opened();
    assert_eq!(
        peers[1].live.len(),
        1,
        "the client completes the handshake without data"
    );
    assert!(peers.iter_mut().all(|peer| peer.connection().is_open()));
    peers[0].connection().write(b"request").expect("open");
    peers[1].connection().write(b"answer").expect("open");
    let now = run(now, 50, &mut peers);
    assert_eq!(read(&mut peers[1]), b"request");
    assert_eq!(read(&mut peers[0]), b"answer");

    peers[0].connection().release(now, Linger::Background);
    let now = run(now, 50, &mut peers);
    assert_eq!(read(&mut peers[1]), b"");
    peers[1].connection().release(now, Linger::Background);
    let now = run(now, 2_000, &mut peers);
    let [client, server] = &peers;
    assert_eq!((client.endpoint.len(), server.endpoint.len()), (0, 0));
    assert_eq!(
        (
            client.endpoint.time_wait_len(),
            server.endpoint.time_wait_len()
        ),
        (1, 0)
    );
    assert_eq!(
        (client.endpoint.spent.len(), server.endpoint.spent.len()),
        (0, 1)
    );
    assert!(client.failed.is_empty() && server.failed.is_empty());
    for peer in &mut peers {
        peer.endpoint.handle_timeout(now + Duration::from_secs(61));
        assert_eq!(peer.endpoint.poll_timeout(), None);
        assert!(super::closed::capacity(&peer.endpoint) < 100);
    }
}

#[test]
fn connect_without_listener_is_refused() {
    let mut peers = [
        Peer::new("192.0.2.1:4000", 1),
        Peer::new("192.0.2.2:4000", 2),
    ];
    peers[1]
        .endpoint
        .set_listening(Listening::No, &Config::new());
    let to = peers[1].address;
    let made = peers[0]
        .endpoint
        .connect(secs(1), to, Arc::new(Config::new()));
    peers[0].live.push(made.expect("begins"));
    run(secs(1), 50, &mut peers);
    assert_eq!(peers[0].failed, [CloseReason::Refused]);
    assert_eq!(peers[0].endpoint.len(), 0);
    assert_eq!(peers[1].endpoint.len(), 0);
}

#[test]
fn simultaneous_open_creates_one_connection_per_side() {
    let mut peers = [
        Peer::new("192.0.2.1:4000", 1),
        Peer::new("192.0.2.2:4000", 2),
    ];
    let addresses = [peers[1].address, peers[0].address];
    for (peer, to) in peers.iter_mut().zip(addresses) {
        let config = Arc::new(Config::new());
        let made = peer
            .endpoint
            .connect_rendezvous(secs(1), to, 0x70cc, config);
        peer.live.push(made.expect("begins"));
    }
    let now = run(secs(1), 50, &mut peers);
    for peer in &mut peers {
        assert!(peer.connection().is_open());
        assert_eq!((peer.live.len(), peer.endpoint.len()), (1, 1));
        peer.connection().write(b"hello").expect("open");
    }
    run(now, 50, &mut peers);
    for peer in &mut peers {
        assert_eq!(read(peer), b"hello");
    }
}

/// A restarted peer is detected within one round trip.
#[test]
fn restarted_peer_fails_the_connection() {
    let (now, mut peers) = opened();
    peers[1] = Peer::new("192.0.2.2:4000", 3);
    peers[0]
        .connection()
        .write(b"are you there?")
        .expect("open");
    run(now, 50, &mut peers);
    assert_eq!(peers[0].failed, [CloseReason::Forgotten]);
    let mut buffer = [0; 9];
    let error = peers[0].connection().read(&mut buffer);
    assert_eq!(error, Err(ReadError::Failed(CloseReason::Forgotten)));
    assert!(peers[1].live.is_empty() && peers[1].endpoint.is_empty());
}

/// The final ACK is lost, so the server retransmits its FIN.
#[test]
fn retransmitted_fin_is_acked_in_time_wait() {
    let (now, mut peers) = opened();
    peers[0].connection().release(now, Linger::Background);
    let now = run(now, 50, &mut peers);
    peers[1].connection().release(now, Linger::Background);
    // Deliver the server's FIN, and drop the client's ACK.
    let mut lost = Wire::new();
    let mut sent = Wire::new();
    peers[1].drain(now, &mut sent);
    for (from, _, bytes) in sent {
        peers[0].receive(now, &meta(from), &bytes, &mut lost);
    }
    peers[0].drain(now, &mut lost);
    assert_eq!(peers[0].endpoint.time_wait_len(), 1);
    assert_eq!(
        peers[1].endpoint.len(),
        1,
        "the FIN is not yet acknowledged"
    );
    run(now, 3_000, &mut peers);
    assert_eq!(peers[1].endpoint.len(), 0);
    assert!(peers[1].failed.is_empty());
}
