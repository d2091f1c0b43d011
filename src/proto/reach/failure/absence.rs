//! The reports that a peer is not there.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::error::{CloseReason, Unreachable};
use crate::reach::context::{Action, Context};

/// An unauthenticated report that a peer is not there.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Absence {
    /// The peer's host sent ICMP port unreachable for an open connection.
    PortClosed,
    /// The peer sent UNKNOWN.
    Forgotten,
    /// Another process sent UNKNOWN, and a search has yet to tell whether the peer is still there.
    Displaced,
    /// A connect was refused.
    Refused,
    /// A connect met a routing error.
    Unreachable(Unreachable),
}

impl Absence {
    pub(crate) fn is_unknown(self) -> bool {
        matches!(self, Absence::Forgotten | Absence::Displaced)
    }

    /// Fails the connection. After the peer's FIN, its absence only means that it has stopped
    /// reading.
    pub(in crate::reach) fn fail(self, cx: &mut Context<'_>) {
        cx.actions.push(Action::Fail(match self {
            Absence::Refused => CloseReason::Refused,
            Absence::Unreachable(error) => CloseReason::Unreachable(error),
            _ if cx.is.inbound.is_complete => CloseReason::ReadSideGone,
            Absence::PortClosed => CloseReason::Gone,
            Absence::Forgotten | Absence::Displaced => CloseReason::Forgotten,
        }));
    }
}

/// Identifies the remote endpoint to which an [`Absence`] applies.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum PeerId {
    /// The destination of a connect.
    Address(SocketAddr),
    /// The peer's IP address and INCARNATION. The latter is public, so it is not enough by itself.
    Incarnation(IpAddr, u64),
}
