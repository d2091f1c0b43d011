//! Tests of the stream APIs. They share a program, because Cargo runs programs one after another.

mod conformance;
#[cfg(target_os = "linux")]
mod differential;
mod isolation;
mod loopback;
#[cfg(target_os = "linux")]
mod mio_api;
mod std_api;
mod tokio_api;

use self::isolation::isolated;
