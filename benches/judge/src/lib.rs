//! Scores a congestion controller on randomly drawn paths in the simulator.
//!
//! A [`Kind`] and a seed determine a [`Scenario`], and running it gives a [`Score`]. Connections
//! have the default configuration, apart from their controller.

mod apps;
mod baseline;
mod capacity;
mod draw;
mod linux_bbr;
mod scenario;
mod summary;

pub use baseline::{Baseline, Change};
pub use capacity::Capacity;
pub use draw::Kind;
pub use linux_bbr::linux_bbr;
pub use scenario::{Fade, Flow, Load, Scenario, Score, Uplink};
pub use summary::Summary;
