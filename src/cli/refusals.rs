//! Reports the clients that a secure server refuses, and changes of transport.

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

/// Prints a line to stderr for each refused client, and for each change of transport.
pub(crate) fn log() {
    log_to(std::io::stderr);
}

/// Like [`log`], with another writer. Only the first call of either has an effect.
pub(crate) fn log_to<W: std::io::Write + 'static>(writer: fn() -> W) {
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(writer)
        .with_target(false);
    let targets = ["aqueduct::transport", "aqueduct::secure"].map(|it| (it, LevelFilter::INFO));
    // Fails only if a subscriber is already installed.
    let _ = tracing_subscriber::registry()
        .with(lines)
        .with(Targets::from_iter(targets))
        .try_init();
}
