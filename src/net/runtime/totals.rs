//! Sums over connections.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use aqueduct_proto::connection::{Info, UdpTraffic};
use aqueduct_proto::error::CloseReason;
use aqueduct_proto::wire::Transport;

/// How a connection has ended.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum CloseKind {
    /// Both sides have closed it.
    Normal,
    /// The peer has refused the connect.
    Refused,
    /// A connect, user, keep-alive or idle timeout has expired.
    TimedOut,
    /// The peer's host or network was reported unreachable.
    Unreachable,
    /// The peer has reset it.
    Reset,
    /// The peer's process has ended or restarted.
    Gone,
    /// This side has reset it, or has dropped it with unread data.
    Aborted,
    /// It was stalled while the memory budget was exhausted.
    Evicted,
    /// A key was refused, or the TLS handshake has failed.
    Security,
    /// The peer has violated the protocol, or the event loop has stopped.
    Other,
}

impl CloseKind {
    /// Every kind.
    pub const ALL: &[CloseKind] = &[
        Self::Normal,
        Self::Refused,
        Self::TimedOut,
        Self::Unreachable,
        Self::Reset,
        Self::Gone,
        Self::Aborted,
        Self::Evicted,
        Self::Security,
        Self::Other,
    ];

    /// Returns a name in snake case, for a label in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::Refused => "refused",
            Self::TimedOut => "timed_out",
            Self::Unreachable => "unreachable",
            Self::Reset => "reset",
            Self::Gone => "gone",
            Self::Aborted => "aborted",
            Self::Evicted => "evicted",
            Self::Security => "security",
            Self::Other => "other",
        }
    }

    pub(crate) fn of(failure: Option<CloseReason>) -> CloseKind {
        use CloseReason::*;
        match failure {
            None | Some(Ended) => Self::Normal,
            Some(Refused | Unsupported(_) | Version | OtherServer) => Self::Refused,
            Some(
                ConnectTimedOut { .. }
                | Unconfirmed { .. }
                | TimedOut { .. }
                | KeepAlive { .. }
                | Idle { .. },
            ) => Self::TimedOut,
            Some(Unreachable(_)) => Self::Unreachable,
            Some(Reset(_) | ReadSideGone) => Self::Reset,
            Some(Forgotten | Gone) => Self::Gone,
            Some(Aborted(_) | Discarded) => Self::Aborted,
            Some(Resources(_)) => Self::Evicted,
            Some(Secure(_)) => Self::Security,
            Some(_) => Self::Other,
        }
    }
}

/// Sums over a set of connections. The `usize` fields describe the present. The `u64` fields include
/// the connections that have closed, and never decrease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Totals {
    /// Open connections over UDP. This includes handshakes, and dropped streams that still deliver.
    pub over_udp: usize,
    /// Open connections on the TCP fallback.
    pub over_tcp: usize,
    /// Connections that wait for `accept`.
    pub accept_queue: usize,
    /// The bytes in stream buffers. A listener shares them with its endpoint.
    pub memory: usize,
    /// The limit on `memory`. For the process, it is the sum of all budgets.
    pub memory_budget: usize,
    /// Incoming connections that have completed their handshake.
    pub accepted: u64,
    /// Stream bytes sent at least once.
    pub bytes_sent: u64,
    /// Stream bytes received in order.
    pub bytes_received: u64,
    /// Stream bytes retransmitted.
    pub bytes_retransmitted: u64,
    /// All UDP traffic. This includes the packets that belong to no connection, such as a listener's
    /// SYNs and SYNACKs.
    pub udp: UdpTraffic,
    /// Numbered packets sent.
    pub packets_sent: u64,
    /// Packets declared lost.
    pub packets_lost: u64,
    /// Moves to another port, address or transport.
    pub failovers: u64,
    closed: BTreeMap<CloseKind, u64>,
}

impl Totals {
    /// Returns the number of open connections.
    pub fn open(&self) -> usize {
        self.over_udp + self.over_tcp
    }

    /// Returns how many connections have ended in this way.
    pub fn closed(&self, kind: CloseKind) -> u64 {
        self.closed.get(&kind).copied().unwrap_or(0)
    }

    pub(crate) fn add_open(&mut self, info: &Info) {
        match info.transport == Transport::Tcp {
            true => self.over_tcp += 1,
            false => self.over_udp += 1,
        }
        self.add_traffic(info);
    }

    pub(crate) fn add_closed(&mut self, info: &Info, kind: CloseKind) {
        *self.closed.entry(kind).or_default() += 1;
        self.add_traffic(info);
    }

    fn add_traffic(&mut self, info: &Info) {
        self.bytes_sent += info.bytes_sent;
        self.bytes_received += info.bytes_received;
        self.bytes_retransmitted += info.bytes_retransmitted;
        self.udp += info.udp;
        self.packets_sent += info.packets_sent;
        self.packets_lost += info.packets_lost;
        self.failovers += u64::from(info.failovers);
    }

    /// Adds the counts of `past` that never decrease.
    pub(crate) fn add_counts(&mut self, past: &Totals) {
        self.accepted += past.accepted;
        self.bytes_sent += past.bytes_sent;
        self.bytes_received += past.bytes_received;
        self.bytes_retransmitted += past.bytes_retransmitted;
        self.udp += past.udp;
        self.packets_sent += past.packets_sent;
        self.packets_lost += past.packets_lost;
        self.failovers += past.failovers;
        for (kind, count) in &past.closed {
            *self.closed.entry(*kind).or_default() += count;
        }
    }
}

/// Which side has opened a connection.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Direction {
    /// The peer has connected to a listener.
    Incoming,
    /// This side has connected.
    Outgoing,
}

impl Direction {
    pub(crate) const BOTH: &[Direction] = &[Direction::Incoming, Direction::Outgoing];
}

/// The counts of a shard that no open connection holds. Clones share them, and outlive the shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct History(Arc<Mutex<[Totals; 2]>>);

impl History {
    /// Calls `act`, which must take no lock.
    pub(crate) fn with(&self, direction: Direction, act: impl FnOnce(&mut Totals)) {
        act(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner)[direction as usize]);
    }

    pub(crate) fn add_to(&self, totals: &mut Totals, directions: &[Direction]) {
        for direction in directions {
            self.with(*direction, |past| totals.add_counts(past));
        }
    }
}
