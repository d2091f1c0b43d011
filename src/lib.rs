//! A reliable byte stream over UDP, usable in place of `TcpStream`.
//!
//! Handshake, retransmission, flow control and congestion control run in your process. The API
//! follows `std::net`, so porting a program changes one import at each end:
//!
//! ```
//! use aqueduct::{Listener as TcpListener, Stream as TcpStream};
//! use std::io::{Read, Write};
//!
//! # fn main() -> std::io::Result<()> {
//! let listener = TcpListener::bind("127.0.0.1:0")?;
//! let mut stream = TcpStream::connect(listener.local_addr()?)?;
//! let (mut peer, _) = listener.accept()?;
//!
//! stream.write_all(b"over the valley")?;
//! stream.shutdown(std::net::Shutdown::Write)?;
//!
//! let mut arrived = String::new();
//! peer.read_to_string(&mut arrived)?;
//! assert_eq!(arrived, "over the valley");
//! # Ok(())
//! # }
//! ```
//!
//! Beyond `std`, [`Stream::close`] and [`Stream::wait_delivered`] confirm delivery, [`Stream::info`]
//! returns statistics, and an [`Endpoint`] carries many connections on one socket. The manual is in the
//! directory `docs/` of the repository and of this crate's package, and the README is its index.
//!
//! # Which `Stream` to choose
//!
//! Choose by the TCP type that you would otherwise use. Each module also has a `Listener`, and the
//! two ends of a connection may use different types.
//!
//! | In place of | If | Use | Feature |
//! |---|---|---|---|
//! | `std::net::TcpStream` | Every peer has aqueduct | [`aqueduct::Stream`](Stream) | Default |
//! | | Some peers have only TCP | [`aqueduct::dual::Stream`](dual::Stream) | `dual` |
//! | `tokio::net::TcpStream` | Every peer has aqueduct | [`aqueduct::tokio::Stream`](crate::tokio::Stream) | `tokio` |
//! | | Some peers have only TCP | [`aqueduct::dual::tokio::Stream`](dual::tokio::Stream) | `tokio` |
//! | `mio::net::TcpStream` | Every peer has aqueduct | `aqueduct::mio::Stream` (Linux) | `mio` |
//!
//! A `dual` stream is either aqueduct or ordinary TCP, for a gradual rollout. It has no secure mode, so use
//! TLS above it. If every peer has aqueduct but some networks block UDP, use the other types with
//! [`TcpMode::Fallback`] at both ends. That carries aqueduct's own packets over TCP while UDP fails.
//!
//! # Which timeout to set
//!
//! **Most programs need only [`Config::with_peer_timeout`].** Without it, a connection that has nothing
//! to send waits forever for a host that has lost power, as with TCP.
//!
//! | To limit | Set | Default |
//! |---|---|---|
//! | How long a dead peer goes unnoticed | [`Config::with_peer_timeout`] | None |
//! | A connect | [`Config::with_connect_timeout`] | 20 s |
//! | One read or write, also if the peer is alive | [`Stream::set_read_timeout`], [`Stream::set_write_timeout`] | None |
//! | The wait for undelivered data at exit | [`set_exit_drain`] | Up to 75 s without progress |
//!
//! The user timeout and keep-alive are TCP's, for ported programs. The idle timeout closes unused
//! connections, and the idle probe and the unreachable timeout rarely need a change.
//!
//! # Before you deploy
//!
//! * The stream is **not encrypted or authenticated** unless you call [`Config::with_security`].
//! * Written data is still delivered if the process exits normally, but not if it is killed. On
//!   Windows, `main` must return; see [`ExitGuard`].
//! * The library starts threads and registers a hook at exit. `docs/reference/EMBEDDING.md` lists all that
//!   it adds to a process, and `docs/SEMANTICS.md` the differences from TCP.
//!
//! # Features
//!
//! The default feature `runtime` has the blocking API and [`monitor`]. Each of the modules [`tokio`], [`dual`],
//! `mio`, [`secure`], [`sim`], `trace`, [`raft`], [`kv`] and [`chain`] needs the feature of its name.
//! [`msg`], [`detect`], [`clock`] and [`discovery`] need `rpc`. `docs/GUIDE.md` has the table of all features.
//!
//! Custom drivers, congestion controllers and fuzzers use the modules in [`protocol`].

#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    not(all(feature = "chain", feature = "secure", feature = "sim-tokio")),
    allow(
        rustdoc::broken_intra_doc_links,
        reason = "this page links to every feature"
    )
)]

