//! The settings of a client and of its calls, which both APIs use.

use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::error::RpcError;
use super::ext::{Ext, IdemKey};
use super::hello::Hello;
use super::session::{Role, Session};
use super::setters::setters;
use super::stamping::Stamping;
use crate::detect::{Deadline, Pinger};

/// Settings for an RPC client.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientConfig {
    /// How long to wait for the peer's HELLO. Default 10 s.
    pub hello_timeout: Duration,
    /// The timeout of a call, or `None` for no limit. Default 30 s. Streaming calls use only
    /// [`CallOptions::timeout`].
    pub call_timeout: Option<Duration>,
    /// The largest response that is read into memory, in bytes. Default 16 MiB.
    pub response_max: usize,
    /// Detects a dead server. By default it pings after 3 s of silence and disconnects after 10 s.
    pub pings: Option<Pinger<Deadline>>,
    /// A logical clock to attach to every message. Default: none.
    pub clock: Option<Arc<dyn Stamping>>,
}

impl Default for ClientConfig {
    fn default() -> Self {
        ClientConfig {
            hello_timeout: Duration::from_secs(10),
            call_timeout: Some(Duration::from_secs(30)),
            response_max: 16 << 20,
            pings: Some(pings(3, 10)),
            clock: None,
        }
    }
}

/// Returns a pinger. `after` is the silence in seconds before it sends a ping, and `dead_after` is
/// the silence in seconds before it reports the peer dead.
pub(super) fn pings(after: u64, dead_after: u64) -> Pinger<Deadline> {
    let detector = Deadline::new(Duration::from_secs(dead_after));
    Pinger::new(Duration::from_secs(after), detector)
}

/// Returns an error for an invalid HELLO, which would make [`Session::new`] panic.
pub(super) fn check_hello(hello: &Hello) -> Result<(), RpcError> {
    let error = || {
        RpcError::NotSent(
            "invalid HELLO: names are limited to 64 bytes, and max_frame to 64 KiB ..= 16 MiB"
                .into(),
        )
    };
    hello.is_valid().then_some(()).ok_or_else(error)
}

impl ClientConfig {
    setters! {
        with_hello_timeout(hello_timeout: Duration);
        with_call_timeout(call_timeout: Option<Duration>);
        with_response_max(response_max: usize);
        with_pings(pings: Option<Pinger<Deadline>>);
        with_clock(clock: Arc<dyn Stamping>) => Some;
    }

    /// Creates the session for a connection that starts at `now`.
    pub(super) fn session(&self, now: Time, hello: Hello) -> Session {
        let mut session = Session::new(Role::Connector, hello);
        session = session.with_hello_deadline(now + self.hello_timeout);
        if let Some(pings) = &self.pings {
            session = session.with_pings(pings.clone());
        }
        if let Some(clock) = &self.clock {
            session = session.with_clock(clock.clone());
        }
        session
    }
}

/// Options for one call.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct CallOptions {
    /// The response timeout, which overrides the client's configured one.
    pub timeout: Option<Duration>,
    /// The idempotency key.
    pub idem: Option<IdemKey>,
    /// The ID of the trace that the call belongs to.
    pub trace: Option<[u8; 16]>,
    /// The ID of the group that the call is addressed to.
    pub group: Option<u64>,
}

impl CallOptions {
    setters! {
        with_timeout(timeout: Duration) => Some;
        with_idem(idem: IdemKey) => Some;
        with_trace(trace: [u8; 16]) => Some;
        with_group(group: u64) => Some;
    }

    pub(super) fn ext(&self) -> Ext {
        Ext {
            idem: self.idem,
            trace: self.trace,
            group: self.group,
            ..Ext::default()
        }
    }
}
