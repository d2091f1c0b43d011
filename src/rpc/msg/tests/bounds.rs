//! Tests the limits that a session enforces on its peer.

use std::sync::Arc;

use super::*;
use crate::clock::{OwnClock, VectorClock};

/// A server session that has completed the handshake, and to which a test can send any frame.
pub(super) struct Server(pub(super) Session);

impl Server {
    pub(super) fn new() -> Self {
        let mut session = Session::new(Role::Acceptor, Hello::default());
        let hello = Frame::new(Kind::Hello, 0).with_payload(Hello::default().encode());
        session.handle_bytes(Time::ZERO, &hello.encode());
        output(&mut session);
        assert!(matches!(session.poll_event(), Some(Event::Ready(_))));
        Server(session)
    }

    pub(super) fn send(&mut self, frame: &Frame) {
        self.0.handle_bytes(Time::from_millis(1), &frame.encode());
    }

    /// Asserts that a protocol violation ended the session, and returns its description.
    #[track_caller]
    pub(super) fn violation(mut self) -> String {
        let events: Vec<Event> = std::iter::from_fn(|| self.0.poll_event()).collect();
        let Some(Event::Closed(RpcError::Protocol(what))) = events.last() else {
            panic!("no protocol violation in {} events", events.len())
        };
        let mut parser = Parser::new(1 << 20);
        parser.push(&output(&mut self.0));
        let last = parser.next().expect("valid").expect("a frame");
        assert_eq!(last.kind, Kind::GoAway, "the peer must get GOAWAY");
        what.clone()
    }
}

#[track_caller]
pub(super) fn violation_of(frames: &[Frame]) -> String {
    let mut server = Server::new();
    for frame in frames {
        server.send(frame);
    }
    server.violation()
}

pub(super) fn long_request(id: u64) -> Frame {
    Frame {
        more: true,
        ..Frame::new(Kind::Request, id)
    }
}

#[test]
fn protocol_violations_end_the_session() {
    let frame = Frame::new;
    let cases = [
        vec![frame(Kind::Hello, 0)],
        vec![frame(Kind::Request, 2)],
        vec![frame(Kind::Request, 0)],
        vec![frame(Kind::Request, 5), frame(Kind::Request, 5)],
        vec![frame(Kind::Request, 5), frame(Kind::Request, 3)],
        vec![frame(Kind::Response, 2)],
        vec![frame(Kind::Error, 2)],
        vec![frame(Kind::Cancel, 2)],
        vec![frame(Kind::Cancel, 1)],
        vec![frame(Kind::Chunk, 1).with_payload("x".into())],
        vec![frame(Kind::End, 1)],
        vec![frame(Kind::Chunk, 0)],
        vec![frame(Kind::Credit, 0).with_payload("abc".into())],
        vec![frame(Kind::GoAway, 0)],
    ];
    for frames in cases {
        println!("{frames:?}: {}", violation_of(&frames));
    }
}

#[test]
fn a_frame_before_hello_ends_the_session() {
    let mut session = Session::new(Role::Acceptor, Hello::default());
    session.handle_bytes(Time::ZERO, &Frame::new(Kind::Ping, 0).encode());
    assert!(matches!(
        session.poll_event(),
        Some(Event::Closed(RpcError::Protocol(_)))
    ));
}

#[test]
fn exceeding_a_window_ends_the_session() {
    let chunk = |id| Frame::new(Kind::Chunk, id).with_payload(vec![0; 1 << 19].into());
    let text = violation_of(&[long_request(1), chunk(1), chunk(1), chunk(1)]);
    assert_eq!(text, "body flow-control window exceeded");
    let mut frames: Vec<Frame> = (0..9).map(|n| long_request(2 * n + 1)).collect();
    frames.extend((0..18).map(|n| chunk(2 * (n / 2) + 1)));
    assert_eq!(
        violation_of(&frames),
        "connection flow-control window exceeded"
    );
}

