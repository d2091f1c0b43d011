use std::time::Duration;

use aqueduct_proto::wire::{Batch, Transmit};
use mio::Poll;

use super::offload::{OFFLOAD_PATHS_MAX, OFFLOAD_PAUSE};
use super::*;
use crate::runtime::sys::socket::SendFailure;

/// The socket under test, and a plain socket that it sends to.
struct Rig {
    udp: UdpIo<()>,
    peer: std::net::UdpSocket,
    poll: Poll,
}

impl Rig {
    fn new(faults: &[SendFailure]) -> Rig {
        let poll = Poll::new().unwrap();
        let peer = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        peer.set_read_timeout(Some(Duration::from_secs(10)))
            .unwrap();
        let options = SocketOptions::at("127.0.0.1:0".parse().unwrap(), 1 << 20);
        let udp = UdpIo::open(poll.registry(), Token(1), &options).unwrap();
        lock(&udp.faults).extend(faults);
        Rig { udp, peer, poll }
    }

    /// Sends datagrams of these lengths. Returns false if the socket stalled.
    fn send(&self, now: Time, lens: &[usize]) -> bool {
        match self.try_send(now, lens) {
            Sent::All => true,
            Sent::Stalled => false,
            sent => panic!("unexpected outcome on loopback: {sent:?}"),
        }
    }

    fn try_send(&self, now: Time, lens: &[usize]) -> Sent {
        let mut batch = Batch::new();
        for (number, len) in lens.iter().enumerate() {
            let room = batch.room(*len).unwrap();
            room.fill(u8::try_from(number).unwrap());
            batch.push(*len);
        }
        let to = Transmit {
            to: self.peer.local_addr().unwrap(),
            from_ip: None,
            ecn: None,
        };
        self.udp.send(now, &to, &batch, || false)
    }

    /// Receives `count` datagrams, and returns the fill byte and the length of each.
    fn receive(&self, count: usize) -> Vec<(u8, usize)> {
        let mut buf = [0; 2_048];
        let mut next = || {
            let len = self.peer.recv(&mut buf).unwrap();
            assert!(buf[..len].iter().all(|byte| *byte == buf[0]));
            (buf[0], len)
        };
        (0..count).map(|_| next()).collect()
    }

    fn is_silent(&self) -> bool {
        self.peer.set_nonblocking(true).unwrap();
        let nothing = self.peer.recv(&mut [0; 8]).is_err();
        self.peer.set_nonblocking(false).unwrap();
        nothing
    }
}

#[test]
fn rejected_gso_batch_is_sent_as_single_datagrams() {
    let rig = Rig::new(&[SendFailure::Offload]);
    let now = Time::from_millis(1);
    assert!(rig.send(now, &[1_000, 1_000, 300]));
    assert_eq!(rig.receive(3), [(0, 1_000), (1, 1_000), (2, 300)]);
    assert!(rig.is_silent());

    // GSO stays off on this path for a minute, so an injected loss hits only the first datagram.
    lock(&rig.udp.faults).push_back(SendFailure::Lost);
    assert!(rig.send(now + OFFLOAD_PAUSE - Duration::from_nanos(1), &[500, 500]));
    assert_eq!(rig.receive(1), [(1, 500)]);
    lock(&rig.udp.faults).push_back(SendFailure::Lost);
    assert!(rig.send(now + OFFLOAD_PAUSE, &[500, 500]));
    assert!(
        rig.is_silent(),
        "GSO is back on, so the whole batch is lost"
    );
}

#[test]
fn full_socket_queues_datagrams_in_order() {
    use SendFailure::{Full, Offload};
    let rig = Rig::new(&[Offload]);
    let now = Time::from_millis(1);
    assert!(
        rig.send(now, &[100]),
        "a GSO error on a single datagram counts as loss"
    );
    lock(&rig.udp.faults).extend([Full]);
    assert!(!rig.send(now, &[700, 700, 50]));
    assert!(rig.udp.is_stalled());
    assert!(rig.is_silent());

    lock(&rig.udp.faults).extend([Full]);
    assert!(rig.udp.flush(now).is_none());
    assert!(rig.udp.flush(now).unwrap().is_empty());
    assert!(!rig.udp.is_stalled());
    assert_eq!(rig.receive(3), [(0, 700), (1, 700), (2, 50)]);
}

