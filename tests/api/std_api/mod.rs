//! Runs the same API tests over kernel TCP and over aqueduct.
//!
//! The files in `cases/` are compiled twice. `TcpStream` and `TcpListener` are the types of
//! `std::net` in the module `kernel`, and those of aqueduct in `ours`. The kernel run verifies that
//! each case expects what TCP really does.
//!
//! Where aqueduct differs by design, a case branches on `KERNEL` and asserts both results. A name
//! that starts with `row_07` checks the seventh situation in tests/COVERAGE.md.
#![expect(
    clippy::duplicate_mod,
    reason = "the cases are compiled once per transport"
)]

mod kernel;
mod ours;
