//! Tests that run the examples as child processes.

#![expect(clippy::unwrap_used, reason = "a test panics on any unexpected result")]

mod echo;
mod file_transfer;
mod introductory;
mod plot;
pub(crate) mod process;