#[test]
fn partly_sent_batch_returns_its_remainder() {
    let rig = Rig::new(&[SendFailure::Offload, SendFailure::EarlierIcmp]);
    let now = Time::from_millis(1);
    // The first datagram is lost. The second gets an ICMP error about an earlier packet, and is
    // retried.
    assert!(rig.send(now, &[10]));
    assert!(rig.send(now, &[20]));
    assert_eq!(rig.receive(1), [(0, 20)]);

    rig.udp.pause_offload(now, "127.0.0.1".parse().unwrap());
    lock(&rig.udp.faults).extend([SendFailure::Lost, SendFailure::Congested]);
    let Sent::Congested(rest) = rig.try_send(now, &[300, 300, 7]) else {
        panic!("expected a full device queue");
    };
    assert_eq!(rest.bytes, [[1; 300].as_slice(), &[2; 7]].concat());
    assert!(
        rig.is_silent(),
        "the first counts as lost, and is not sent again"
    );
    assert!(!rig.udp.is_stalled(), "other connections can still send");
}

#[test]
fn list_of_paths_without_gso_is_bounded() {
    let rig = Rig::new(&[]);
    for last in 0..200 {
        rig.udp.pause_offload(Time::ZERO, [10, 0, 0, last].into());
    }
    assert_eq!(lock(&rig.udp.without_offload).len(), OFFLOAD_PATHS_MAX);
    assert!(rig.udp.is_paused(Time::ZERO, [10, 0, 0, 199].into()));
    assert!(!rig.udp.is_paused(Time::ZERO, [10, 0, 0, 0].into()));
    assert!(
        !rig.udp
            .is_paused(Time::ZERO + OFFLOAD_PAUSE, [10, 0, 0, 199].into())
    );
}

#[test]
fn closed_socket_discards_sends() {
    let rig = Rig::new(&[]);
    rig.udp.close(rig.poll.registry());
    assert!(rig.send(Time::ZERO, &[100]));
    assert!(!rig.udp.is_stalled());
    assert_eq!(
        rig.udp.ttl().unwrap_err().kind(),
        io::ErrorKind::NotConnected
    );
}

/// Interleaves `EventLoop::flush_socket` with another thread's `Shard::on_stall`, in the order that
/// could lose the socket's registration for writable events.
#[test]
fn socket_refilled_by_another_thread_still_gets_writable_event() {
    let mut rig = Rig::new(&[SendFailure::Full]);
    let registry = rig.poll.registry().try_clone().unwrap();
    let now = Time::from_millis(1);
    assert!(!rig.send(now, &[100]));
    rig.udp.watch_writable(&registry);
    // The event loop finds that the socket has space again.
    assert!(rig.udp.flush(now).is_some());
    // Meanwhile another thread fills the socket, and registers for the writable event.
    lock(&rig.udp.faults).push_back(SendFailure::Full);
    assert!(!rig.send(now, &[100]));
    rig.udp.watch_writable(&registry);
    // The event loop continues, and updates the registration.
    rig.udp.watch_writable(&registry);
    assert!(rig.udp.is_stalled());
    let mut events = mio::Events::with_capacity(8);
    rig.poll
        .poll(&mut events, Some(Duration::from_secs(2)))
        .unwrap();
    assert!(
        events.iter().any(|event| event.is_writable()),
        "the stalled socket is not registered for writable events"
    );
}

/// The first "too large" error may come from an ICMP message. Only a second one shows that the
/// interface rejects the size.
#[test]
fn oversized_datagram_is_reported_only_if_retry_also_fails() {
    use SendFailure::{Offload, TooLarge};
    let rig = Rig::new(&[TooLarge]);
    let now = Time::from_millis(1);
    assert!(rig.send(now, &[10]));
    assert_eq!(
        rig.receive(1),
        [(0, 10)],
        "a single failure may concern an earlier packet"
    );
    let mut batch = Batch::new();
    for _ in 0..3 {
        batch.room(500).unwrap();
        batch.push(500);
    }
    let to = Transmit {
        to: rig.peer.local_addr().unwrap(),
        from_ip: None,
        ecn: None,
    };
    for faults in [vec![TooLarge; 2], vec![Offload, TooLarge, TooLarge]] {
        lock(&rig.udp.faults).extend(faults);
        let sent = rig.udp.send(now, &to, &batch, || false);
        assert_eq!(sent, Sent::TooLarge { before: 0 });
        assert!(!rig.udp.is_stalled() && rig.is_silent());
        assert!(
            lock(&rig.udp.without_offload).is_empty(),
            "GSO must stay enabled"
        );
    }
}

