//! Tests of frames, sessions and deduplication without I/O. The integration tests cover simulated
//! networks and real sockets.

mod bounds;
mod dedup;
mod frames;
mod hostile;
mod keep_alive;
mod outcomes;
mod truncation;
mod windows;

use std::time::Duration;

use aqueduct_proto::time::Time;
use aqueduct_testkit::random::Random;
use bytes::Bytes;

use super::*;
use crate::internal::{EXT_BYTES_MAX, Frame, FrameError, HEAD_BYTES, Kind, Parser};

/// Returns pseudorandom bytes, so that misplaced data is detected.
fn pattern(seed: u64, len: usize) -> Bytes {
    Random::quiet(seed).bytes(len).into()
}

/// A client and a server session that are connected in memory.
struct Pair {
    now: Time,
    client: Session,
    server: Session,
    /// The events that each session has reported, in order.
    at_client: Vec<Event>,
    at_server: Vec<Event>,
}

impl Pair {
    fn new() -> Self {
        Pair::with(Hello::default(), Hello::default())
    }

    fn with(client: Hello, server: Hello) -> Self {
        Pair {
            now: Time::from_millis(1),
            client: Session::new(Role::Connector, client),
            server: Session::new(Role::Acceptor, server),
            at_client: Vec::new(),
            at_server: Vec::new(),
        }
    }

    /// Returns a pair that has completed the handshake.
    fn open() -> Self {
        let mut pair = Pair::new();
        pair.run();
        assert!(pair.client.is_open() && pair.server.is_open());
        pair.at_client.clear();
        pair.at_server.clear();
        pair
    }

    /// Exchanges frames until both sides are idle.
    fn run(&mut self) {
        loop {
            let (up, down) = (output(&mut self.client), output(&mut self.server));
            self.server.handle_bytes(self.now, &up);
            self.client.handle_bytes(self.now, &down);
            self.at_client
                .extend(std::iter::from_fn(|| self.client.poll_event()));
            self.at_server
                .extend(std::iter::from_fn(|| self.server.poll_event()));
            if up.is_empty() && down.is_empty() {
                return;
            }
        }
    }

    fn call(&mut self, body: Bytes) -> u64 {
        self.client
            .call(self.now, 1, Ext::default(), body, None)
            .expect("open")
    }

    fn server_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.at_server)
    }

    fn client_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.at_client)
    }
}

/// Takes all pending output of a session.
fn output(session: &mut Session) -> Vec<u8> {
    Vec::from_iter(std::iter::from_fn(|| session.poll_output())).concat()
}

fn request(event: &Event) -> &Request {
    let Event::Request(request) = event else {
        panic!("a request: {event:?}")
    };
    request
}

#[test]
fn calls_work_in_both_directions() {
    let mut pair = Pair::open();
    let id = pair.call("ping?".into());
    let back = pair
        .server
        .call(pair.now, 9, Ext::default(), "pong?".into(), None)
        .expect("open");
    pair.run();
    let events = pair.server_events();
    assert_eq!(
        (request(&events[0]).id, request(&events[0]).method),
        (id, 1)
    );
    assert_eq!(&request(&events[0]).body[..], b"ping?");
    assert!(pair.server.respond(id, Ext::default(), "yes".into()));
    assert_eq!(request(&pair.client_events()[0]).id, back);
    assert!(pair.client.refuse(back, &Status::new(300, "no")));
    pair.run();
    let response = Event::Response {
        id,
        ext: Ext::default(),
        body: "yes".into(),
        more: false,
    };
    assert_eq!(pair.client_events(), [response]);
    let error = RpcError::Remote(Status::new(300, "no"));
    assert!(error.maybe_executed());
    assert_eq!(pair.server_events(), [Event::Failed { id: back, error }]);
    assert_eq!(
        (
            pair.client.calls(),
            pair.client.served(),
            pair.server.served()
        ),
        (0, 0, 0)
    );
    assert!(!pair.server.respond(id, Ext::default(), "again".into()));
}

