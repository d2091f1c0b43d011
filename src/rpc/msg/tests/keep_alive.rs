//! Tests of keep-alive pings and dead peer detection.

use super::*;
use crate::detect::{Deadline, Pinger};
use crate::msg::session::Delivery;

#[test]
fn pings_are_answered() {
    let mut pair = Pair::open();
    assert_eq!(pair.client.ping(pair.now), Some(1));
    let up = output(&mut pair.client);
    pair.now += Duration::from_millis(7);
    pair.server.handle_bytes(pair.now, &up);
    pair.run();
    assert_eq!(
        pair.client_events(),
        [Event::Pong {
            number: 1,
            rtt: Duration::from_millis(7)
        }]
    );
}

/// The peer sends traffic continuously, and the driver handles timeouts when they are due. Then
/// this process is paused for a minute.
#[test]
fn suspending_local_process_does_not_time_out_the_session() {
    let seconds = Duration::from_secs;
    let pinger = Pinger::new(seconds(3), Deadline::new(seconds(10)));
    for busy_ms in [0, 500, 2_900, 3_100, 20_000] {
        let mut pair = Pair::new();
        pair.client = Session::new(Role::Connector, Hello::default()).with_pings(pinger.clone());
        pair.run();
        let handle_timeout = |pair: &mut Pair| {
            if pair.client.poll_timeout().is_some_and(|at| at <= pair.now) {
                pair.client.handle_timeout(pair.now);
            }
        };
        for _ in 0..busy_ms / 10 {
            pair.now += Duration::from_millis(10);
            pair.client.on_peer_activity(pair.now);
            handle_timeout(&mut pair);
        }
        handle_timeout(&mut pair);
        pair.now += seconds(60);
        handle_timeout(&mut pair);
        assert!(pair.client.is_open(), "busy for {busy_ms} ms before");
        // Silence that continues after the pause closes the session.
        for _ in 0..1_000 {
            pair.now += Duration::from_millis(10);
            handle_timeout(&mut pair);
        }
        assert!(pair.client.is_closed());
    }
}

/// Uploads 60,000 bytes to a server that sends ACKs but no frames, and then a message every second.
/// `path` changes the prompt delivery of all bytes at each second. Returns the second in which the
/// client disconnects, if that is within ten minutes.
fn disconnects_at(path: impl Fn(u64, &mut Delivery)) -> Option<u64> {
    let seconds = Duration::from_secs;
    let pinger = Pinger::new(seconds(3), Deadline::new(seconds(10)));
    let mut pair = Pair::new();
    let mut client = pair.client.with_pings(pinger);
    client.handle_bytes(pair.now, &output(&mut pair.server));
    let mut written = 0;
    (0..600).find(|second| {
        let body = pattern(1, if *second == 0 { 60_000 } else { 1 });
        client.notify(1, Ext::default(), body).expect("it is open");
        written += output(&mut client).len() as u64;
        let mut delivery = Delivery {
            acked: written,
            ..Delivery::default()
        };
        path(*second, &mut delivery);
        let now = pair.now + seconds(*second);
        client.on_delivery(now, delivery);
        client.handle_timeout(now);
        client.is_closed()
    })
}

#[test]
fn the_timeout_runs_from_the_delivery_of_a_ping() {
    assert_eq!(disconnects_at(|_, _| ()), Some(14), "a relay reads it");
    assert_eq!(
        disconnects_at(|_, it| it.unread_at_peer = it.acked),
        Some(14)
    );
    let slow_path = disconnects_at(|second, it| it.acked = it.acked.min(second * 500));
    assert_eq!(slow_path, Some(131));
    let slow_reader =
        disconnects_at(|second, it| it.unread_at_peer = it.acked.saturating_sub(second * 500));
    assert_eq!(slow_reader, Some(131));
    assert_eq!(
        disconnects_at(|_, it| it.rtt = Duration::from_secs(5)),
        Some(34)
    );
}

#[test]
fn an_undelivered_ping_extends_the_timeout_by_a_bounded_time() {
    assert_eq!(disconnects_at(|_, it| it.acked = 1_000), Some(40));
    let dead_path =
        disconnects_at(|second, it| (it.acked, it.since_heard) = (0, Duration::from_secs(second)));
    assert_eq!(dead_path, Some(10));
}

#[test]
fn a_peer_is_not_blamed_while_its_frames_wait_to_be_read() {
    assert_eq!(disconnects_at(|_, it| it.has_input = true), None);
}
