//! The simulations, which only compute, and the tests of child processes, which mostly wait. They
//! share a binary so that they run at the same time. A module's name selects its tests, as in
//! `cargo test --test transport sim::`.

mod programs;
mod secure;
mod sim;