#[test]
fn large_bodies_are_chunked_within_their_windows() {
    let mut pair = Pair::open();
    let body = pattern(1, 5 << 20);
    let id = pair.call(body.clone());
    let mut got = Vec::new();
    let mut has_ended = false;
    while !has_ended {
        pair.run();
        let mut unread = 0;
        for event in pair.server_events() {
            match event {
                Event::Request(request) => assert!(request.more && request.body.is_empty()),
                Event::Chunk { id: of, data } => {
                    assert_eq!(of, id);
                    unread += data.len();
                    got.extend_from_slice(&data);
                }
                Event::End { .. } => has_ended = true,
                other => panic!("{other:?}"),
            }
        }
        assert!(
            unread <= usize::try_from(BODY_WINDOW).expect("small"),
            "{unread} bytes at once"
        );
        assert!(unread > 0 || has_ended, "stalled at {}", got.len());
        pair.server.consumed(id, unread);
    }
    assert_eq!(got, body);
    assert!(
        pair.server
            .respond(id, Ext::default(), body.slice(..300_000))
    );
    pair.run();
    let response: Vec<u8> = pair
        .client_events()
        .iter()
        .filter_map(|event| {
            if let Event::Chunk { data, .. } = event {
                Some(data.to_vec())
            } else {
                None
            }
        })
        .flatten()
        .collect();
    assert_eq!(response, body[..300_000]);
    assert_eq!((pair.client.calls(), pair.server.served()), (0, 0));
}

#[test]
fn large_bodies_interleave_and_small_calls_overtake_them() {
    let mut pair = Pair::open();
    let long = [
        pair.call(pattern(1, 400_000)),
        pair.call(pattern(2, 400_000)),
    ];
    // Send part of both bodies before making a small call.
    let mut first = Vec::new();
    for _ in 0..10 {
        first.extend(pair.client.poll_output().expect("much to send"));
    }
    let small = pair.call("small".into());
    let next = pair.client.poll_output().expect("the small one");
    let mut parser = Parser::new(1 << 20);
    parser.push(&next);
    let frame = parser.next().expect("valid").expect("whole");
    assert_eq!((frame.kind, frame.id), (Kind::Request, small));
    parser.push(&first);
    let chunks = std::iter::from_fn(|| parser.next().expect("valid"))
        .filter(|frame| frame.kind == Kind::Chunk);
    let ids: Vec<u64> = chunks.map(|frame| frame.id).collect();
    assert!(
        ids.as_chunks::<2>().0.iter().all(|pair| *pair == long),
        "{ids:?}"
    );
}

#[test]
fn unread_body_does_not_block_other_bodies() {
    let mut pair = Pair::open();
    let stuck = pair.call(pattern(1, 3 << 20));
    pair.run();
    let streamed = pair.call(pattern(2, 3 << 20));
    let mut got = 0;
    for _ in 0..100 {
        pair.run();
        for event in pair.server_events() {
            if let Event::Chunk { id, data } = event
                && id == streamed
            {
                got += data.len();
                pair.server.consumed(id, data.len());
            }
        }
    }
    assert_eq!(got, 3 << 20);
    assert_eq!(
        pair.client.body_capacity(stuck),
        None,
        "the body was queued completely"
    );
}

/// A single handler reads the bodies one after another. Together they exceed the connection's
/// window.
#[test]
fn unread_request_bodies_do_not_starve_running_handler() {
    for lens in [vec![1 << 20; 20], vec![6 << 20, 3 << 20, 9 << 20, 1 << 20]] {
        let mut pair = Pair::open();
        let calls: Vec<u64> = lens.iter().map(|len| pair.call(pattern(1, *len))).collect();
        let mut unread = std::collections::BTreeMap::new();
        let mut ended = std::collections::BTreeSet::new();
        for id in calls {
            while !ended.contains(&id) || unread.contains_key(&id) {
                pair.run();
                for event in pair.server_events() {
                    match event {
                        Event::Chunk { id, data } => *unread.entry(id).or_default() += data.len(),
                        Event::End { id } => _ = ended.insert(id),
                        _ => {}
                    }
                }
                let read = unread.remove(&id);
                assert!(
                    read.is_some() || ended.contains(&id),
                    "call {id} is stalled"
                );
                pair.server.consumed(id, read.unwrap_or_default());
            }
        }
    }
}

#[test]
fn cancellation_notifies_handler_and_frees_the_window() {
    let mut pair = Pair::open();
    for round in 0..20 {
        let id = pair.call(pattern(round, 900_000));
        pair.run();
        assert_eq!(pair.client.cancel(id), Some(true));
        assert_eq!(pair.client.cancel(id), None);
        pair.run();
        let events = pair.server_events();
        let unread = events.iter().map(|event| {
            if let Event::Chunk { data, .. } = event {
                data.len()
            } else {
                0
            }
        });
        pair.server.consumed(id, unread.sum());
        assert_eq!(events.last(), Some(&Event::Cancelled { id }));
        assert_eq!(pair.server.served(), 1, "the handler is still running");
        assert!(!pair.server.respond(id, Ext::default(), "late".into()));
        assert_eq!(pair.server.served(), 0);
    }
    // The server never learns of a call that is cancelled before it is sent.
    let mut pair = Pair::new();
    let id = pair.call("x".into());
    assert_eq!(pair.client.cancel(id), Some(false));
    pair.run();
    assert!(
        pair.at_server
            .iter()
            .all(|event| matches!(event, Event::Ready(_)))
    );
}