#[test]
fn excess_calls_are_refused_in_bounded_memory() {
    let mut server = Server::new();
    for id in 0..10_000_u64 {
        server.send(&Frame::new(Kind::Request, 2 * id + 1).with_payload("call".into()));
    }
    assert_eq!(server.0.served(), CALLS_MAX);
    // The session stops reading until the queued refusals have been sent.
    assert!(!server.0.wants_input());
    let mut parser = Parser::new(1 << 20);
    let mut refused = 0;
    while let Some(bytes) = server.0.poll_output() {
        parser.push(&bytes);
        while let Some(frame) = parser.next().expect("valid") {
            let overloaded =
                (frame.kind, frame.refused, frame.method) == (Kind::Error, true, code::OVERLOADED);
            assert!(overloaded, "{frame:?}");
            refused += 1;
        }
    }
    assert_eq!(refused, 10_000 - CALLS_MAX);
    assert!(server.0.wants_input());
}

/// Passing the read buffer to the session must have the same result as copying from it, even with
/// incomplete frames and paused input.
#[test]
fn zero_copy_input_matches_copied_input() {
    let mut calls = Vec::new();
    for id in 0..3_000_u64 {
        let body = pattern(id, usize::try_from(id % 50).unwrap());
        calls.extend(
            Frame::new(Kind::Request, 2 * id + 1)
                .with_payload(body)
                .encode(),
        );
    }
    for len in [1, 17, 333, 64 << 10] {
        let (mut plain, mut zero_copy) = (Server::new().0, Server::new().0);
        let mut input = bytes::BytesMut::new();
        for (number, part) in calls.chunks(len).enumerate() {
            let now = Time::from_millis(1);
            plain.handle_bytes(now, part);
            input.extend_from_slice(part);
            zero_copy.handle_input(now, &mut input);
            if number % 5 == 0 {
                assert_eq!(plain.poll_output(), zero_copy.poll_output());
            }
        }
        assert_eq!(
            output(&mut plain),
            output(&mut zero_copy),
            "reads of {len} bytes"
        );
        let events = |session: &mut Session| {
            let events = std::iter::from_fn(|| session.poll_event());
            events.map(|event| format!("{event:?}")).collect::<Vec<_>>()
        };
        assert_eq!(
            events(&mut plain),
            events(&mut zero_copy),
            "reads of {len} bytes"
        );
    }
}

#[test]
fn cancelled_calls_count_toward_limit_until_handlers_finish() {
    let mut server = Server::new();
    for id in 0..1_000_u64 {
        server.send(&Frame::new(Kind::Request, 2 * id + 1));
        if id < 256 {
            server.send(&Frame::new(Kind::Cancel, 2 * id + 1));
        }
    }
    assert_eq!(server.0.served(), CALLS_MAX);
    assert!(!server.0.respond(1, Ext::default(), Bytes::new()));
    assert_eq!(server.0.served(), CALLS_MAX - 1);
}

#[test]
fn pong_queue_stays_bounded_under_ping_flood() {
    let mut server = Server::new();
    for _ in 0..100_000 {
        server.send(&Frame::new(Kind::Ping, 0).with_payload(vec![1; 16].into()));
    }
    assert!(output(&mut server.0).len() <= 8 * 32);
}

#[test]
fn outgoing_calls_respect_count_and_size_limits() {
    let mut pair = Pair::open();
    for _ in 0..CALLS_MAX {
        pair.call(Bytes::new());
    }
    let error = pair
        .client
        .call(pair.now, 1, Ext::default(), Bytes::new(), None);
    assert_eq!(error, Err(RpcError::Overloaded));
    let long = Bytes::from(vec![0; INLINE_BYTES_MAX + 1]);
    assert!(matches!(
        pair.client.notify(1, Ext::default(), long),
        Err(RpcError::TooLarge { .. })
    ));
    let ext = Ext {
        vector: Some(vec![0; EXT_BYTES_MAX].into()),
        ..Ext::default()
    };
    assert!(matches!(
        pair.server.call(pair.now, 1, ext, Bytes::new(), None),
        Err(RpcError::TooLarge { .. })
    ));
}

/// If queued one-way messages paused reading, two sides with full send queues would deadlock.
#[test]
fn queued_notifications_never_pause_reading() {
    let mut session = Server::new().0;
    let notify = |session: &mut Session| session.notify(1, Ext::default(), Bytes::new());
    let queued = (0..10_000)
        .take_while(|_| notify(&mut session).is_ok())
        .count();
    assert!(queued < 10_000, "the queue must be bounded");
    assert!(session.wants_input());
}

