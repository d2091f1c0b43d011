//! Tests of keep-alive pings and dead peer detection.

use super::*;
use crate::detect::{Deadline, Pinger};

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
