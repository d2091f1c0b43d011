//! Steps the event loop manually over loopback sockets, at times that each test chooses.

mod backpressure;
#[cfg(all(target_os = "linux", not(feature = "_portable")))]
mod behind;
mod coalesce;
#[cfg(all(feature = "tokio", target_os = "linux"))]
mod failure;
mod idle;
#[cfg(all(target_os = "linux", not(feature = "_portable")))]
mod incast;

use std::net::UdpSocket;
use std::time::Duration;

use aqueduct_proto::config::{Config, EndpointConfig};
use aqueduct_proto::congestion::{AckSample, Congested, Congestion, Controller};
use aqueduct_proto::endpoint::{DropReason, Endpoint};
use aqueduct_proto::time::Timer;

use super::flush::QUANTUM;
use super::*;
use super::{DATAGRAMS_PER_ITERATION, EventLoop, Idle};
use crate::runtime::connection::{ConnectionState, SharedConnection, Side, Udp};
use crate::runtime::shard::connection_ref::{ConnectionRef, OwnedConnection};
use crate::runtime::shard::loop_state::{DATAGRAMS_BEFORE_TIMEOUT, LoopState};
use crate::runtime::shard::{Backlog, Shard};
use crate::runtime::sys::clock;
#[cfg(all(feature = "tokio", target_os = "linux"))]
use crate::runtime::sys::socket::Receiver;
use crate::runtime::sys::socket::SocketOptions;
use crate::runtime::waiters::{Blocked, Limit};

/// Returns options for an iteration that does not block.
/// A shard without a thread.
struct Host {
    shard: Arc<Shard>,
    loop_state: Box<LoopState>,
    udp: Arc<Udp>,
}

impl Host {
    fn new(seed: u8) -> Host {
        Host::with(seed, EndpointConfig::default())
    }

    fn with(seed: u8, config: EndpointConfig) -> Host {
        Host::with_buffer(seed, config, 1 << 20)
    }

    fn with_buffer(seed: u8, config: EndpointConfig, buffer: usize) -> Host {
        let endpoint = Endpoint::new(Arc::new(config), [seed; 32]);
        let shard = Arc::new(Shard::new(endpoint).unwrap());
        let options = SocketOptions::at("127.0.0.1:0".parse().unwrap(), buffer);
        let udp = shard.open_socket(&options).unwrap();
        let loop_state = shard.driver_lock.take_for_thread().unwrap();
        Host {
            shard,
            loop_state,
            udp,
        }
    }

    fn event_loop(&mut self) -> EventLoop<'_> {
        EventLoop::new(&self.shard, &mut self.loop_state)
    }

    /// Runs iterations at the time `now` without polling, until no timeout is postponed.
    fn settle(&mut self, now: Time) {
        self.event_loop().serve(now);
        while !self.event_loop().postponed.is_empty() {
            self.event_loop().serve(now);
        }
    }

    /// Runs one iteration without blocking.
    fn iterate(&mut self) {
        self.event_loop().try_iterate(Idle::Poll).unwrap();
    }
}

/// A client and a server with a connection between them.
struct Rig {
    client: Host,
    server: Host,
    conn: ConnectionRef,
    backlog: Arc<Backlog>,
    owners: Vec<OwnedConnection>,
}

/// Opens a connection, and returns its client side and its server side.
fn connect(client: &mut Host, server: &mut Host, backlog: &Backlog) -> [OwnedConnection; 2] {
    let (to, config) = (server.udp.local, backlog.config.clone());
    let begin = |endpoint: &mut Endpoint, now| endpoint.connect(now, to, config);
    let ours = client.shard.connect(&client.udp, begin).unwrap();
    loop {
        client.iterate();
        server.iterate();
        if let Some(Ok((theirs, _))) = backlog.pop(&mut backlog.lock()) {
            return [ours, theirs];
        }
    }
}

impl Rig {
    /// Disables the idle probe, so that a test can run the timers until none is left.
    fn new() -> Rig {
        Rig::with(Config::default().with_idle_probe(None))
    }

    fn with(config: Config) -> Rig {
        Rig::from(Host::new(1), config)
    }

    fn from(mut client: Host, config: Config) -> Rig {
        let mut server = Host::new(2);
        let backlog = Arc::new(Backlog::new(8, Arc::new(config)));
        assert!(server.shard.listen(&backlog));
        let owners = connect(&mut client, &mut server, &backlog);
        let mut rig = Rig {
            client,
            server,
            conn: owners[0].0.clone(),
            backlog,
            owners: owners.into(),
        };
        while rig.in_flight() > 0 {
            rig.client.iterate();
            rig.server.iterate();
        }
        rig
    }

