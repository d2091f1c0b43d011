//! Runs a tokio program in the simulator, on the real transport and in virtual time.
//!
//! [`Stream`] and [`Listener`] follow those of `aqueduct::tokio`, so a program changes only imports:
//!
//! ```
//! # mod aqueduct { pub use aqueduct_net::tokio; pub mod sim { pub use aqueduct_net::sim as tokio; } }
//! #[cfg(test)]
//! use aqueduct::sim::tokio::{Listener, Stream, ToSocketAddrs};
//! #[cfg(not(test))]
//! use aqueduct::tokio::{Listener, Stream, ToSocketAddrs};
//! ```
//!
//! A test creates a [`World`], links its hosts, starts a program on each server, and drives the run
//! with a client. `docs/SIMULATOR.md` has an example. Each host has a tokio runtime of its own, so
//! `tokio::spawn`, `tokio::time` and channels work unchanged. [`LogTime`] shows the host and the virtual
//! time in a log.
//!
//! # Addresses
//!
//! A host's name resolves to its IPv4 address, as in `"server:6379"`. `localhost` and the loopback
//! addresses lead to the calling host. As on Linux, a listener takes only the connections to the address
//! that it is bound to, unless that is `0.0.0.0` or `::`.
//!
//! # Time
//!
//! A host's timers fire in the order of their deadlines, and its tasks see the exact time of each. But tokio does
//! not tell when its next timer is due, so the world looks at an idle host at growing intervals. What a timer's
//! task sends, or does to another host, can therefore be late by 2% of the time for which all tasks of its host
//! had been waiting. After a sleep of a round duration, such as 250 ms or 5 s, it is on time. A task that
//! another host wakes through a shared channel runs before the timers that are still unnoticed.
//!
//! `tokio::time::Instant` begins at the system's time, and never goes back on a host. Between hosts it agrees
//! to within a millisecond, and one more for each restart at the very time that a task has run. But no clock
//! begins before the system's, so a host is ahead if you restart or add it while the run is slower than real time.
//!
//! Computing takes no time, except that a host whose tasks never wait gets 1,024 polls for each millisecond.
//! As on tokio's paused clock, a sleep of zero at a whole millisecond does not wait, so a loop of those is slow to simulate.
//!
//! Virtual time stops while `spawn_blocking` or `tokio::fs` works. The run fails if that lasts
//! for 30 s of real time at one instant. [`World::set_blocking_wait`] changes that limit, or makes
//! time ignore blocking work, as it ignores other threads.
//!
//! # What a seed does not control
//!
//! A seed decides what the network does. Two runs still differ if the program, or a library such as tonic,
//! depends on one of these. `AQUEDUCT_REPEAT=1` [shows](aqueduct_sim::twice) whether it does.
//!
//! * `select!` without `biased`, if several branches are ready. `watch` channels and `StreamMap` are
//!   random too. The seed controls them only in a build with `RUSTFLAGS="--cfg tokio_unstable"`.
//! * The wall clock and `std::time::Instant`. A hyper server reads the wall clock for its `Date` header,
//!   unless the response has one.
//! * The order of a `HashMap`, or other random numbers of the program's own.
//! * Threads, and the order in which blocking tasks end.
//! * The keys of secure mode. The timing repeats, but the encrypted bytes do not.
//!
//! # Differences from `aqueduct::tokio`
//!
//! * These types work only in the tasks of their world. Virtual time does not wait for real sockets.
//! * Every write is sent at once, as with `nodelay`.
//! * The addresses of a connect are tried in sequence.
//! * There is no `Endpoint`, `Socket` or monitor, and no conversion to blocking types. The adapters for
//!   axum, hyper and tonic have the same names and features.
//! * A task may wait for a signal on the first 16 hosts that run one. The world sends none.

mod addresses;
mod listener;
mod log;
mod network;
mod options;
mod ports;
mod process;
mod stream;
mod world;

// These files are written against the methods that both kinds of stream have.
#[cfg(feature = "axum")]
#[allow(clippy::duplicate_mod, reason = "`super::Stream` is another type here")]
#[path = "tokio/axum.rs"]
mod axum;
#[cfg(feature = "hyper")]
#[allow(clippy::duplicate_mod, reason = "`super::Stream` is another type here")]
#[path = "tokio/hyper.rs"]
mod hyper;
#[allow(clippy::duplicate_mod, reason = "`super::Stream` is another type here")]
#[path = "tokio/owned.rs"]
mod owned;
#[allow(clippy::duplicate_mod, reason = "`super::Stream` is another type here")]
#[path = "tokio/readiness.rs"]
mod readiness;
#[allow(clippy::duplicate_mod, reason = "`super::Stream` is another type here")]
#[path = "tokio/split.rs"]
mod split;
#[cfg(feature = "tonic")]
#[allow(clippy::duplicate_mod, reason = "`super::Stream` is another type here")]
#[path = "tokio/tonic.rs"]
mod tonic;

pub use addresses::{ToSocketAddrs, lookup_host};
#[cfg(feature = "hyper")]
pub use hyper::Connector;
pub use listener::Listener;
pub use log::LogTime;
pub use network::with_sim;
pub use owned::{OwnedReadHalf, OwnedWriteHalf, ReuniteError};
pub use split::{ReadHalf, WriteHalf};
pub use stream::Stream;
#[cfg(feature = "tonic")]
pub use tonic::{Incoming, WithPeerInfo};
pub use world::World;

#[cfg(feature = "axum")]
#[doc(no_inline)]
pub use crate::tokio::PeerAddr;
#[cfg(any(feature = "axum", feature = "tonic"))]
#[doc(no_inline)]
pub use crate::tokio::PeerInfo;

/// The halves of a stream, at the paths that they have in `tokio::net::tcp`.
pub mod tcp {
    pub use super::owned::{OwnedReadHalf, OwnedWriteHalf, ReuniteError};
    pub use super::split::{ReadHalf, WriteHalf};
}
