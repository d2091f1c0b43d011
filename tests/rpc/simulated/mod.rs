//! Tests of the state machines that both APIs share, over simulated networks.
//!
//! A failing test prints its seed. Replay it with
//! `AQUEDUCT_SEED=<seed> cargo test --workspace --test rpc <name>`.

mod calls;
mod detect;
