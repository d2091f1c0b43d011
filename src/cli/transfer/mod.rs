//! Sends and receives files, with resume and SHA-256 verification.
//!
//! `send` and `receive` are the two sides, and `protocol` is their wire format. `source` lists what
//! to send, and `incoming` reads it from one stream. `inbox` is the receiving directory, `name` and
//! `part` are its file names and partial files, and `commit` makes received files durable.

use std::time::Duration;

mod commit;
pub(crate) mod digest;
pub(crate) mod failure;
mod idle;
pub(crate) mod inbox;
mod incoming;
mod name;
mod part;
mod protocol;
pub(crate) mod receive;
pub(crate) mod report;
pub(crate) mod send;
pub(crate) mod source;

/// A sender that is silent for this long has missed keep-alive probes. It keeps its connection,
/// until another sender needs its file or its place.
const SILENCE: Duration = Duration::from_secs(5);
/// The reset code for a sender that the receiver has no place for.
const NO_PLACE: u16 = 257;
/// The reset code for a stream whose peer needs nothing more from it, and has probably exited.
const ABANDONED: u16 = 256;
