//! Waiting for a connection or a listener, from a thread or a task.

mod blocking;
mod direct;
#[cfg(feature = "_tasks")]
mod polling;

#[cfg(all(test, target_os = "linux", not(feature = "_portable")))]
mod tests;