#[test]
fn deadlines_end_calls_on_both_sides() {
    let mut pair = Pair::open();
    let time = Duration::from_millis(250);
    let id = pair
        .client
        .call(pair.now, 1, Ext::default(), "x".into(), Some(time))
        .expect("open");
    pair.run();
    let events = pair.server_events();
    assert_eq!(request(&events[0]).ext.deadline_ms, Some(250));
    let due = pair.now + time;
    assert_eq!(
        (pair.client.poll_timeout(), pair.server.poll_timeout()),
        (Some(due), Some(due))
    );
    pair.now = due;
    pair.server.handle_timeout(due);
    pair.client.handle_timeout(due);
    pair.run();
    assert_eq!(pair.server_events(), [Event::Cancelled { id }]);
    let error = RpcError::Deadline {
        maybe_executed: true,
    };
    assert_eq!(pair.client_events(), [Event::Failed { id, error }]);
    assert_eq!(pair.client.poll_timeout(), None);
    assert!(!pair.server.respond(id, Ext::default(), "late".into()));
}

#[test]
fn accepted_calls_finish_after_goaway() {
    let mut pair = Pair::open();
    let taken = pair.call("taken".into());
    pair.run();
    pair.server.go_away("maintenance");
    // This call crosses the GOAWAY in flight.
    let crossing = pair.call("crossing".into());
    let _delivered = pair
        .client
        .poll_output()
        .map(|bytes| pair.server.handle_bytes(pair.now, &bytes));
    pair.run();
    let events = pair.client_events();
    let refused = |event: &Event| matches!(event, Event::Failed { id, error } if *id == crossing && !error.maybe_executed());
    assert!(events.iter().any(refused), "{events:?}");
    assert!(events.contains(&Event::GoAway {
        text: "maintenance".into()
    }));
    let error = pair
        .client
        .call(pair.now, 1, Ext::default(), Bytes::new(), None)
        .expect_err("no more");
    assert_eq!(error, RpcError::Closed("maintenance".into()));
    assert!(pair.server.respond(taken, Ext::default(), "done".into()));
    pair.run();
    assert!(matches!(&pair.client_events()[..], [Event::Response { id, .. }] if *id == taken));
}

#[test]
fn requests_and_responses_carry_lamport_timestamps() {
    use crate::clock::Lamport;
    use std::sync::Arc;
    let clocks = [
        Arc::new(Lamport::new()),
        Arc::new(Lamport::resume(100).expect("small")),
    ];
    let mut pair = Pair::new();
    pair.client = Session::new(Role::Connector, Hello::default()).with_clock(clocks[0].clone());
    pair.server = Session::new(Role::Acceptor, Hello::default()).with_clock(clocks[1].clone());
    pair.run();
    let id = pair.call("x".into());
    pair.run();
    let sent = request(pair.at_server.last().expect("one"))
        .ext
        .lamport
        .expect("stamped");
    assert!(sent < clocks[1].now());
    pair.server.respond(id, Ext::default(), "y".into());
    pair.run();
    let Some(Event::Response { ext, .. }) = pair.at_client.last() else {
        panic!("an answer")
    };
    assert!(ext.lamport > Some(100) && ext.lamport < Some(clocks[0].now()));
}

#[test]
fn reordered_responses_keep_causal_timestamps() {
    use crate::clock::Lamport;
    use std::sync::Arc;
    let mut pair = Pair::new();
    pair.client =
        Session::new(Role::Connector, Hello::default()).with_clock(Arc::new(Lamport::new()));
    pair.server = Session::new(Role::Acceptor, Hello::default())
        .with_clock(Arc::new(Lamport::resume(50).expect("small")));
    pair.run();
    let calls: Vec<u64> = (0..20).map(|_| pair.call("x".into())).collect();
    pair.run();
    let events = pair.server_events();
    let request_stamps = events.iter().filter_map(|event| match event {
        Event::Request(request) => Some((request.id, request.ext.lamport.expect("stamped"))),
        _ => None,
    });
    let request_stamps: std::collections::BTreeMap<u64, u64> = request_stamps.collect();
    // Respond in reverse order.
    for id in calls.iter().rev() {
        assert!(pair.server.respond(*id, Ext::default(), "y".into()));
    }
    pair.run();
    let mut answered = Vec::new();
    for event in pair.client_events() {
        if let Event::Response { id, ext, .. } = event {
            let stamp = ext.lamport.expect("stamped");
            assert!(
                request_stamps[&id] < stamp,
                "a request must precede its response"
            );
            answered.push((id, stamp));
        }
    }
    assert!(answered.iter().map(|(id, _)| id).eq(calls.iter().rev()));
    assert!(
        answered.is_sorted_by_key(|(_, stamp)| *stamp),
        "timestamps must follow the order of the responses"
    );
}

