//! Items for the other crates of this project. They are not part of the public API.
//!
//! [`Replica`], [`Chain::next_step`](crate::Chain::next_step) and [`Watchdog`] are the sans-I/O
//! protocol, which the simulations drive.

pub use crate::history::{Offer, Overlap};
pub use crate::machine::{Outcome, State, Write};
pub use crate::membership::{Candidate, Stamp, Step, Wait};
pub use crate::replica::{Ack, Append, Mark, Plan, Read, Rejection, Replica};
pub use crate::snapshot::Snapshot;
pub use crate::watchdog::{Fault, Watchdog};
pub use crate::wire::{Frame, FrameBuffer, Upward};
use crate::{ChainNode, NodeConfig, StateMachine};

/// Returns the proof of a running member that has cancelled
/// [`NodeConfig::recover`], if there was one.
pub fn recovery_cancelled<S: StateMachine>(node: &ChainNode<S>) -> Option<String> {
    node.recovery_cancelled()
}

/// Sets the number of connections at which the node refuses clients, for tests.
pub fn limit_connections(config: &mut NodeConfig, connections: usize) {
    config.connections = connections;
}
