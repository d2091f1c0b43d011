//! Tests the limits in docs/cluster/RPC.md against a hostile peer that targets memory, handlers and the
//! logical clock.

use std::sync::Arc;

use super::bounds::{Server, long_request, violation_of};
use super::*;
use crate::clock::Lamport;

/// Returns a frame of an unknown kind, which the parser skips.
fn skipped(len: usize) -> Vec<u8> {
    let mut bytes = Frame::new(Kind::Chunk, 3)
        .with_payload(vec![0; len].into())
        .encode()
        .to_vec();
    bytes[0] = 77;
    bytes
}

fn chunk(id: u64, len: usize) -> Frame {
    Frame::new(Kind::Chunk, id).with_payload(vec![0; len].into())
}

/// Queued refusals pause the input. The queue then shrinks because a call is cancelled, not because
/// a frame is sent. The buffered requests must still be processed.
#[test]
fn reading_resumes_when_cancellation_shrinks_full_output_queue() {
    let mut server = Server::new();
    let own = server
        .0
        .call(Time::ZERO, 1, Ext::default(), Bytes::new(), None)
        .expect("open");
    for id in 0..2_000_u64 {
        server.send(&Frame::new(Kind::Request, 2 * id + 1));
    }
    assert!(!server.0.wants_input());
    assert_eq!(server.0.cancel(own), Some(false));
    let frames = output(&mut server.0).len() / "too many calls at once".len();
    assert!(frames >= 2_000 - CALLS_MAX, "about {frames} refusals");
    assert_eq!(server.0.buffered_len(), 0);
}

#[test]
fn oversized_first_frame_ends_the_session() {
    let long = Bytes::from(vec![0; INLINE_BYTES_MAX + 1]);
    for kind in [Kind::Request, Kind::Oneway] {
        let id = u64::from(kind == Kind::Request);
        violation_of(&[Frame::new(kind, id).with_payload(long.clone())]);
        let mut server = Server::new();
        server.send(&Frame::new(kind, id).with_payload(long.slice(1..)));
        assert!(server.0.is_open(), "{kind:?} at the limit");
    }
    let mut server = Server::new();
    let call = server
        .0
        .call(Time::ZERO, 1, Ext::default(), Bytes::new(), None);
    output(&mut server.0);
    server.send(&Frame::new(Kind::Response, call.expect("open")).with_payload(long));
    server.violation();
}

#[test]
fn long_error_and_goaway_texts_are_truncated() {
    let text = Bytes::from(vec![0xff; 200_000]);
    let mut pair = Pair::open();
    let id = pair.call(Bytes::new());
    output(&mut pair.client);
    let error = Frame::new(Kind::Error, id).with_payload(text.clone());
    pair.client.handle_bytes(pair.now, &error.encode());
    let Some(Event::Failed { error, .. }) = pair.client.poll_event() else {
        panic!("expected a failed call")
    };
    let RpcError::Remote(status) = error else {
        panic!("{error}")
    };
    assert!(!status.text.is_empty() && status.text.len() <= 1_024);

    let payload = [&[0; 8][..], &text].concat();
    let go_away = Frame::new(Kind::GoAway, 0).with_payload(payload.into());
    pair.client.handle_bytes(pair.now, &go_away.encode());
    let Some(Event::GoAway { text }) = pair.client.poll_event() else {
        panic!("expected GOAWAY")
    };
    assert!(!text.is_empty() && text.len() <= 1_024);
}

/// If the window reopened before CREDIT was sent, a peer could send forever without reading.
#[test]
fn window_reopens_only_after_credit_is_sent() {
    let mut frames = vec![long_request(1), chunk(1, 1 << 19), chunk(1, 1 << 19)];
    let half_way = |sends_credit: bool| {
        let mut server = Server::new();
        frames.iter().for_each(|frame| server.send(frame));
        server.0.consumed(1, 1 << 20);
        if sends_credit {
            assert!(!output(&mut server.0).is_empty());
        }
        server.send(&chunk(1, 1));
        server
    };
    assert!(half_way(true).0.is_open());
    let text = half_way(false).violation();
    assert_eq!(text, "body flow-control window exceeded");

    // The connection's window also reopens only after CREDIT is sent. Check that with the body of a
    // cancelled call.
    frames.truncate(1);
    let mut server = Server::new();
    server.send(&frames[0]);
    server.send(&Frame::new(Kind::Cancel, 1));
    for _ in 0..16 {
        server.send(&chunk(1, 1 << 19));
    }
    assert!(server.0.is_open());
    server.send(&chunk(1, 1));
    let text = server.violation();
    assert_eq!(text, "connection flow-control window exceeded");
}

