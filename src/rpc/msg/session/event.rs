//! The role of a session, and the events that it reports.

use std::time::Duration;

use bytes::Bytes;

use crate::msg::error::RpcError;
use crate::msg::ext::Ext;
use crate::msg::hello::Hello;

/// The role of a side in opening the stream. The connector's calls have odd IDs, and the acceptor's
/// have even IDs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The side that connected.
    Connector,
    /// The side that accepted.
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
    /// The body, or its first part if `more` is set.
    pub body: Bytes,
    /// Whether the body continues in [`Event::Chunk`] events, followed by [`Event::End`].
    pub more: bool,
}

/// An event of a session.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Event {
    /// The peer's HELLO was accepted.
    Ready(Hello),
    /// An incoming call. Complete it with [`Session::respond`](super::Session::respond) or
    /// [`Session::refuse`](super::Session::refuse), even if it is cancelled.
    Request(Request),
    /// The response to an outgoing call.
    Response {
        /// The call's ID.
        id: u64,
        /// The extensions, such as the deadline and idempotency key.
        ext: Ext,
        /// The body, or its first part if `more` is set.
        body: Bytes,
        /// Whether the body continues in further events.
        more: bool,
    },
    /// A further part of a request or response body. Report every byte to
    /// [`Session::consumed`](super::Session::consumed) after reading or discarding it.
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
    /// An outgoing call has failed.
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
    /// The response to a ping that this side sent.
    Pong {
        /// The ping's number.
        number: u64,
        /// The application-level RTT.
        rtt: Duration,
    },
    /// The peer accepts no new calls.
    GoAway {
        /// The peer's reason.
        text: String,
    },
    /// The session has ended. Close the stream after writing the remaining frames.
    Closed(RpcError),
}