    /// Opens another connection, and returns its client side.
    fn add_connection(&mut self) -> ConnectionRef {
        let owners = connect(&mut self.client, &mut self.server, &self.backlog);
        let conn = owners[0].0.clone();
        self.owners.extend(owners);
        conn
    }

    fn in_flight(&self) -> u64 {
        let info = self.conn.inspect(|it| it.connection().info(clock::now()));
        info.packets_in_flight
    }

    /// Sends two packets, and leaves their ACK unread in the client's socket behind junk datagrams,
    /// whose number is `before`. The client's last poll precedes the ACK. Returns the client's
    /// count of sent packets and its probe deadline.
    fn queue_ack_behind(&mut self, before: usize) -> (u64, Time) {
        self.conn
            .with(|state, _| state.connection().write(&[7; 2_200]).unwrap());
        self.client.event_loop().wait(Idle::Poll).unwrap();
        let junk_sender = UdpSocket::bind("127.0.0.1:0").unwrap();
        for _ in 0..before {
            junk_sender.send_to(&[0; 1], self.client.udp.local).unwrap();
        }
        while !self.server_has_all_data() {
            self.server.iterate();
        }
        let mut state = self.conn.lock();
        assert!(
            state.connection().info(clock::now()).packets_in_flight >= 2,
            "unread"
        );
        let due = state.connection().poll_timeout().unwrap();
        assert_eq!(due.why, Timer::Probe);
        (
            state.connection().info(clock::now()).packets_sent,
            due.at.next_millisecond(),
        )
    }

    /// Whether the server has received all the written data.
    fn server_has_all_data(&self) -> bool {
        let connections = self.server.shard.connections();
        let info = connections[0].lock().connection().info(clock::now());
        info.bytes_received == 2_200
    }

    /// Asserts that the client read the ACK in time: nothing is in flight, and it sent no probe.
    fn assert_acked_without_probe(&self, sent: u64) {
        let info = self.conn.lock().connection().info(clock::now());
        let is_acked = info.packets_in_flight == 0 && info.packets_sent == sent;
        assert!(is_acked, "{info:?}");
    }
}

#[test]
fn probe_timeout_fires_when_no_ack_is_queued() {
    let mut rig = Rig::new();
    rig.conn
        .with(|state, _| state.connection().write(&[7; 2_200]).unwrap());
    let mut state = rig.conn.lock();
    let due = state.connection().poll_timeout().unwrap();
    let sent = state.connection().info(clock::now()).packets_sent;
    drop(state);
    assert_eq!(due.why, Timer::Probe);
    rig.client.settle(due.at.next_millisecond());
    let info = rig.conn.lock().connection().info(clock::now());
    assert_eq!(info.pto_count, 1);
    assert!(info.packets_sent > sent, "a probe was sent");
}

/// Simulates a process that is suspended just after it has polled for events.
#[test]
fn unread_ack_in_socket_prevents_probe_timeout() {
    let mut rig = Rig::new();
    let (sent, due) = rig.queue_ack_behind(0);
    rig.client.settle(due);
    rig.assert_acked_without_probe(sent);
}

#[test]
fn ack_queued_behind_many_datagrams_prevents_timeout() {
    let mut rig = Rig::new();
    let (sent, due) = rig.queue_ack_behind(3 * DATAGRAMS_PER_ITERATION);
    rig.client.event_loop().wait(Idle::Poll).unwrap();
    rig.client.settle(due);
    rig.assert_acked_without_probe(sent);
}

/// Simulates a process that is suspended after reading the clock, while the ACK arrives. An RTT
/// sample that is too low would stay the minimum for ten seconds, and the path would seem to have a
/// standing queue.
#[test]
fn stale_clock_reading_does_not_lower_min_rtt() {
    let mut rig = Rig::new();
    let shortest = |rig: &Rig| {
        let info = rig.conn.lock().connection().info(clock::now());
        info.min_rtt.unwrap()
    };
    let before = shortest(&rig);
    let stale = clock::now();
    rig.conn
        .with(|state, _| state.connection().write(&[7; 2_200]).unwrap());
    let left = clock::now();
    while !rig.server_has_all_data() {
        rig.server.iterate();
    }
    let took = clock::now() - left;
    rig.client.event_loop().wait(Idle::Poll).unwrap();
    rig.client.event_loop().serve(stale);
    assert_eq!(rig.in_flight(), 0, "the ACK was read");
    let after = shortest(&rig);
    assert!(after >= before.min(took), "{after:?} {before:?} {took:?}");
}

