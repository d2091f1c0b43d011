//! Reports the clients that a secure server refuses.

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

/// Prints a line to stderr for each refused client.
pub(crate) fn log() {
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr)
        .with_target(false);
    let refusals = Targets::new().with_target("aqueduct::secure", LevelFilter::INFO);
    // Fails only if a subscriber is already installed.
    let _ = tracing_subscriber::registry()
        .with(lines)
        .with(refusals)
        .try_init();
}