/// Reads one response promptly, and returns how many of its bytes arrive. The arguments count the
/// other responses in progress: `unread` those that are never read, and `idle` those that send
/// nothing.
fn read_beside(unread: usize, idle: usize) -> usize {
    let mut pair = Pair::open();
    let ids: Vec<u64> = (0..=unread + idle)
        .map(|_| pair.call(Bytes::new()))
        .collect();
    pair.run();
    pair.server_events();
    for id in &ids {
        assert!(pair.server.respond_streaming(*id, Ext::default()));
    }
    for id in &ids[idle..idle + unread] {
        pair.server.push_body(*id, vec![1; 2 << 20].into());
    }
    pair.run();
    pair.client_events();
    let last = ids[unread + idle];
    pair.server.push_body(last, vec![2; 3 << 20].into());
    let mut got = 0;
    loop {
        pair.run();
        let of_last = |event| match event {
            Event::Chunk { id, data } if id == last => data.len(),
            _ => 0,
        };
        let received: usize = pair.client_events().into_iter().map(of_last).sum();
        if received == 0 {
            return got;
        }
        got += received;
        pair.client.consumed(last, received);
    }
}

#[test]
fn unread_or_stalled_response_streams_do_not_block_others() {
    for (unread, idle) in [(0, 0), (9, 0), (60, 0), (0, 200), (9, 60), (60, 100)] {
        assert_eq!(
            read_beside(unread, idle),
            3 << 20,
            "{unread} unread, {idle} idle"
        );
    }
}

/// Feeds the given vector clocks to a session, and returns the timestamps on its next request,
/// one-way message and response.
fn stamps(clock: &Arc<OwnClock<String>>, received_clocks: &[Bytes]) -> [Option<Bytes>; 3] {
    let mut server = Server(Server::new().0.with_clock(clock.clone()));
    for (vector, id) in received_clocks.iter().zip((1..).step_by(2)) {
        let mut frame = Frame::new(Kind::Request, id);
        frame.ext.vector = Some(vector.clone());
        server.send(&frame);
        server.0.refuse(id, &Status::new(300, "no"));
    }
    server.send(&Frame::new(Kind::Request, 999));
    output(&mut server.0);
    let (now, ext) = (Time::from_millis(1), Ext::default());
    let call = server.0.call(now, 1, ext.clone(), Bytes::new(), None);
    call.expect("the peer's timestamps must not prevent a call");
    let queued = server.0.notify(1, ext.clone(), Bytes::new());
    queued.expect("the peer's timestamps must not prevent a message");
    assert!(server.0.respond(999, ext, Bytes::new()));
    let mut parser = Parser::new(1 << 20);
    parser.push(&output(&mut server.0));
    [(); 3].map(|()| parser.next().expect("valid").expect("whole").ext.vector)
}

fn vector_of(name: String) -> Bytes {
    let mut clock = VectorClock::new();
    clock.tick(name).expect("one");
    clock.to_bytes().expect("serializable").into()
}

/// Peers send vector clocks with very long or very many process names. If the local clock stored
/// them all, its timestamp would be too large for any later call.
#[test]
fn large_peer_timestamps_do_not_prevent_calls() {
    let long = [8_180, 8_100, 4_000, 4_000].map(|len| vector_of("x".repeat(len)));
    let many: Vec<Bytes> = (0..200).map(|at| vector_of(format!("{at:064}"))).collect();
    for received_clocks in [&long[..], &many] {
        let clock = Arc::new(OwnClock::new("me".to_owned()));
        for stamp in stamps(&clock, received_clocks) {
            let stamp = VectorClock::from_bytes(&stamp.expect("stamped")).expect("valid");
            assert!(stamp.get(&"me".to_owned()) > 0 && stamp.len() > 1);
        }
    }
}

#[test]
fn oversized_timestamp_is_omitted() {
    let clock = Arc::new(OwnClock::new("me".repeat(EXT_BYTES_MAX)));
    assert_eq!(stamps(&clock, &[]), [None, None, None]);
}
