//! Items for the other crates of this project. They are not part of the public API.
//!
//! [`Replica`], [`Chain::next_step`](crate::Chain::next_step) and [`Watchdog`] are the sans-I/O
//! protocol, which the simulations drive.

use crate::NodeConfig;
pub use crate::control::StoredWatermark;
pub use crate::history::{Offer, Overlap};
pub use crate::machine::{Outcome, State, Write};
pub use crate::membership::{Candidate, Evidence, Inventory, Stamp, Step, Wait, Watermark};
pub use crate::node::Problem;
pub use crate::replica::{Ack, Append, Auditor, Mark, Plan, Read, Rejection, Replica};
pub use crate::snapshot::Snapshot;
pub use crate::value::decode as decode_value;
pub use crate::watchdog::{Fault, Watchdog};
pub use crate::wire::{Frame, FrameBuffer, Upward};

/// Sets the number of connections at which the node refuses clients, for tests.
pub fn limit_connections(config: &mut NodeConfig, connections: usize) {
    config.connections = connections;
}
