//! Logical clocks, which order events without synchronized time.
//!
//! ```text
//!   process A   a1 ----------- a2 (send) --------------------- a3
//!                                \
//!   process B          b1 -------- b2 (receive) --- b3
//!
//!   a1 happened before b3, because a path leads from one to the other.
//!   a3 and b1 are concurrent, because no path connects them.
//! ```
//!
//! * [`Lamport`] is one counter. An event that happened before another has a smaller value, but not
//!   conversely. [`Stamp`] adds the process name for a total order.
//! * [`VectorClock`] has a counter per process. One is smaller exactly when its event happened
//!   before, and concurrent events are unordered. [`OwnClock`] is the thread-safe clock of this
//!   process.
//!
//! Both trust their peers, within [`STAMP_MAX`] and [`ENTRIES_MAX`].

mod lamport;
mod own;
mod vector;

pub use lamport::{Lamport, STAMP_MAX, Stamp, StampError};
pub use own::OwnClock;
pub use vector::{ClockError, ENTRIES_MAX, VectorClock};

#[cfg(test)]
mod tests;
