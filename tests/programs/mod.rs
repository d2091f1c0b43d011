//! Tests that run whole programs as child processes.

mod examples;
// These tests need `fork` and signals. `conformance` tests the exit on every platform.
#[cfg(unix)]
mod exit;
