//! The sans-I/O protocol core of aqueduct.
//!
//! This crate opens no socket, reads no clock and takes all randomness from a seed, so the same
//! code runs on sockets, in the simulator and under a fuzzer. [`connection`] is the state machine
//! of one connection, [`endpoint`] routes packets to connections, and [`drive`] connects both to
//! sockets.
//!
//! Its only I/O is for qlog traces: with the `trace` feature, it creates and writes their files if
//! the configuration asks for them.
//!
//! Applications depend on the `aqueduct` crate, which re-exports these modules.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(not(test), warn(clippy::as_conversions))]

mod backoff;
pub mod config;
pub mod congestion;
pub mod connection;
pub mod crypto;
pub mod drive;
pub mod endpoint;
pub mod error;
#[cfg_attr(not(fuzzing), expect(unreachable_pub, reason = "`fuzzing` exports it"))]
mod fec;
#[cfg(fuzzing)]
pub mod fuzzing;
mod handshake;
#[doc(hidden)]
pub mod internal;
mod keys;
pub mod limits;
mod log;
mod random;
mod range_set;
mod reach;
mod recovery;
mod stream;
pub mod time;
mod timers;
// Drivers hold a `Tracer` with or without the feature.
#[cfg_attr(not(feature = "trace"), doc(hidden))]
pub mod trace;
pub mod wire;

pub use config::{BusyPoll, Config, EndpointConfig, Keepalive, TcpMode};
pub use congestion::Congestion;
pub use connection::{EcnState, Info, TcpState};
pub use error::CloseReason;
pub use wire::Transport;
