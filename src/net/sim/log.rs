//! [`LogTime`]: the virtual time and the host for a log line.

use std::cell::{Cell, RefCell};
use std::fmt;

use aqueduct_proto::time::Time;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

thread_local! {
    static NOW: Cell<Time> = const { Cell::new(Time::ZERO) };
    /// The name of the host whose tasks run. It is empty while the network does.
    static HOST: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Begins each line of a `tracing_subscriber` log with the virtual time, and with the host whose task wrote it.
///
/// ```
/// # mod aqueduct { pub mod sim { pub use aqueduct_net::sim as tokio; } }
/// let log = tracing_subscriber::fmt().with_timer(aqueduct::sim::tokio::LogTime);
/// let _ = log.with_test_writer().try_init();
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct LogTime;

impl FormatTime for LogTime {
    fn format_time(&self, out: &mut Writer<'_>) -> fmt::Result {
        write!(out, "{:?}", NOW.get())?;
        HOST.with_borrow(|host| match host.is_empty() {
            true => Ok(()),
            false => write!(out, " {host}"),
        })
    }
}

/// A time and the name of a host.
pub(super) type Stamp = (Time, String);

pub(super) fn stamp() -> Stamp {
    (NOW.get(), HOST.with_borrow(String::clone))
}

pub(super) fn set_stamp((now, host): Stamp) {
    NOW.set(now);
    HOST.set(host);
}

pub(super) fn set_time(now: Time) {
    NOW.set(now);
}

pub(super) fn set_host(name: &str) {
    HOST.with_borrow_mut(|host| name.clone_into(host));
}
