//! Tests that the state of the calls retains no data that will never be read.

use super::*;
use crate::msg::session::Role;

/// A driver's state without a stream, connected to a peer session.
struct Pair {
    core: Calls,
    peer: Session,
}

impl Pair {
    fn open() -> Self {
        let mut pair = Pair {
            core: Calls::new(Session::new(Role::Acceptor, Hello::default())),
            peer: Session::new(Role::Connector, Hello::default()),
        };
        pair.run();
        pair
    }

    /// Exchanges frames until both sides are idle, and returns the driver's pending actions.
    fn run(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        loop {
            let mut is_quiet = true;
            while let Some(frame) = self.peer.poll_output() {
                self.core.session.handle_bytes(Time::ZERO, &frame);
                is_quiet = false;
            }
            actions.extend(self.core.take_events());
            while let Some(frame) = self.core.session.poll_output() {
                self.peer.handle_bytes(Time::ZERO, &frame);
                is_quiet = false;
            }
            if is_quiet {
                return actions;
            }
        }
    }

    fn long_call(&mut self, len: usize) -> u64 {
        let body = vec![7; len].into();
        let call = self.peer.call(Time::ZERO, 1, Ext::default(), body, None);
        call.expect("open")
    }
}

/// The connection's flow-control window is 8 MiB, so the ninth call would stall if the bodies of
/// refused calls did not return their flow-control credit.
#[test]
fn refused_calls_release_their_buffers_and_credit() {
    let mut pair = Pair::open();
    for _ in 0..20 {
        let id = pair.long_call(1 << 20);
        assert!(matches!(&pair.run()[..], [Action::Request(..)]));
        pair.core.refuse_unread(id, &Status::refused(1, "no"));
        pair.run();
        assert_eq!(pair.peer.calls(), 0);
        assert!(pair.core.recv_buffers.is_empty() && pair.core.cancels.is_empty());
    }
    let id = pair.long_call(1 << 20);
    pair.run();
    assert_eq!(
        pair.core.discard_body(id),
        Some(true),
        "the whole body must have arrived"
    );
}

/// A reader that outlives its handler must see the body end, instead of waiting forever.
#[test]
fn responding_ends_the_request_body() {
    for is_refused in [false, true] {
        let mut pair = Pair::open();
        let call = pair
            .peer
            .call_streaming(Time::ZERO, 1, Ext::default(), None);
        let id = call.expect("open");
        pair.run();
        if is_refused {
            pair.core.refuse(id, &Status::new(300, "no"));
        } else {
            pair.core.respond(id, Bytes::new()).expect("short");
        }
        assert_eq!(pair.core.discard_body(id), Some(true));
    }
}

#[test]
fn one_byte_chunks_are_coalesced() {
    let mut buffer = RecvBuffer::new("x".into());
    for _ in 0..100_000 {
        buffer.push("y".into());
    }
    assert!(
        buffer.chunks.len() <= 2 * 100_000 / (16 << 10) + 2,
        "{}",
        buffer.chunks.len()
    );
}

#[test]
fn unread_chunk_does_not_retain_the_read_buffer() {
    let chunk = Bytes::from(vec![7; 64 << 10]).slice(..16 << 10);
    let mut buffer = RecvBuffer::default();
    buffer.push(chunk);
    assert_eq!(buffer.chunks[0], [7; 16 << 10][..]);
    assert_eq!(buffer.chunks[0].capacity(), 16 << 10);
}

/// The size limit also applies to a response that consists of one frame followed by END.
#[test]
fn oversized_streamed_response_fails_even_in_a_single_frame() {
    let mut pair = Pair::open();
    let call = pair
        .core
        .session
        .call(Time::ZERO, 1, Ext::default(), Bytes::new(), None);
    let id = call.expect("open");
    let response = PartialResponse {
        body: BytesMut::zeroed(1_000),
        max: 999,
        done: Box::new(|_| ()),
    };
    pair.core.responses.insert(id, response);
    let mut actions = Vec::new();
    pair.core.on_event(Event::End { id }, &mut actions);
    let [Action::Done(_, Err(RpcError::TooLarge { max: 999, .. }))] = &actions[..] else {
        panic!("too large")
    };
}

/// Responses that the peer does not read are queued up to a limit. Beyond it, a handler keeps its
/// large response and must stream it, while small responses are still sent.
#[test]
fn unread_large_responses_apply_backpressure_to_handlers() {
    let mut pair = Pair::open();
    let response = Bytes::from(vec![0; 3 << 20]);
    let mut kept = Vec::new();
    for _ in 0..100 {
        pair.long_call(0);
        let [Action::Request(request, _)] = &pair.run()[..] else {
            panic!("a request")
        };
        let id = request.id;
        if let Err(body) = pair.core.respond(id, response.clone()) {
            assert_eq!(body, response);
            kept.push(id);
        }
        pair.run();
    }
    // Each accepted response has 1 MiB in flight and 2 MiB queued. A fourth would exceed the limit
    // of 8 MiB.
    assert_eq!(kept.len(), 97);
    assert!(pair.core.session.queued() <= 8 << 20);

    pair.long_call(0);
    let [Action::Request(request, _)] = &pair.run()[..] else {
        panic!("a request")
    };
    let id = request.id;
    assert!(pair.core.respond(id, Bytes::new()).is_ok());
    pair.run();
    let heard = std::iter::from_fn(|| pair.peer.poll_event());
    let answered = heard.filter(|event| matches!(event, Event::Response { more: false, .. }));
    assert_eq!(answered.count(), 1);
}

/// If HELLO and the end of the stream arrive together, the handshake must fail.
#[test]
fn close_right_after_hello_fails_the_handshake() {
    let mut pair = Pair::open();
    assert_eq!(pair.core.handshake(), Some(Ok(())));
    pair.core.session.handle_lost("gone");
    pair.core.take_events();
    let lost = RpcError::NotSent("gone".into());
    assert_eq!(pair.core.handshake(), Some(Err(lost)));
}
