//! Drives shards from tokio tasks. This needs epoll; elsewhere every shard has a thread.

#[cfg(all(feature = "tokio", target_os = "linux"))]
mod driver;
#[cfg(all(feature = "tokio", target_os = "linux"))]
mod fallback;
#[cfg(all(feature = "tokio", target_os = "linux"))]
mod reactor;
#[cfg(all(feature = "tokio", target_os = "linux"))]
mod sleep;
#[cfg(all(feature = "_tasks", not(all(feature = "tokio", target_os = "linux"))))]
mod unsupported;

#[cfg(all(feature = "_tasks", not(all(feature = "tokio", target_os = "linux"))))]
pub(crate) use unsupported::*;
#[cfg(all(feature = "tokio", target_os = "linux"))]
pub(crate) use {
    driver::{common, is_poll_due, on_poll, poll_now, start},
    sleep::Sleep,
};