/// A writing thread can find the probe timeout expired before the event loop does.
#[test]
fn flush_by_writer_does_not_fire_probe_timeout() {
    let mut rig = Rig::new();
    let (sent, due) = rig.queue_ack_behind(0);
    rig.conn.flush(rig.conn.lock(), due);
    assert_eq!(
        rig.conn.lock().connection().info(clock::now()).packets_sent,
        sent
    );
    rig.client.settle(due);
    rig.assert_acked_without_probe(sent);
}

/// A timeout is delayed by only a bounded number of queued datagrams.
#[test]
fn datagram_flood_slows_timeouts_but_does_not_block_them() {
    let mut rig = Rig::new();
    let conns = [rig.conn.clone(), rig.add_connection()];
    rig.client.iterate();
    // On a busy host, a timeout of the handshake may still be postponed.
    rig.client.settle(clock::now());
    for conn in &conns {
        conn.with(|state, _| state.connection().write(&[7; 2_200]).unwrap());
    }
    let deadlines = conns.iter().map(|it| it.lock().deadline.unwrap());
    let due = deadlines.max().unwrap() + std::time::Duration::from_secs(1);
    let junk_sender = UdpSocket::bind("127.0.0.1:0").unwrap();
    let (before, mut fired) = (rig.client.udp.received(), Vec::new());
    let iterations = DATAGRAMS_BEFORE_TIMEOUT / DATAGRAMS_PER_ITERATION;
    for iteration in 1..=iterations + 2 {
        for _ in 0..DATAGRAMS_PER_ITERATION {
            junk_sender.send_to(&[0; 1], rig.client.udp.local).unwrap();
        }
        rig.client.event_loop().serve(due);
        assert!(rig.client.udp.received() - before <= iteration * DATAGRAMS_PER_ITERATION);
        let has_fired = |it: &&ConnectionRef| it.lock().deadline > Some(due);
        fired.push(conns.iter().filter(has_fired).count());
    }
    assert_eq!(fired[iterations - 1..], [0, 1, 2]);
}

/// The socket is never read, while the deadline moves and expires repeatedly.
#[test]
fn postponed_timeout_is_queued_once_and_still_fires() {
    let mut rig = Rig::new();
    rig.conn
        .with(|state, _| state.connection().write(&[7; 2_200]).unwrap());
    let mut due = rig.conn.lock().deadline.unwrap();
    for _ in 0..3 {
        due += Duration::from_secs(1);
        rig.conn.lock().deadline = Some(due);
        (rig.client.shard.context.timers()).set(rig.conn.handle, Some(due));
        rig.client.event_loop().fire(due);
        assert_eq!(rig.client.event_loop().postponed.len(), 1);
    }
    rig.client.settle(due);
    assert_eq!(rig.conn.lock().connection().pto_count(), 1);
}

/// Other connections hold all the memory, and the blocked writer has nothing in flight whose ACK
/// could wake it.
#[test]
fn write_blocked_by_memory_limit_schedules_a_retry() {
    let memory = EndpointConfig::default().with_memory(1 << 20);
    let config = Config::default().with_idle_probe(None);
    let mut rig = Rig::from(Host::with(1, memory), config);
    let others: Vec<_> = (0..20).map(|_| rig.add_connection()).collect();
    while let Some(due) = { rig.conn.lock().connection().poll_timeout() } {
        let now = due.at.next_millisecond();
        rig.conn.flush(rig.conn.fire(now), now);
    }
    let write = |conn: &ConnectionRef| {
        let attempt = |state: &mut ConnectionState| state.connection().write(&[7; 64 << 10]).ok();
        conn.block_on(Side::Write, |_| Limit::Now, attempt)
    };
    for other in &others {
        while write(other).is_ok() {}
    }
    assert_eq!(write(&rig.conn), Err(Blocked::Nonblocking));
    assert!(rig.conn.lock().connection().lacks_memory());
    let mut timers = rig.client.shard.context.timers();
    let due: Vec<_> = std::iter::from_fn(|| timers.pop_due(Time::MAX)).collect();
    assert!(due.contains(&rig.conn.handle), "{due:?}");
}

