//! Drives one side of an RPC session (`aqueduct::msg::Session`) with valid and invalid frames,
//! interleaved with application calls.

#![no_main]

use std::collections::BTreeSet;
use std::time::Duration;

use aqueduct::msg::{
    CALLS_MAX, Codec, Event, Ext, FRAME_BYTES_MIN, Hello, Postcard, Role, Session, Status,
};
use aqueduct::protocol::time::Time;
use aqueduct_rpc::internal::{EXT_BYTES_MAX, Frame, HEAD_BYTES, Kind, Parser};
use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;

#[derive(Arbitrary, Debug)]
enum Op {
    /// Arbitrary bytes from the peer.
    Bytes(Vec<u8>),
    /// A well-formed frame from the peer, with arbitrary fields.
    Frame(FrameSpec),
    Call {
        len: u32,
        timeout: Option<u8>,
    },
    Stream,
    Cancel(u8),
    Respond {
        id: u8,
        len: u32,
    },
    RespondStreaming(u8),
    Refuse(u8),
    Push {
        id: u8,
        len: u16,
    },
    End(u8),
    Notify(u16),
    Ping,
    GoAway,
    Wait(u8),
    Write(u8),
    Lost,
}

#[derive(Arbitrary, Debug)]
struct FrameSpec {
    kind: u8,
    method: u16,
    id: u8,
    more: bool,
    refused: bool,
    ext: bool,
    len: u16,
    number: u64,
}

/// The optional bytes that follow the names in a HELLO frame.
#[derive(Arbitrary, Debug)]
struct HelloTail {
    /// The version of at-most-once execution that the peer offers, if any.
    offer: Option<u8>,
    rest: Vec<u8>,
}

#[derive(Arbitrary, Debug)]
struct Input {
    accepts: bool,
    /// The peer's HELLO, if it sends a valid one.
    hello_tail: Option<HelloTail>,
    ops: Vec<Op>,
}

fuzz_target!(|input: Input| {
    let role = if input.accepts {
        Role::Acceptor
    } else {
        Role::Connector
    };
    let mut side = Side::new(role);
    if let Some(hello_tail) = &input.hello_tail {
        side.receive_hello(hello_tail);
    }
    for op in &input.ops {
        side.act(op);
        side.check();
        if let Op::Bytes(body) = op
            && let Ok(tree) = Postcard.decode::<Tree>(body)
        {
            let encoded = Postcard.encode(&tree);
            assert!(encoded.is_ok(), "both directions count the same levels");
        }
    }
    side.session.handle_lost("the end");
    side.check();
    assert!(side.running.is_empty(), "every call must finish");
    assert!(side.session.is_closed() && side.session.calls() == 0);
});

/// A recursive body of a call.
#[derive(serde::Serialize, serde::Deserialize)]
enum Tree {
    Leaf,
    Not(Box<Tree>),
    All(Vec<Option<(u8, Tree)>>),
}

/// The session under test, and the state that an application would track for it.
struct Side {
    session: Session,
    now: Time,
    /// The IDs of this side's outstanding calls.
    running: BTreeSet<u64>,
    /// Parses the session's output, which must consist of valid frames.
    output: Parser,
    pushed: usize,
    is_closed: bool,
}

fn body(len: usize) -> bytes::Bytes {
    vec![7; len % 200_000].into()
}

impl Side {
    fn new(role: Role) -> Self {
        let hello = Hello {
            max_frame: FRAME_BYTES_MIN,
            ..Hello::default()
        };
        Side {
            session: Session::new(role, hello).with_hello_deadline(Time::from_millis(500)),
            now: Time::from_millis(1),
            running: BTreeSet::new(),
            output: Parser::new(1 << 20),
            pushed: 0,
            is_closed: false,
        }
    }

    /// Delivers a valid HELLO from the peer, with the given trailing bytes.
    fn receive_hello(&mut self, hello_tail: &HelloTail) {
        let mut peer = Session::new(Role::Connector, Hello::default());
        let hello = peer.poll_output().expect("HELLO is first");
        let mut payload = hello[HEAD_BYTES..].to_vec();
        if let Some(version) = hello_tail.offer {
            payload.extend([b'A', b'M', b'O', version % 3]);
        }
        payload.extend(hello_tail.rest.iter().take(1_000));
        let frame = Frame::new(Kind::Hello, 0).with_payload(payload.into());
        self.receive(&frame.encode());
        self.check();
        assert!(self.session.is_open(), "trailing bytes never fail a HELLO");
    }

