//! A model of the kernel's TCP, for the connections that carry the TCP fallback.
//!
//! Segments share the rate, delay and holds of their link with the datagrams, and arrive in order.
//! Random loss delays a segment by one RTT. In a partition, the sender retransmits with exponential
//! backoff. The window is fixed, and filters and bottlenecks do not apply.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use aqueduct_proto::connection::Carrier;
use aqueduct_proto::time::Time;

use super::HostId;
use super::link::LinkState;

/// The index of each end of a TCP connection.
pub(super) const CLIENT: usize = 0;
pub(super) const SERVER: usize = 1;

/// The index of a TCP connection, and of one of its ends.
pub(super) type End = (usize, usize);

/// A socket is full while this many of its packets' bytes are unread.
const WINDOW_BYTES: usize = 128 << 10;
/// The retransmission timeouts of Linux: for a SYN, beyond the RTT, and at most.
const RTO_INITIAL: Duration = Duration::from_secs(1);
const RTO_MIN: Duration = Duration::from_millis(200);
const RTO_MAX: Duration = Duration::from_secs(120);

/// What a firewall does with the TCP connections that a host opens.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum TcpFault {
    /// It passes them.
    #[default]
    None,
    /// It holds all segments until the fault ends.
    Stall,
    /// It holds only the SYNs of new connections.
    StallNew,
    /// It resets open connections, and refuses new ones.
    Reset,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Segment {
    Syn,
    SynAck,
    Packet(Vec<u8>),
    Fin,
    Reset,
}

impl Segment {
    pub(super) fn len(&self) -> usize {
        match self {
            Segment::Packet(bytes) => bytes.len(),
            _ => 0,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    Connecting,
    Open,
    Closed,
}

/// One end of a TCP connection.
#[derive(Debug)]
pub(super) struct TcpSocket {
    pub(super) host: HostId,
    /// The address of the other end, as this end sees it.
    pub(super) remote: SocketAddr,
    pub(super) carrier: Carrier,
    pub(super) stage: Stage,
    /// The connection whose packets the socket carries.
    pub(super) owner: Option<usize>,
    /// The segments that wait for a paused process.
    pub(super) received: VecDeque<Segment>,
    unsent: VecDeque<Segment>,
    unread_bytes: usize,
    last_arrival: Time,
    /// When to retransmit, and the timeout that ends then.
    retry: Option<(Time, Duration)>,
}

/// The result of an attempt to send a segment.
#[derive(Debug)]
pub(super) enum Attempt {
    Arrives(Time, Segment),
    RetryAt(Time),
}

impl TcpSocket {
    pub(super) fn new(
        host: HostId,
        remote: SocketAddr,
        carrier: Carrier,
        owner: Option<usize>,
    ) -> Self {
        TcpSocket {
            host,
            remote,
            carrier,
            stage: Stage::Connecting,
            owner,
            received: VecDeque::new(),
            unsent: VecDeque::new(),
            unread_bytes: 0,
            last_arrival: Time::ZERO,
            retry: None,
        }
    }

    pub(super) fn is_writable(&self) -> bool {
        self.stage == Stage::Open && self.unread_bytes < WINDOW_BYTES
    }

    pub(super) fn queue(&mut self, segment: Segment) {
        self.unread_bytes += segment.len();
        self.unsent.push_back(segment);
    }

    /// Closes the socket. A FIN follows its data, unless the connection was never established.
    pub(super) fn close(&mut self) {
        match std::mem::replace(&mut self.stage, Stage::Closed) {
            Stage::Open => self.queue(Segment::Fin),
            Stage::Connecting => self.unsent.clear(),
            Stage::Closed => {}
        }
    }

    /// Records that the peer has read a segment. Returns true if that makes the socket writable.
    pub(super) fn on_read(&mut self, segment: &Segment) -> bool {
        let was_writable = self.is_writable();
        self.unread_bytes -= segment.len();
        !was_writable && self.is_writable()
    }

    /// Tries to send the next segment. `link` is `None` during a partition.
    pub(super) fn poll_send(
        &mut self,
        now: Time,
        link: Option<&mut LinkState>,
        rtt: Duration,
    ) -> Option<Attempt> {
        if self.unsent.is_empty() || self.retry.is_some_and(|(at, _)| now < at) {
            return None;
        }
        let Some(link) = link else {
            let timeout = match (self.retry, self.stage) {
                (Some((_, RTO_MAX)), Stage::Closed) => return None,
                (Some((_, timeout)), _) => (timeout * 2).min(RTO_MAX),
                (None, Stage::Connecting) => RTO_INITIAL,
                (None, _) => rtt + RTO_MIN,
            };
            self.retry = Some((now + timeout, timeout));
            return Some(Attempt::RetryAt(now + timeout));
        };
        let segment = self.unsent.pop_front()?;
        self.retry = None;
        self.last_arrival = (self.last_arrival).max(link.carry_segment(now, segment.len(), rtt));
        Some(Attempt::Arrives(self.last_arrival, segment))
    }
}
