//! [`Problem`]: what keeps a replica from serving, as its own process sees it.

use crate::membership::Wait;
use crate::watchdog::Fault;

/// The kind of a [`NodeStatus::problem`](crate::NodeStatus::problem), whose text may have changing
/// details. Only that text crosses the wire.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Problem {
    /// A call to the control plane has failed.
    Control,
    /// The lease could not be renewed in time.
    Lapsed,
    /// The watchdog suspects a neighbor or the disk.
    Fault(Fault),
    /// The replica has left by itself.
    Left,
    /// The replica and the tail cannot reach each other.
    Unreachable,
    /// The membership does not let the replica join or restart the chain yet.
    Wait(Wait),
    /// The members' states differ.
    OtherState,
    /// The directory is from an earlier chain of this name, so the replica has stopped.
    EarlierChain,
}