#[cfg(feature = "chain")]
#[doc(inline)]
pub use aqueduct_chain as chain;
#[cfg(feature = "kv")]
#[doc(inline)]
pub use aqueduct_kv as kv;
#[cfg(feature = "dual")]
#[doc(inline)]
pub use aqueduct_net::dual;
#[cfg(all(feature = "mio", target_os = "linux"))]
#[doc(inline)]
pub use aqueduct_net::mio;
#[cfg(feature = "tokio")]
#[doc(inline)]
pub use aqueduct_net::tokio;
#[cfg(feature = "runtime")]
#[doc(inline)]
pub use aqueduct_net::{
    CloseError, Closed, Delivered, Endpoint, EndpointBuilder, ExitGuard, Incoming, Listener,
    Report, Stream, StreamError, drain, monitor, set_exit_drain,
};
#[cfg(feature = "trace")]
#[doc(inline)]
pub use aqueduct_proto::trace;
#[doc(inline)]
pub use aqueduct_proto::{
    BusyPoll, CloseReason, Config, Congestion, EcnState, EndpointConfig, Info, Keepalive, TcpMode,
    TcpState, Transport,
};
#[doc(inline)]
pub use aqueduct_proto::{config, error};
// The examples of 0.4.0 use these paths. The reference lists the modules in `protocol`.
#[doc(hidden)]
pub use aqueduct_proto::{congestion, connection, crypto, drive, endpoint, limits, time, wire};
#[cfg(feature = "raft")]
#[doc(inline)]
pub use aqueduct_raft as raft;
#[cfg(feature = "rpc")]
#[doc(inline)]
pub use aqueduct_rpc::{clock, detect, discovery, msg};
#[cfg(feature = "secure")]
#[doc(inline)]
pub use aqueduct_secure as secure;

pub mod protocol {
    //! The sans-I/O core, for custom drivers, congestion controllers and fuzzers. Most applications
    //! do not need it.
    //!
    //! A custom driver uses [`drive`], as aqueduct's own do. A later release may change any item here
    //! that neither the manual nor an example names.
    #[doc(inline)]
    pub use aqueduct_proto::{congestion, connection, crypto, drive, endpoint, limits, time, wire};
}

#[cfg(feature = "sim")]
pub mod sim {
    //! A deterministic network simulator that runs the real protocol in virtual time.
    //!
    //! A [`Sim`] has hosts, [`Link`]s between them, and an [`App`] on each end of a connection. With the
    //! feature `sim-tokio`, the module `tokio` runs async programs on those hosts instead.
    #[cfg(feature = "sim-tokio")]
    #[doc(inline)]
    pub use aqueduct_net::sim as tokio;
    #[doc(inline)]
    pub use aqueduct_sim::*;
}

// The Rust blocks of these pages are doctests. rustdoc only type-checks a block that is marked
// `no_run,standalone_crate`, which saves the time to generate its code.
#[cfg(all(doctest, feature = "runtime"))]
#[doc = include_str!("../README.md")]
struct Readme;

#[cfg(all(doctest, feature = "tokio"))]
#[doc = include_str!("../docs/GUIDE.md")]
struct Guide;

#[cfg(all(doctest, feature = "runtime"))]
#[doc = include_str!("../docs/FEEDS.md")]
struct Feeds;

#[cfg(all(doctest, feature = "sim-tokio", feature = "trace"))]
#[doc = include_str!("../docs/SIMULATOR.md")]
struct Simulator;

#[cfg(all(doctest, feature = "rpc"))]
#[doc = include_str!("../docs/cluster/RPC.md")]
struct Rpc;

#[cfg(all(doctest, feature = "runtime"))]
#[doc = include_str!("../docs/TROUBLESHOOTING.md")]
struct Troubleshooting;

#[cfg(all(doctest, feature = "runtime", feature = "secure"))]
#[doc = include_str!("../docs/TUTORIAL.md")]
struct Tutorial;

#[cfg(all(doctest, feature = "secure", feature = "tokio"))]
#[doc = include_str!("../docs/SECURITY.md")]
struct Security;

#[cfg(all(doctest, feature = "raft", feature = "secure"))]
#[doc = include_str!("../docs/cluster/RAFT.md")]
struct Raft;

#[cfg(all(doctest, feature = "raft"))]
#[doc = include_str!("../docs/cluster/OPERATIONS.md")]
struct Operations;

#[cfg(all(doctest, feature = "kv", feature = "secure"))]
#[doc = include_str!("../docs/cluster/KV.md")]
struct Kv;

#[cfg(all(doctest, feature = "chain"))]
#[doc = include_str!("../docs/cluster/CHAIN.md")]
struct Chain;
