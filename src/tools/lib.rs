//! The code that the `aqueduct` command shares with the examples. It has no stable API.
//!
//! It needs neither a C compiler nor an async runtime, so that the examples build quickly.

#![doc(hidden)]
#![expect(missing_debug_implementations, reason = "not offered to users")]

pub mod clients;
pub mod explain;
pub mod interrupt;
pub mod keys;
pub mod logging;
#[cfg(feature = "plot")]
pub mod plot;
pub mod transfer;
pub mod transport;
pub mod units;
