//! Calls for tasks (`aqueduct::msg::tokio`): over streams of this crate, and over pipes in memory where time stands still.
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
