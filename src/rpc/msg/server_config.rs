//! The settings that the blocking and the async server share.

use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::client_config::pings;
use super::hello::Hello;
use super::session::{Role, Session};
use super::setters::setters;
use super::stamping::Stamping;
use crate::detect::{Deadline, Pinger};

/// Settings for an RPC server.
///
/// # Fairness
///
/// One connection gets at most half of the free handlers, and the queued calls of different
/// connections are served round-robin.
///
/// # Overload
///
/// If calls keep arriving faster than the handlers finish, their wait can grow until every response
/// is too late. The server notices when a call has waited for more than half of its timeout, and
/// misses its deadline because too little of it was left. Until its queue is empty, the server then
/// refuses other calls that have waited for more than half of theirs, if they have too little time
/// left. Too little is less than twice the recent mean time of a handler, within 1/8 to 1/2 of the
/// missed timeout.
///
/// A refused call gets [`code::OVERLOADED`](super::code::OVERLOADED), and was not executed. A burst
/// in which no call misses its deadline is served whole.
///
/// Clients must set their timeout in [`CallOptions`](super::CallOptions) or
/// [`ClientConfig`](super::ClientConfig), because the server cannot see a `tokio::time::timeout`
/// around the call. It should be at least twice the handler's time, and eight RTTs.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ServerConfig {
    /// How long to wait for a client's HELLO. Default 10 s.
    pub hello_timeout: Duration,
    /// The maximum number of concurrent handlers. One connection gets at most half. Default 64.
    pub threads: usize,
    /// The maximum number of calls that wait for a handler. Beyond this, the server refuses the
    /// newest call of the connection with the most waiting calls. Default 1,024.
    pub waiting: usize,
    /// The maximum size in bytes of a request that is passed to a handler in one piece. Default
    /// 16 MiB.
    pub request_max: usize,
    /// How long a client may stall while sending a request or reading a response. If the server
    /// collects a request in memory, at least 16 KiB must arrive in each such period. Default 30 s.
    pub body_timeout: Duration,
    /// The maximum number of concurrent connections. Further connections are closed. Default
    /// 1,024.
    pub connections: usize,
    /// Detects a dead client. By default it pings after 10 s of silence and disconnects after 30 s.
    pub pings: Option<Pinger<Deadline>>,
    /// A logical clock to attach to every message. Default: none.
    pub clock: Option<Arc<dyn Stamping>>,
}

impl Default for ServerConfig {
    fn default() -> Self {
        ServerConfig {
            hello_timeout: Duration::from_secs(10),
            threads: 64,
            waiting: 1_024,
            request_max: 16 << 20,
            body_timeout: Duration::from_secs(30),
            connections: 1_024,
            pings: Some(pings(10, 30)),
            clock: None,
        }
    }
}

impl ServerConfig {
    setters! {
        with_hello_timeout(hello_timeout: Duration);
        with_threads(threads: usize);
        with_waiting(waiting: usize);
        with_request_max(request_max: usize);
        with_body_timeout(body_timeout: Duration);
        with_connections(connections: usize);
        with_pings(pings: Option<Pinger<Deadline>>);
        with_clock(clock: Arc<dyn Stamping>) => Some;
    }

    /// Creates the session for an accepted connection. If `refusal` is set, the session refuses the
    /// client with that reason.
    pub(super) fn session(&self, now: Time, hello: &Hello, refusal: Option<&str>) -> Session {
        let mut session = Session::new(Role::Acceptor, hello.clone());
        session = session.with_hello_deadline(now + self.hello_timeout);
        if let Some(pings) = &self.pings {
            session = session.with_pings(pings.clone());
        }
        if let Some(clock) = &self.clock {
            session = session.with_clock(clock.clone());
        }
        if let Some(why) = refusal {
            session = session.with_refusal(why);
        }
        session
    }
}
