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
//! * [`Lamport`] is one counter. If event A happened before event B, A has the smaller value. A
//!   smaller value does not prove that order. [`Stamp`] adds the process name for a total order.
//! * [`VectorClock`] has a counter per process. A's clock is smaller than B's exactly when A
//!   happened before B, so concurrent events are unordered. [`OwnClock`] is the thread-safe vector
//!   clock of this process.
//!
//! Both kinds trust the timestamps from peers, up to the limits [`STAMP_MAX`] and [`ENTRIES_MAX`].

mod lamport;
mod own;
mod vector;

pub use lamport::{Lamport, STAMP_MAX, Stamp, StampError};
pub use own::OwnClock;
pub use vector::{ClockError, ENTRIES_MAX, VectorClock};

#[cfg(test)]
mod tests;