/// Process `a` calls `b`, and `b` calls `c`. The timestamps must show that order, and that the
/// events of a fourth process, `d`, are concurrent with these calls.
#[test]
fn vector_clocks_travel_with_calls() {
    use crate::clock::{OwnClock, VectorClock};
    use std::sync::Arc;
    let clocks = ["a", "b", "c", "d"].map(|name| Arc::new(OwnClock::new(name.to_owned())));
    let [a, b, c, d] = &clocks;
    let began = a.now();
    for (from, to) in [(a, b), (b, c)] {
        let mut pair = Pair::new();
        pair.client = Session::new(Role::Connector, Hello::default()).with_clock(from.clone());
        pair.server = Session::new(Role::Acceptor, Hello::default()).with_clock(to.clone());
        pair.run();
        pair.call("x".into());
        pair.run();
        let request = request(pair.at_server.last().expect("one"));
        let sent = request.ext.vector.as_ref().expect("stamped");
        let sent = VectorClock::from_bytes(sent).expect("valid");
        assert!(sent < to.now() && sent.dominates(&began));
    }
    assert!(began < c.now() && c.now().is_concurrent(&d.now()));
    a.tick();
    assert!(a.now().is_concurrent(&c.now()), "nothing was answered");

    // An invalid vector clock is a protocol violation.
    let session = Session::new(Role::Acceptor, Hello::default()).with_clock(a.clone());
    let mut pair = Pair::new();
    pair.server = session;
    pair.run();
    let vector = Some("no clock".into());
    let ext = Ext {
        vector,
        ..Ext::default()
    };
    let call = pair.client.call(pair.now, 1, ext, Bytes::new(), None);
    call.expect("open");
    pair.run();
    assert!(pair.server.is_closed());
}

#[test]
fn hello_mismatch_is_refused_before_any_call_runs() {
    let me = Hello {
        cluster: 5,
        node: "a".into(),
        wire: 2,
        ..Hello::default()
    };
    let right = Hello {
        cluster: 5,
        node: "b".into(),
        expect_node: "a".into(),
        wire: 2,
        ..Hello::default()
    };
    let mut pair = Pair::with(right.clone(), me.clone());
    pair.call("x".into());
    pair.run();
    assert!(matches!(
        pair.at_server[..],
        [Event::Ready(_), Event::Request(_)]
    ));

    let cases = [
        (
            Hello {
                cluster: 6,
                ..right.clone()
            },
            "the peer belongs to cluster",
        ),
        (
            Hello {
                expect_node: "c".into(),
                ..right.clone()
            },
            "the peer is node",
        ),
        (
            Hello {
                wire: 3,
                ..right.clone()
            },
            "the peer uses message version",
        ),
    ];
    for (wrong, text) in cases {
        let mut pair = Pair::with(wrong, me.clone());
        let id = pair.call("must not run".into());
        pair.run();
        for events in [&pair.at_client, &pair.at_server] {
            assert!(
                !events
                    .iter()
                    .any(|event| matches!(event, Event::Request(_) | Event::Ready(_)))
            );
            let Some(Event::Closed(RpcError::WrongPeer(mismatch))) = events.last() else {
                panic!("{events:?}")
            };
            assert!(mismatch.to_string().starts_with(text), "{mismatch}");
        }
        let failed = |event: &Event| matches!(event, Event::Failed { id: of, error } if *of == id && !error.maybe_executed());
        assert!(pair.at_client.iter().any(failed));
    }
    // A peer that speaks another protocol causes a protocol mismatch.
    let mut server = Session::new(Role::Acceptor, Hello::default());
    let strange = Frame::new(Kind::Hello, 0).with_payload("GET / HTTP/1.1".into());
    server.handle_bytes(Time::ZERO, &strange.encode());
    assert!(matches!(
        server.poll_event(),
        Some(Event::Closed(RpcError::WrongPeer(Mismatch::Protocol)))
    ));
}
