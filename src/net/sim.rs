//! Runs a tokio program in the simulator, on the real transport and in virtual time.
//!
//! [`Stream`] and [`Listener`] follow those of `aqueduct::tokio`, so a program changes one import:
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
//! with a client. `docs/GUIDE.md` has an example. Each host has a tokio runtime of its own, so
//! `tokio::spawn`, `tokio::time` and channels work unchanged.
//!
//! # Addresses
//!
//! A host's name resolves to its IPv4 address, as in `"server:6379"`. `localhost` and the loopback
//! addresses lead to the calling host. As on a real host, other hosts can reach a listener only if it
//! is bound to `0.0.0.0`, `::` or the host's own address.
//!
//! # Time
//!
//! Computing takes no time, except that a host whose tasks never wait gets 1,024 polls for each
//! millisecond. tokio does not tell when its next timer is due, so the world looks at an idle host at
//! growing intervals. A timer can therefore be late by 2% of the time for which all tasks of its host have
//! been waiting. So can a task that another host wakes through a shared channel. A sleep of a round
//! duration, such as 250 ms or 5 s, is exact if nothing else happens on its host.
//!
//! # What a seed does not control
//!
//! A seed repeats a run exactly, unless the program depends on one of these:
//!
//! * The wall clock and `std::time::Instant`. Use `tokio::time::Instant`. A hyper server reads the wall clock
//!   for its `Date` header, unless the response has one.
//! * The order of a `HashMap`, or other random numbers of the program's own.
//! * `select!` without `biased`, if several branches are ready. `watch` channels and `StreamMap` are
//!   random too.
//! * Threads, including those of `spawn_blocking` and `tokio::fs`. Virtual time does not wait for them.
//! * The keys of secure mode. The timing repeats, but the encrypted bytes do not.
//!
//! # Differences from `aqueduct::tokio`
//!
//! * These types work only in the tasks of their world, and real sockets do not work there.
//! * Every write is sent at once, as with `nodelay`.
//! * The addresses of a connect are tried in sequence.
//! * There is no `Endpoint`, `Socket`, `Connector` or monitor, and no conversion to blocking types.

mod addresses;
#[cfg(feature = "axum")]
mod axum;
mod listener;
mod network;
mod options;
mod process;
mod stream;
mod world;

// These files are written against the methods that both kinds of stream have.
#[allow(clippy::duplicate_mod, reason = "`super::Stream` is another type here")]
#[path = "tokio/owned.rs"]
mod owned;
#[allow(clippy::duplicate_mod, reason = "`super::Stream` is another type here")]
#[path = "tokio/readiness.rs"]
mod readiness;
#[allow(clippy::duplicate_mod, reason = "`super::Stream` is another type here")]
#[path = "tokio/split.rs"]
mod split;

pub use addresses::{ToSocketAddrs, lookup_host};
pub use listener::Listener;
pub use network::with_sim;
pub use owned::{OwnedReadHalf, OwnedWriteHalf, ReuniteError};
pub use split::{ReadHalf, WriteHalf};
pub use stream::Stream;
pub use world::World;

/// The halves of a stream, at the paths that they have in `tokio::net::tcp`.
pub mod tcp {
    pub use super::owned::{OwnedReadHalf, OwnedWriteHalf, ReuniteError};
    pub use super::split::{ReadHalf, WriteHalf};
}
