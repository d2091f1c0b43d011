//! Tests of the async RPC API (`aqueduct::msg::tokio`), over aqueduct streams and over in-memory
//! pipes with a paused clock.

mod both_apis;
mod close;
mod connections;
mod detect;
mod hung;
mod names;
mod overload;
mod pipes;
mod pools;
mod retries;
mod service;
mod streams;
mod tcp;