#[test]
fn truncated_datagram_is_counted_but_not_parsed() {
    let mut side = Host::new(1);
    let junk_sender = UdpSocket::bind("127.0.0.1:0").unwrap();
    junk_sender.send_to(&[0; 100], side.udp.local).unwrap();
    let udp = side.udp.clone();
    while side.event_loop().inbound.batches().is_empty() {
        let _ = side.event_loop().inbound.receive(&udp, 1);
    }
    let dropped = |side: &Host| {
        let endpoint = &side.shard.lock().endpoint;
        [DropReason::Truncated, DropReason::Malformed].map(|reason| endpoint.dropped(reason))
    };
    for (truncated, counts) in [(true, [1, 0]), (false, [1, 1])] {
        side.event_loop().inbound.batches()[0].truncated = truncated;
        assert_eq!(
            side.event_loop().deliver(&udp, Via::Socket, clock::now()),
            1
        );
        assert_eq!(dropped(&side), counts);
    }
}

/// A congestion controller with a fixed 1 MiB window.
#[derive(Debug)]
struct FixedWindow;

impl Controller for FixedWindow {
    fn on_ack(&mut self, _: &AckSample) {}
    fn on_congestion(&mut self, _: &Congested) {}
    fn on_mtu(&mut self, _: u16) {}
    fn cwnd(&self) -> u64 {
        1 << 20
    }
    /// Disables pacing. Loopback is normally unpaced, but a busy machine can inflate its RTT.
    fn pacing_rate(&self, _: Duration) -> u64 {
        0
    }
}

#[test]
fn connections_sharing_a_socket_send_round_robin() {
    const LENGTH: u64 = 400_000;
    let config = Config::new()
        .with_congestion(Congestion::custom(|_| Box::new(FixedWindow)))
        .with_receive_window(1 << 20);
    let mut rig = Rig::with(config);
    let connections = [rig.conn.clone(), rig.add_connection(), rig.add_connection()];
    let sent = |conn: &ConnectionRef| conn.lock().connection().info(clock::now()).bytes_sent;
    for conn in &connections {
        let mut state = conn.lock();
        let data = vec![3; usize::try_from(LENGTH).unwrap()];
        assert_eq!(state.connection().write(&data), Ok(data.len()));
        SharedConnection::touch(&mut state);
        rig.client
            .event_loop()
            .pending
            .flush_later(conn.shared.clone());
    }
    let quantum = u64::try_from(QUANTUM).unwrap();
    for round in 0..2 {
        rig.client.event_loop().flush(clock::now());
        for conn in &connections {
            let sent = sent(conn);
            assert!(
                sent > round * 65_507 / 2 && sent <= (round + 1) * quantum + 65_507,
                "round {round}: {sent}"
            );
        }
    }
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    assert!(
        rig.client.event_loop().has_more(),
        "the driver task must run again"
    );
    // The remaining data must be sent by later iterations.
    while connections
        .iter()
        .any(|conn| !conn.lock().connection().is_all_acked())
    {
        rig.client.iterate();
        rig.server.iterate();
    }
    assert!(connections.iter().all(|conn| sent(conn) == LENGTH));
}

/// tokio's reactor reports each event once, so the driver task must not wait after an iteration
/// that skipped the poll.
#[cfg(all(feature = "tokio", target_os = "linux"))]
#[test]
fn driver_polls_all_sockets_before_sleeping() {
    let mut side = Host::new(1);
    let options = SocketOptions::at("127.0.0.1:0".parse().unwrap(), 1 << 20);
    let other = side.shard.open_socket(&options).unwrap();
    let junk_sender = UdpSocket::bind("127.0.0.1:0").unwrap();
    for _ in 0..=DATAGRAMS_PER_ITERATION {
        junk_sender.send_to(&[0; 1], side.udp.local).unwrap();
    }
    side.iterate();
    assert!(side.event_loop().has_more(), "one datagram is left");
    junk_sender.send_to(&[0; 1], other.local).unwrap();
    side.iterate();
    let is_empty = side.event_loop().ready.is_empty();
    assert!(
        is_empty && side.event_loop().has_more(),
        "the second socket was not polled yet"
    );
    side.iterate();
    assert!(!side.event_loop().has_more());
    let left = other.receive(&mut Receiver::new(), 1, &mut Vec::new());
    assert!(left.is_err(), "the second socket was read");
}
