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
//! # Before you deploy
//!
//! * The stream is **not encrypted or authenticated**.
//! * **Delivery stops when the process ends.** See [`drain`].
//! * `docs/GUIDE.md` covers deployment, and `docs/SEMANTICS.md` lists the differences from TCP.
//!
//! # Application API
//!
//! Applications use the types at the crate root, [`config`], [`error`] and these features:
//!
//! | Feature | Adds |
//! |---|---|
//! | `runtime` (default) | [`Stream`], [`Listener`] and [`Endpoint`] |
//! | `tokio` | `aqueduct::tokio`, which follows `tokio::net` |
//! | `futures` | The `futures-io` traits for those streams |
//! | `axum`, `hyper`, `tonic` | Adapters for these libraries, in `aqueduct::tokio` |
//! | `mio` | `aqueduct::mio`, which follows `mio::net` (Linux) |
//! | `sim` | `aqueduct::sim`, a deterministic network simulator |
//! | `trace` | qlog traces, enabled by `Config::with_trace_dir` |
//! | `rpc` | `aqueduct::{msg, detect, clock, discovery}`: RPC, failure detection, logical clocks |
//! | `raft` | `aqueduct::raft`, a log store and network for openraft (Rust 1.90) |
//! | `kv` | `aqueduct::kv`, a replicated key-value store (Rust 1.90) |
//!
//! # Protocol internals
//!
//! The sans-I/O core is public for custom drivers, controllers and fuzzers: [`connection`],
//! [`endpoint`], [`wire`], [`stream`], [`recovery`], [`congestion`], [`range_set`], [`limits`] and
//! [`time`]. Most applications do not need these modules.

#![cfg_attr(docsrs, feature(doc_cfg))]

//! A reliable byte stream over UDP, usable in place of `TcpStream`.
//!
//! An aqueduct carries a steady stream over uneven ground; this one carries it over datagrams that are
//! lost, doubled and reordered. What TCP does in the kernel is a library here: three-way handshake,
//! sequence numbers and checksums, retransmission on timers, flow control, congestion control, TIME_WAIT,
//! all in user space on real UDP sockets.
//!
//! # Using it
//!
//! The blocking face has the names and the semantics of `std::net`. A program that says
//! `use std::net::{TcpListener, TcpStream}` runs over aqueduct when that line becomes:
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
//! What `TcpStream` cannot say, [`Stream`] can: [`Stream::info`] shows the round trip, the losses, and what the
//! peer's application has not read; [`Stream::wait_delivered`] waits until it has; [`Stream::close`] says
//! whether everything arrived.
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
//! One [`Endpoint`] carries many connections, both ways, over one UDP socket:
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
//! # What to know before
//!
//! * The stream is **not encrypted**: treat it as you treat TCP.
//! * **At process exit nobody retransmits for you.** The end of the main thread waits a little, if it ever
//!   used a stream itself; in any other case call [`drain`] before the process ends.
//! * Every difference from kernel TCP stands in `docs/SEMANTICS.md`.
//!
//! # How it is made
//!
//! Programs use the types at the root, [`config`], [`error`], and the modules of the features below: those stay stable.
//!
//! The core is public for those who want to drive or test it: one connection ([`connection`]) and one socket's worth of them
//! ([`endpoint`], a machine without a socket, not [`Endpoint`]), made of [`wire`] (bytes), [`stream`] (the byte stream),
//! [`recovery`] (packets) and [`congestion`]. It does no I/O, reads no clock, and draws no randomness of its own; the same
//! core runs on sockets, in the simulator, and under a fuzzer.
//!
#![cfg_attr(
    feature = "sim",
    doc = "The simulator, [`sim`], runs whole networks of endpoints in virtual time, with faults and a seed."
)]
//!
//! # Features
//!
//! | feature | default | adds |
//! |---|---|---|
//! | `runtime` | yes | sockets and threads: [`Stream`], [`Listener`], [`Endpoint`] |
//! | `sim` | no | the simulator |
//! | `trace` | no | traces of connections as qlog: `Config::with_trace_dir` |
//! | `rpc` | no | the layers above the stream: logical clocks (`clock`), failure detection (`detect`), messages and calls (`msg`) |
//! | `kv` | no | `aqueduct::kv`: a replicated key-value store on Raft (needs rustc 1.90) |
//! | `raft` | no | `aqueduct::raft`: a log store and a network for openraft (needs rustc 1.90) |
//! | `tokio` | no | `aqueduct::tokio`: the same streams in the shape of `tokio::net`, driven by tokio's reactor |
//! | `futures` | no | the traits of `futures-io` on those streams |
//! | `axum`, `hyper`, `tonic` | no | what these need to serve and to connect over them |
//! | `mio` | no | `aqueduct::mio`: streams and listeners for an event loop on mio (Linux) |

#[cfg(feature = "kv")]
#[doc(inline)]
pub use aqueduct_kv as kv;
#[cfg(all(feature = "mio", target_os = "linux"))]
#[doc(inline)]
pub use aqueduct_net::mio;
#[cfg(feature = "tokio")]
#[doc(inline)]
pub use aqueduct_net::tokio;
#[cfg(feature = "runtime")]
#[doc(inline)]
pub use aqueduct_net::{
    CloseError, Closed, Delivered, Endpoint, EndpointBuilder, Incoming, Listener, Report, Stream,
    StreamError, drain, set_exit_drain,
};
#[cfg(feature = "trace")]
#[doc(inline)]
pub use aqueduct_proto::trace;
#[doc(inline)]
pub use aqueduct_proto::{
    BusyPoll, CloseReason, Config, Congestion, EndpointConfig, Info, Keepalive, TcpState,
};
#[doc(inline)]
pub use aqueduct_proto::{
    config, congestion, connection, endpoint, error, limits, range_set, recovery, stream, time,
    wire,
};
#[cfg(feature = "raft")]
#[doc(inline)]
pub use aqueduct_raft as raft;
#[cfg(feature = "rpc")]
#[doc(inline)]
pub use aqueduct_rpc::{clock, detect, discovery, msg};
#[cfg(feature = "sim")]
#[doc(inline)]
pub use aqueduct_sim as sim;

/// The programs in the README are compiled with the tests.
#[cfg(all(doctest, feature = "runtime"))]
#[doc = include_str!("../README.md")]
struct Readme;

#[cfg(all(doctest, feature = "sim", feature = "tokio"))]
#[doc = include_str!("../docs/GUIDE.md")]
struct Guide;
