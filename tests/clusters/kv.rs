//! Tests of the replicated store: openraft's storage suite, and clusters on loopback, in separate
//! processes and in virtual time.
//!
//! Two checkers must agree that each client history is linearizable: `porcupine-rs`, which uses the
//! search of Wing, Gong and Lowe, and our own, which tracks all possible states in one pass.

mod backups;
mod clients;
pub(crate) mod cluster;
mod conformance;
mod contention;
mod deposed;
mod foundings;
mod goodput;
mod histories;
mod list;
mod members;
mod operations;
mod overload;
mod processes;
mod recovery;
mod removal;
mod routing;
mod scripted;
pub(crate) mod sim;
mod store;
mod stored;
mod tcp;
mod wrong_data;

use aqueduct_clusters::{faulty_disk, history, linearizability, mode, register};

use crate::{block_on, identity};
