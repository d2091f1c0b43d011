//! Congestion control tests. Long simulated flows are compared with formulas and with independent
//! reference implementations, each within a stated tolerance.
//!
//! A failing test prints its seed. Replay it with
//! `AQUEDUCT_SEED=<seed> cargo test --test transport <name>`.

mod bbr;
mod coexistence;
mod completion_time;
mod cubic;
mod data_loss;
mod default_controller;
mod fade;
mod fairness;
mod harness;
mod harness_checks;
mod interruption;
mod long_paths;
mod lossy_paths;
mod new_reno;
mod queue_bound;
mod random_loss;
mod reference;
mod reference_windows;
mod reordering;
mod repair;
mod response_function;
mod saved_window;
mod shared_links;
mod slow_start;
mod sweep;
mod timestamps;
mod utilization;
mod window_recorder;
