//! Drives shards from tokio tasks. This needs epoll; elsewhere every shard has a thread.

#[cfg(all(feature = "tokio", target_os = "linux"))]
mod blocking_driver;
#[cfg(all(feature = "tokio", target_os = "linux"))]
mod driver;
#[cfg(all(feature = "tokio", target_os = "linux"))]
mod sleep;
#[cfg(not(all(feature = "tokio", target_os = "linux")))]
mod unsupported;

#[cfg(not(all(feature = "tokio", target_os = "linux")))]
pub(crate) use unsupported::*;
#[cfg(all(feature = "tokio", target_os = "linux"))]
pub(crate) use {
    blocking_driver::BlockingDriver,
    driver::{common, is_poll_due, on_poll, poll_now, start},
    sleep::Sleep,
};