    fn receive(&mut self, bytes: &[u8]) {
        if self.session.wants_input() {
            self.pushed = bytes.len();
            self.session.handle_bytes(self.now, bytes);
        }
    }

    fn act(&mut self, op: &Op) {
        let (now, ext) = (self.now, Ext::default());
        match op {
            Op::Bytes(bytes) => self.receive(bytes),
            Op::Frame(spec) => self.receive(&encoded(spec)),
            Op::Call { len, timeout } => {
                let timeout = timeout.map(|ms| Duration::from_millis(ms.into()));
                let call = self.session.call(now, 1, ext, body(*len as usize), timeout);
                self.running.extend(call.ok());
            }
            Op::Stream => {
                let call = self.session.call_streaming(now, 1, ext, None);
                self.running.extend(call.ok());
            }
            Op::Cancel(id) => {
                let was_running = self.session.cancel((*id).into()).is_some();
                assert!(self.running.remove(&(*id).into()) || !was_running);
            }
            Op::Respond { id, len } => {
                self.session.respond((*id).into(), ext, body(*len as usize));
            }
            Op::RespondStreaming(id) => drop(self.session.respond_streaming((*id).into(), ext)),
            Op::Refuse(id) => drop(self.session.refuse((*id).into(), &Status::new(300, "no"))),
            Op::Push { id, len } => {
                let id = (*id).into();
                if self.session.body_capacity(id).is_some_and(|room| room > 0) {
                    self.session.push_body(id, body((*len).into()));
                }
            }
            Op::End(id) => self.session.end_body((*id).into()),
            Op::Notify(len) => drop(self.session.notify(1, ext, body((*len).into()))),
            Op::Ping => _ = self.session.ping(now),
            Op::GoAway => self.session.go_away("leaving"),
            Op::Wait(ms) => {
                self.now += Duration::from_millis((*ms).into());
                self.session.handle_timeout(self.now);
            }
            Op::Write(count) => (0..*count).for_each(|_| self.write()),
            Op::Lost => self.session.handle_lost("cut"),
        }
    }

    fn write(&mut self) {
        let has_output = self.session.has_output();
        if let Some(bytes) = self.session.poll_output() {
            assert!(has_output, "has_output() was false despite pending output");
            self.output.push(&bytes);
            let frame = self.output.next().expect("well-formed");
            assert!(
                frame.is_some() && self.output.buffered_len() == 0,
                "one frame, whole"
            );
        }
    }

    fn check(&mut self) {
        while let Some(event) = self.session.poll_event() {
            assert!(!self.is_closed, "an event after Closed: {event:?}");
            match event {
                Event::Response { id, more, .. } => {
                    assert!(self.running.contains(&id));
                    if !more {
                        self.running.remove(&id);
                    }
                }
                Event::Failed { id, .. } => assert!(self.running.remove(&id), "fails once"),
                Event::End { id } => drop(self.running.remove(&id)),
                Event::Chunk { id, data } => self.session.consumed(id, data.len()),
                Event::Closed(_) => self.is_closed = true,
                _ => {}
            }
        }
        assert_eq!(self.session.calls(), self.running.len());
        assert!(self.session.calls() <= CALLS_MAX && self.session.served() <= CALLS_MAX);
        let frame = HEAD_BYTES + 2 + EXT_BYTES_MAX + FRAME_BYTES_MIN as usize;
        assert!(self.session.buffered_len() <= frame + self.pushed);
        assert!(
            self.session
                .poll_timeout()
                .is_none_or(|at| at > self.now || !self.is_closed)
        );
    }
}

fn encoded(spec: &FrameSpec) -> bytes::Bytes {
    let kind = Kind::ALL[usize::from(spec.kind) % Kind::ALL.len()];
    let mut payload = spec.number.to_be_bytes().to_vec();
    payload.resize(usize::from(spec.len), 3);
    let mut frame = Frame::new(kind, spec.id.into()).with_payload(payload.into());
    (frame.method, frame.more, frame.refused) = (spec.method, spec.more, spec.refused);
    if spec.ext {
        frame.ext.deadline_ms = u32::try_from(spec.number % 1_000).ok();
        frame.ext.lamport = Some(spec.number);
    }
    frame.encode()
}