/// Keeping a one-byte payload must not retain the megabyte that was read with it.
#[test]
fn small_payload_does_not_retain_large_buffer() {
    let mut parser = Parser::new(1 << 20);
    for part in skipped(1 << 20).chunks(1 << 16) {
        assert_eq!(parser.next(), Ok(None));
        parser.push(part);
    }
    parser.push(
        &Frame::new(Kind::Request, 1)
            .with_payload("x".into())
            .encode(),
    );
    let frame = parser.next().expect("valid").expect("whole");
    let kept = frame
        .payload
        .try_into_mut()
        .expect("the payload is not shared");
    assert!(kept.capacity() < 100, "{} bytes", kept.capacity());

    let hello = [
        &Hello {
            node: "n".into(),
            ..Hello::default()
        }
        .encode()[..],
        &[0; 1_000],
    ]
    .concat();
    let bytes = Bytes::from(hello);
    let hello = Hello::decode(bytes.clone()).expect("valid");
    assert!(bytes.is_unique() && hello.node == "n");
}

/// Until the peer is accepted, frames are limited to the size of a HELLO.
#[test]
fn oversized_hello_is_rejected_from_its_header() {
    let hello = |padding: usize| {
        let payload = [&Hello::default().encode()[..], &vec![0; padding]].concat();
        let frame = Frame::new(Kind::Hello, 0).with_payload(payload.into());
        let mut session = Session::new(Role::Acceptor, Hello::default());
        // Send only the frame header.
        session.handle_bytes(Time::ZERO, &frame.encode()[..HEAD_BYTES]);
        session
    };
    assert!(!hello(1_000).is_closed());
    assert!(hello(5_000).is_closed());
}

#[test]
fn refused_peer_does_not_advance_the_clock() {
    let clock = Arc::new(Lamport::new());
    let mut session = Session::new(Role::Acceptor, Hello::default()).with_clock(clock.clone());
    let wrong_cluster = Hello {
        cluster: 9,
        ..Hello::default()
    };
    let mut frame = Frame::new(Kind::Hello, 0).with_payload(wrong_cluster.encode());
    frame.ext.lamport = Some(1 << 40);
    session.handle_bytes(Time::ZERO, &frame.encode());
    assert!(session.is_closed());
    assert_eq!(clock.now(), 0);
}

#[test]
fn hello_names_are_limited_to_64_bytes() {
    let hello = |len: usize| Hello {
        node: vec![b'n'; len].into(),
        service: "s".repeat(len),
        ..Hello::default()
    };
    assert_eq!(Hello::decode(hello(64).encode()), Some(hello(64)));
    assert!(!hello(65).is_valid());
    // A received HELLO with a name that is too long is rejected.
    let mut bytes = hello(64).encode().to_vec();
    let at = bytes.iter().position(|byte| *byte == 64).expect("a length");
    bytes[at] = 65;
    bytes.insert(at + 1, b'n');
    assert_eq!(Hello::decode(&bytes[..]), None);
    // A truncated HELLO is rejected at every length.
    let bytes = hello(64).encode();
    assert!((0..bytes.len()).all(|len| Hello::decode(bytes.slice(..len)).is_none()));
}

/// An invalid HELLO must cause a panic in the constructor, not later at the first connection.
#[test]
#[should_panic(expected = "a HELLO with values out of range")]
fn server_constructor_panics_on_invalid_hello() {
    let hello = Hello {
        node: vec![b'n'; 65].into(),
        ..Hello::default()
    };
    let echo = |_: &CallCx, body: Bytes| Ok(body);
    let _ = RpcServer::new(hello, ServerConfig::default(), echo);
}

/// The peer sends requests, and either reads no responses or reads them without granting credit.
#[test]
fn queued_responses_count_toward_concurrent_call_limit() {
    let long = Bytes::from(vec![0; 2 << 20]);
    for (response, does_read) in [(long.clone(), true), (long, false), ("short".into(), false)] {
        let mut server = Server::new();
        let respond_to_all = |session: &mut Session| {
            let ids: Vec<u64> = std::iter::from_fn(|| session.poll_event())
                .map(|event| request(&event).id)
                .collect();
            for id in &ids {
                assert!(session.respond(*id, Ext::default(), response.clone()));
            }
            ids.len()
        };
        let mut answered = 0;
        for id in 0..2_000_u64 {
            server.send(&Frame::new(Kind::Request, 2 * id + 1));
            answered += respond_to_all(&mut server.0);
            if does_read {
                output(&mut server.0);
            }
        }
        // Even if the peer reads, the connection's window stops the long responses after 8 MiB,
        // before any of them is complete.
        assert_eq!(answered, CALLS_MAX, "{} bytes each", response.len());

        // Reading and cancelling the responses makes room for new calls.
        while !output(&mut server.0).is_empty() {
            respond_to_all(&mut server.0);
        }
        for id in 0..2_000_u64 {
            server.send(&Frame::new(Kind::Cancel, 2 * id + 1));
        }
        assert_eq!(server.0.queued(), 0);
        server.send(&Frame::new(Kind::Request, 5_001));
        assert_eq!(respond_to_all(&mut server.0), 1);
    }
}
