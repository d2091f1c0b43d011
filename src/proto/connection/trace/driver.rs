//! The calls with which a driver starts, reads, writes and stops a trace.

use std::net::SocketAddr;
use std::time::Duration;

use crate::connection::Connection;
#[cfg(feature = "trace")]
use crate::time::Time;
use crate::trace::Tracer;

/// Without the `trace` feature, these calls do nothing.
#[cfg(not(feature = "trace"))]
impl Connection {
    /// Returns a tracer that is off.
    #[inline]
    pub fn open_trace(&mut self, _local: SocketAddr, _wall: fn() -> Option<Duration>) -> Tracer {
        Tracer::default()
    }

    #[inline]
    pub(crate) fn write_trace(&mut self, _tracer: &mut Tracer) {}
}

#[cfg(feature = "trace")]
impl Connection {
    /// Starts recording trace events.
    ///
    /// ```
    /// # mod aqueduct { pub use {aqueduct_proto::*, aqueduct_proto as protocol}; }
    /// use aqueduct::config::Config;
    /// use aqueduct::protocol::connection::{ActiveOpen, Connection};
    /// use aqueduct::protocol::drive::{OneSocket, Room, flush};
    /// use aqueduct::protocol::time::Time;
    /// use aqueduct::trace::{Event, Stage};
    /// use aqueduct::protocol::wire::{Batch, ConnectionId, Kind, PacketNumber};
    ///
    /// let open = ActiveOpen {
    ///     remote: "192.0.2.1:4000".parse().expect("an address"),
    ///     local_cid: ConnectionId::new(7).expect("not 0"),
    ///     local_first: PacketNumber::new(100),
    ///     service: 0,
    ///     incarnation: 1,
    ///     cached_rtt: None,
    /// };
    /// let mut connection = Connection::connect(Time::ZERO, open, Config::new().into(), 1);
    /// connection.start_trace(Time::ZERO);
    /// let mut batch = Batch::new();
    /// let mut socket = OneSocket::new(&mut batch, |_, _| Room::Free);
    /// let _ = flush(&mut connection, Time::from_millis(1), &mut socket);
    ///
    /// let records: Vec<_> = connection.take_trace().collect();
    /// let attempted = |event: &Event| matches!(event, Event::State { stage: Stage::Attempted, .. });
    /// let syn = |event: &Event| matches!(event, Event::Sent { packet, .. } if packet.kind == Kind::Syn);
    /// assert!(records.iter().any(|record| record.at == Time::ZERO && attempted(&record.event)));
    /// assert!(records.iter().any(|record| record.at == Time::from_millis(1) && syn(&record.event)));
    /// ```
    pub fn start_trace(&mut self, now: Time) {
        self.recovery.log().start();
        self.trace_changes(now);
    }

    /// Stops recording, and discards the events that were not taken.
    pub fn stop_trace(&mut self) {
        self.recovery.log().stop();
    }

    /// Takes the events recorded since the last call, in order of time. There are none before
    /// [`Connection::start_trace`].
    pub fn take_trace(&mut self) -> impl Iterator<Item = crate::trace::Record> + '_ {
        self.recovery.log().drain()
    }

    /// Opens and starts the trace that [`Config::with_traces`](crate::config::Config::with_traces)
    /// has configured, if any.
    ///
    /// A driver calls this before the first input. `local` is this side's address, and `wall`
    /// returns the time since the Unix epoch, if the driver has a wall clock.
    pub fn open_trace(&mut self, local: SocketAddr, wall: fn() -> Option<Duration>) -> Tracer {
        use crate::trace::{About, Role};

        let Some(traces) = self.config.traces().cloned() else {
            return Tracer::default();
        };
        let claimed = || Some(self.handshake.as_ref()?.tls_peer()?.cid);
        let (role, id) = match self.peer_cid().or_else(claimed) {
            Some(client) => (Role::Server, client),
            None => (Role::Client, self.ids.local_cid()),
        };
        let about = About {
            role,
            id,
            local,
            remote: self.ids.remote(),
            at: self.latest,
            wall: wall(),
        };
        let tracer = Tracer::open(&traces, &about);
        if tracer.is_on() {
            self.start_trace(self.latest);
        }
        tracer
    }

    /// Writes the events recorded since the last call, if `tracer` is active.
    #[inline]
    pub(crate) fn write_trace(&mut self, tracer: &mut Tracer) {
        if !tracer.is_on() {
            return;
        }
        self.recovery
            .log()
            .drain()
            .for_each(|record| tracer.write(&record));
        if self.is_over() {
            tracer.flush();
        }
        if !tracer.is_on() {
            self.stop_trace();
        }
    }
}
