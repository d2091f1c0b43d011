//! Tests of the wire format: valid packets round-trip, and corrupted ones are rejected.

mod ack;
mod batch;
mod golden;
mod malformed;
mod mutation;
mod numbers;
mod options;
mod round_trip;
mod samples;