#[test]
fn missing_route_is_reported_only_if_retry_also_fails() {
    use SendFailure::{NoRoute, Offload};
    let rig = Rig::new(&[NoRoute]);
    let now = Time::from_millis(1);
    assert!(
        rig.send(now, &[100]),
        "a single failure may concern an earlier packet"
    );
    assert_eq!(rig.receive(1), [(0, 100)]);
    lock(&rig.udp.faults).extend([NoRoute, NoRoute]);
    assert_eq!(rig.try_send(now, &[100]), Sent::NoRoute { before: 0 });
    assert!(rig.is_silent());
    assert!(!rig.udp.is_stalled(), "nothing is queued");

    // A missing route gives a batch the same error as unsupported GSO does. GSO must stay enabled.
    lock(&rig.udp.faults).extend([Offload, NoRoute, NoRoute]);
    assert_eq!(rig.try_send(now, &[100, 100]), Sent::NoRoute { before: 0 });
    assert!(!rig.udp.is_paused(now, "127.0.0.1".parse().unwrap()));
    assert!(rig.send(now, &[100, 100]));
    assert_eq!(rig.receive(2), [(0, 100), (1, 100)]);
}

#[test]
fn queued_packets_are_dropped_without_a_route() {
    use SendFailure::{Full, NoRoute};
    let rig = Rig::new(&[Full]);
    let now = Time::from_millis(1);
    assert!(!rig.send(now, &[100]));
    lock(&rig.udp.faults).extend([NoRoute, NoRoute]);
    assert!(rig.udp.flush(now).unwrap().is_empty());
    assert!(!rig.udp.is_stalled());
    assert!(rig.is_silent());
}

/// Neither a shared socket nor one whose address is unchanged is replaced.
#[test]
fn socket_is_not_replaced_without_address_change() {
    let rig = Rig::new(&[]);
    let registry = rig.poll.registry();
    assert!(!rig.udp.reopen(Time::from_millis(1), registry));
    let options = SocketOptions::toward(rig.peer.local_addr().unwrap(), 1 << 20);
    let udp = UdpIo::<()>::open(registry, Token(2), &options).unwrap();
    assert!(!udp.reopen(Time::from_millis(1), registry));
    assert!(!udp.has_lost_address());
    let local = udp.with_socket(Socket::local_addr).unwrap();
    assert_eq!(local, udp.local, "the socket was not replaced");
}

#[test]
fn socket_replacement_is_rate_limited() {
    let rig = Rig::new(&[]);
    let tries = (0..1_000).filter(|ms| rig.udp.may_reopen(Time::from_millis(*ms)));
    assert_eq!(tries.count(), 10);
}

#[test]
fn closing_a_socket_clears_its_send_queue() {
    let rig = Rig::new(&[SendFailure::Full]);
    assert!(!rig.send(Time::from_millis(1), &[700]));
    rig.udp.close(rig.poll.registry());
    assert!(lock(&rig.udp.send_queue).unsent.is_empty());
}

/// A poll that still checked the socket would hold it for a moment, and so keep its address in use. The
/// second descriptor makes that moment last.
#[cfg(target_os = "linux")]
#[test]
fn closed_socket_leaves_the_poll_before_its_last_reference_goes() {
    let Rig { peer, mut poll, .. } = Rig::new(&[]);
    let held = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let options = SocketOptions::at(held.local_addr().unwrap(), 1 << 16);
    let socket = Socket::adopt(held.try_clone().unwrap(), &options).unwrap();
    let udp = UdpIo::<()>::new(poll.registry(), Token(2), socket, &options).unwrap();
    let mut is_reported = |timeout| {
        peer.send_to(&[0], udp.local).unwrap();
        let mut events = mio::Events::with_capacity(8);
        poll.poll(&mut events, Some(timeout)).unwrap();
        let is_reported = events.iter().any(|it| it.token() == udp.token);
        udp.close(poll.registry());
        is_reported
    };
    assert!(is_reported(Duration::from_secs(10)));
    assert!(!is_reported(Duration::from_millis(20)));
}
