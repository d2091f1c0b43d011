//! Tests that run the examples as child processes.

mod echo;
mod file_transfer;
mod introductory;
mod plot;
pub(crate) mod process;
mod reconnect;
// Cargo would build an example with unit tests only as a test, and not as the program.
#[path = "../../../examples/echo/round_trips.rs"]
mod round_trips;
