//! Congestion control tests. Long simulated flows are compared with formulas and with independent
//! reference implementations, each within a stated tolerance.
//!
//! A failing test prints its seed. Replay it with `AQUEDUCT_SEED=<seed> cargo test --test laws
//! <name>`.

mod agreement;
mod bbr;
mod coexistence;
mod cubic;
mod disorder;
mod fairness;
mod filling;
mod gates;
mod interruption;
mod journal;
mod laboratory;
mod lossy;
mod new_reno;
mod repair;
mod response;
mod slow_start;
mod support;
mod transfers;
mod twin;
