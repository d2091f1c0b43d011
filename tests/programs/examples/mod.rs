//! Tests that run the examples as child processes.

mod echo;
mod file_transfer;
mod introductory;
mod plot;
pub(crate) mod process;
