//! Tests of the async RPC API (`aqueduct::msg::tokio`), over aqueduct streams and over in-memory
//! pipes with a paused clock.
#![expect(
    clippy::unwrap_used,
    reason = "a test ends where something unexpected happens"
)]

mod bench;
mod detect;
mod either;
mod endings;
mod pipes;
mod pools;
mod retries;
mod streams;
