//! What reachability learns from its connection with each event, and what it asks in return.

use std::time::Duration;

use crate::error::CloseReason;
use crate::random::Random;
use crate::time::Time;
use crate::timers::Timers;
use crate::wire::{Offset, PacketNumber};

/// How far the handshake has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    SynSent,
    Tls,
    /// The client is open, but has yet to hear that the server is.
    Confirming,
    Confirmed,
    Closed,
}

/// The state of the incoming stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Inbound {
    pub rcv_nxt: Offset,
    /// The end of the highest data received.
    pub highest: Offset,
    /// The FIN and all data before it have arrived.
    pub is_complete: bool,
    /// The receive window may be holding the peer back.
    pub is_blocked: bool,
}

/// An UNKNOWN packet, and what the connection knows of the packet that it quotes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unknown {
    /// When it arrived.
    pub at: Time,
    /// The process that sent it.
    pub incarnation: u64,
    /// That is the process with which the connection was opened.
    pub is_from_peer: bool,
    pub number: PacketNumber,
    pub is_outstanding: bool,
    pub sent_at: Option<Time>,
}

/// A read-only view of the connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Situation {
    pub now: Time,
    pub stage: Stage,
    pub is_secure: bool,
    pub is_loopback: bool,
    pub peer_has_tcp: bool,
    /// The peer has declared that it is one of several servers behind a balancer.
    pub is_peer_in_pool: bool,
    /// The interval of the peer's idle probes, or zero if it has not told it.
    pub peer_idle_probe: Duration,
    /// The send time of the newest packet that the peer's process has acknowledged on any connection.
    pub peer_answered_at: Time,
    /// When a search last missed that process, unless it has answered since.
    pub peer_missed_at: Option<Time>,
    pub pto: Duration,
    pub srtt: Option<Duration>,
    pub min_rtt: Option<Duration>,
    pub packets_in_flight: usize,
    pub next_number: PacketNumber,
    /// Stream data, a FIN or a datagram has yet to be acknowledged.
    pub has_data: bool,
    /// All written data and any FIN are acknowledged.
    pub is_all_acked: bool,
    /// Sent stream data is unacknowledged, although the peer has memory for it.
    pub awaits_stream_ack: bool,
    /// The application has dropped the stream.
    pub is_released: bool,
    pub inbound: Inbound,
    /// The longest pause that is normal for the incoming data.
    pub data_pause_max: Duration,
    /// The configured interval of idle probes.
    pub idle_probe: Option<Duration>,
    pub unreachable_timeout: Duration,
    /// The application has set `unreachable_timeout`.
    pub is_timeout_chosen: bool,
}

impl Situation {
    pub(super) fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Confirming | Stage::Confirmed)
    }

    /// From its SYNACK until the handshake is confirmed, a server accepts only the UDP address in its cookie.
    pub(super) fn may_change_port(&self) -> bool {
        matches!(self.stage, Stage::SynSent | Stage::Confirmed)
    }
}

/// What the connection must do after an event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    /// Only a port has changed. Retransmit the flight, and keep the estimates of the path.
    Rebound,
    /// The path has changed. Retransmit the flight, and start new estimates from this RTT.
    Moved(Option<Duration>),
    /// The handshake continues over TCP.
    HandshakeMoved,
    /// Send the TLS flight, if there is one, on the link that is on trial.
    RepeatHandshake,
    /// Retransmit one packet now, as at a probe timeout.
    Retransmit,
    /// Drop the packets in flight from loss detection, and queue their data again.
    ForgetFlight,
    /// Return to the initial congestion window.
    RestartCongestion,
    /// Tell the other connections to the peer's process that a search has missed it.
    ShareMiss,
    Fail(CloseReason),
    /// Fail, and send a RST in case the peer is still there.
    TimeOut(CloseReason),
}

/// The inputs and outputs of one event.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub is: Situation,
    pub timers: &'a mut Timers,
    pub random: &'a mut Random,
    pub actions: Vec<Action>,
}
