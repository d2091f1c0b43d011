//! One interface to the transports that `peers`, `fleet` and `path` compare.
//!
//! Each transport is a [`stream::Peer`], which listens, accepts and connects. A workload that reads
//! and writes at the same time turns its stream into a [`duplex::Duplex`].

pub mod blocking;
pub mod duplex;
pub mod kernel;
pub mod on_mio;
pub mod on_tokio;
pub mod quic;
pub mod settings;
pub mod stream;
pub mod tls;
