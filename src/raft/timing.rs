//! Decides when a node campaigns, and when a leader stops sending. No safety property depends on it.
//!
//! A `profile` has the shortest timeouts, and `latency` extends them. openraft's own are fixed, so
//! `elections` replaces its timer, `leader_lease` its leader lease, and `guard` its rule for a leader without
//! a quorum.

pub(crate) mod elections;
pub(crate) mod guard;
pub(crate) mod latency;
pub(crate) mod leader_lease;
pub(crate) mod profile;
