//! What a session is told at its beginning, and what it tells.

use std::time::Duration;

use bytes::Bytes;

use crate::msg::error::RpcError;
use crate::msg::ext::Ext;
use crate::msg::hello::Hello;

/// Which side opened the stream. Calls of the one have odd numbers, those of the other even ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// It connected.
    Connector,
    /// It accepted.
    Acceptor,
}

/// An incoming call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    /// The call's ID.
    pub id: u64,
    /// The method number.
    pub method: u16,
    /// The extensions, such as the deadline and idempotency key.
    pub ext: Ext,
    /// The body, or its beginning.
    pub body: Bytes,
    /// The body goes on, in [`Event::Chunk`], up to [`Event::End`].
    pub more: bool,
}

/// An event of a session.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Event {
    /// The peer's HELLO was accepted.
    Ready(Hello),
    /// A call of the other side; to be answered by [`Session::respond`](super::Session::respond) or [`Session::refuse`](super::Session::refuse), cancelled or not.
    Request(Request),
    /// The answer to a call of this side.
    Response {
        /// The call's ID.
        id: u64,
        /// The extensions, such as the deadline and idempotency key.
        ext: Ext,
        /// The body, or its beginning.
        body: Bytes,
        /// The body goes on.
        more: bool,
    },
    /// More of a body: of a call's request, or of an answer. [`Session::consumed`](super::Session::consumed) must be told of every byte once it is read
    /// or thrown away.
    Chunk {
        /// The call's ID.
        id: u64,
        /// The bytes.
        data: Bytes,
    },
    /// The body is complete.
    End {
        /// The call's ID.
        id: u64,
    },
    /// A call of this side has failed.
    Failed {
        /// The call's ID.
        id: u64,
        /// The cause, which says whether the call may have been executed.
        error: RpcError,
    },
    /// The peer cancelled its call, or the deadline passed.
    Cancelled {
        /// The call's ID.
        id: u64,
    },
    /// A one-way message.
    Oneway {
        /// The method number.
        method: u16,
        /// The extensions, such as the deadline and idempotency key.
        ext: Ext,
        /// The body.
        body: Bytes,
    },
    /// The answer to a ping of this side.
    Pong {
        /// The ping's number.
        number: u64,
        /// The application-level RTT.
        rtt: Duration,
    },
    /// The other side takes no further calls.
    GoAway {
        /// The peer's reason.
        text: String,
    },
    /// The session has ended; the stream is to be closed when the last frames are written.
    Closed(RpcError),
}
