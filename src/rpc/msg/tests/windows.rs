//! Tests of flow-control windows that the reader has enlarged.

use super::{Pair, pattern};
use crate::msg::flow::len_u64;
use crate::msg::{BODY_WINDOW, BODY_WINDOW_MAX, CONNECTION_WINDOW, Event};

/// Returns the body data that the server receives before flow control blocks the client.
fn flight(pair: &mut Pair) -> Vec<u8> {
    pair.run();
    let mut bytes = Vec::new();
    for event in pair.server_events() {
        if let Event::Chunk { data, .. } = event {
            bytes.extend_from_slice(&data);
        }
    }
    bytes
}

#[test]
fn enlarged_window_allows_more_bytes_in_flight() {
    let mut pair = Pair::open();
    let body = pattern(1, 60 << 20);
    let id = pair.call(body.clone());
    let mut got = Vec::new();
    for (requested, window) in [
        (0, BODY_WINDOW),
        (12 << 20, 12 << 20),
        (2 << 20, 12 << 20),
        (u64::MAX, BODY_WINDOW_MAX),
    ] {
        pair.server.widen(id, requested);
        let received = flight(&mut pair);
        assert_eq!(
            len_u64(received.len()),
            window,
            "{requested} bytes were requested"
        );
        pair.server.consumed(id, received.len());
        got.extend(received);
    }
    got.extend(flight(&mut pair));
    assert!(got == body);
}

#[test]
fn unread_body_with_large_window_blocks_no_others() {
    let mut pair = Pair::open();
    let id = pair.call(pattern(1, 40 << 20));
    pair.run();
    pair.server.widen(id, u64::MAX);
    flight(&mut pair);
    let other = pattern(2, 1 << 20);
    pair.call(other.clone());
    assert!(flight(&mut pair) == other);
}

#[test]
fn unread_bodies_with_maximum_windows_leave_room_for_new_call() {
    let mut pair = Pair::open();
    let body = pattern(1, 40 << 20);
    let ids = [(); 3].map(|()| pair.call(body.clone()));
    pair.run();
    for id in ids {
        pair.server.widen(id, u64::MAX);
    }
    let unread = len_u64(flight(&mut pair).len());
    assert!((BODY_WINDOW_MAX..BODY_WINDOW_MAX + CONNECTION_WINDOW).contains(&unread));
    let other = pattern(2, 1 << 20);
    pair.call(other.clone());
    let received = flight(&mut pair);
    assert!(!received.is_empty() && other.starts_with(&received));
}
