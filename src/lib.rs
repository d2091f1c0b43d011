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
//! Beyond `std`, [`Stream::info`] returns statistics, and [`Stream::wait_delivered`] and
//! [`Stream::close`] confirm delivery:
//!
//! ```
//! use aqueduct::{Delivered, Listener, Stream};
//! use std::io::{Read, Write};
//! use std::time::Duration;
//!
//! # fn main() -> std::io::Result<()> {
//! # let listener = Listener::bind("127.0.0.1:0")?;
//! let mut stream = Stream::connect(listener.local_addr()?)?;
//! # let (mut peer, _) = listener.accept()?;
//! stream.write_all(b"important")?;
//! # let mut buf = [0; 9];
//! # peer.read_exact(&mut buf)?;
//! stream.wait_delivered(Delivered::Read, Duration::from_secs(5))?;
//! assert_eq!(stream.info().bytes_acked, 9);
//! # Ok(())
//! # }
//! ```
//!
//! An [`Endpoint`] carries many incoming and outgoing connections on one UDP socket:
//!
//! ```
//! use aqueduct::Endpoint;
//!
//! # fn main() -> std::io::Result<()> {
//! let here = Endpoint::bind("127.0.0.1:0")?;
//! let there = Endpoint::bind("127.0.0.1:0")?;
//! let listener = there.listen()?;
//! let streams = (0..3)
//!     .map(|_| here.connect(there.local_addr()?))
//!     .collect::<Result<Vec<_>, _>>()?;
//! for stream in &streams {
//!     assert_eq!(stream.local_addr()?, here.local_addr()?);
//!     listener.accept()?;
//! }
//! # Ok(())
//! # }
//! ```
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
//! The `dual` types have no secure mode, so use TLS above them. If every peer has aqueduct but some
//! networks block UDP, use the other types with [`TcpMode::Fallback`] at both ends.
//!
//! # Before you deploy
//!
//! * The stream is **not encrypted or authenticated** unless you call [`Config::with_security`].
//! * Written data is still delivered if the process exits normally, but not if it crashes. On
//!   Windows, `main` must return; see [`ExitGuard`].
//! * `docs/DEPLOYING.md` covers deployment, and `docs/SEMANTICS.md` the differences from TCP.
//!
//! # Application API
//!
//! Applications use the types at the crate root, [`config`], [`error`] and these features:
//!
//! | Feature | Adds |
//! |---|---|
//! | `runtime` (default) | [`Stream`], [`Listener`], [`Endpoint`] and [`monitor`] |
//! | `dual` | [`dual`], whose streams and listeners also speak plain TCP |
//! | `tokio` | [`tokio`], which follows `tokio::net`, and `dual` |
//! | `futures` | The `futures-io` traits for those streams |
//! | `axum`, `hyper`, `tonic` | Adapters for these libraries, in `aqueduct::tokio` |
//! | `mio` | `aqueduct::mio`, which follows `mio::net` (Linux) |
//! | `secure` | [`secure`]: authentication and encryption, by rustls |
//! | `sim` | [`sim`], a deterministic network simulator |
//! | `sim-tokio` | [`sim::tokio`], which runs a tokio program in it. It is for `[dev-dependencies]`, because it enables tokio's `test-util` |
//! | `trace` | qlog traces, enabled by `Config::with_trace_dir` |
//! | `rpc` | [`msg`], [`detect`], [`clock`] and [`discovery`]: RPC, failure detection, logical clocks; and `tokio` |
//! | `raft` | [`raft`], your state machine on Raft, and its parts for openraft |
//! | `single-term-leader` | One leader per term in `raft` and `kv`, as the command has it. It changes the stored data |
//! | `kv` | [`kv`], a replicated key-value store |
//! | `chain` | [`chain`], chain replication with `kv` as its control plane |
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

#[cfg(all(doctest, feature = "sim-tokio"))]
#[doc = include_str!("../docs/GUIDE.md")]
struct Guide;

#[cfg(all(doctest, feature = "dual"))]
#[doc = include_str!("../docs/DEPLOYING.md")]
struct Deploying;

#[cfg(all(doctest, feature = "rpc"))]
#[doc = include_str!("../docs/RPC.md")]
struct Rpc;

#[cfg(all(doctest, feature = "runtime"))]
#[doc = include_str!("../docs/TROUBLESHOOTING.md")]
struct Troubleshooting;

#[cfg(all(doctest, feature = "secure", feature = "sim-tokio", feature = "trace"))]
#[doc = include_str!("../docs/TUTORIAL.md")]
struct Tutorial;

#[cfg(all(doctest, feature = "secure", feature = "tokio"))]
#[doc = include_str!("../docs/SECURITY.md")]
struct Security;

#[cfg(all(doctest, feature = "raft", feature = "secure"))]
#[doc = include_str!("../docs/RAFT.md")]
struct Raft;

#[cfg(all(doctest, feature = "kv", feature = "secure"))]
#[doc = include_str!("../docs/KV.md")]
struct Kv;

#[cfg(all(doctest, feature = "chain"))]
#[doc = include_str!("../docs/CHAIN.md")]
struct Chain;
