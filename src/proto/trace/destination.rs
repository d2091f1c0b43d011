//! Trace destinations: one file per connection, or an output that the program supplies.

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, RefUnwindSafe, UnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::time::Time;
use crate::wire::ConnectionId;

/// The side of a connection at which a trace was recorded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum Role {
    /// The side that connected. In a simultaneous open, both sides are clients.
    Client,
    /// The side that accepted.
    Server,
}

impl Role {
    /// Returns the qlog name of the role.
    pub fn name(self) -> &'static str {
        match self {
            Role::Client => "client",
            Role::Server => "server",
        }
    }
}

/// The metadata of a traced connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct About {
    /// The side that records the trace.
    pub role: Role,
    /// The client's connection ID, which is the same in the traces of both sides.
    pub id: ConnectionId,
    /// The local address, as far as it is known.
    pub local: SocketAddr,
    /// The peer's address.
    pub remote: SocketAddr,
    /// When the connection started, on the clock used for event timestamps.
    pub at: Time,
    /// The start time relative to the Unix epoch, or `None` in a simulation.
    pub wall: Option<Duration>,
}

impl About {
    /// Returns a file name such as `1764331200000-00c0ffee00c0ffee-client.sqlog`.
    ///
    /// Names sort by start time, and both ends of a connection use the same ID.
    ///
    /// ```
    /// # mod aqueduct { pub use {aqueduct_proto::*, aqueduct_proto as protocol}; }
    /// use aqueduct::protocol::time::Time;
    /// use aqueduct::trace::{About, Role};
    /// use aqueduct::protocol::wire::ConnectionId;
    /// use std::time::Duration;
    ///
    /// let about = About {
    ///     role: Role::Client,
    ///     id: ConnectionId::new(0xc0ffee).expect("not 0"),
    ///     local: "192.0.2.1:4000".parse().expect("an address"),
    ///     remote: "192.0.2.2:4000".parse().expect("an address"),
    ///     at: Time::ZERO,
    ///     wall: Some(Duration::from_millis(1_764_331_200_000)),
    /// };
    /// assert_eq!(about.file_name(), "1764331200000-0000000000c0ffee-client.sqlog");
    /// ```
    pub fn file_name(&self) -> String {
        let began = self
            .wall
            .unwrap_or(Duration::from_nanos(self.at.as_nanos()));
        format!(
            "{:013}-{:016x}-{}.sqlog",
            began.as_millis(),
            self.id.get(),
            self.role.name()
        )
    }
}

/// A callback that opens the output for one connection's trace.
type Open = dyn Fn(&About) -> io::Result<Option<Box<dyn io::Write + Send>>>
    + Send
    + Sync
    + UnwindSafe
    + RefUnwindSafe;

/// The destination of connection traces. See
/// [`Config::with_traces`](crate::config::Config::with_traces).
///
/// ```
/// # use aqueduct_proto as aqueduct;
/// use aqueduct::Config;
/// use aqueduct::trace::Traces;
/// use std::fs::File;
/// use std::io;
///
/// // Trace only the connections to one port.
/// let traces = Traces::new(|about| match about.remote.port() {
///     4433 => Ok(Some(Box::new(File::create(about.file_name())?))),
///     _ => Ok(None),
/// });
/// let config = Config::new().with_traces(traces);
/// assert!(config.traces().is_some());
/// ```
#[derive(Clone)]
pub struct Traces(Arc<Open>);

impl Traces {
    /// Creates a destination that writes each trace to the output that `open` returns for it.
    ///
    /// `open` returns `None` to skip a connection. If it or the output fails or panics, a warning is
    /// logged and the connection continues without a trace.
    ///
    /// The event loop calls `open`, and writes each trace in chunks of 64 KiB. An output that blocks
    /// therefore stalls all its connections. If the output may block, or is itself a stream, pass
    /// the data to another thread.
    pub fn new(
        open: impl Fn(&About) -> io::Result<Option<Box<dyn io::Write + Send>>>
        + Send
        + Sync
        + UnwindSafe
        + RefUnwindSafe
        + 'static,
    ) -> Self {
        Traces(Arc::new(open))
    }

    /// Creates a destination that writes each trace to its own file in `dir`, named by
    /// [`About::file_name`]. The directory is created if necessary.
    pub fn in_dir(dir: impl Into<PathBuf>) -> Self {
        let dir = dir.into();
        Traces::new(move |about| {
            fs::create_dir_all(&dir)?;
            let file = File::create(dir.join(about.file_name()))?;
            Ok(Some(Box::new(file)))
        })
    }

    pub(crate) fn open(&self, about: &About) -> io::Result<Option<Box<dyn io::Write + Send>>> {
        guarded(|| (self.0)(about))
    }
}

/// Turns a panic of the application's output into an error, which ends only that trace.
pub(super) fn guarded<T>(call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|_| Err(io::Error::other("panicked")))
}

impl fmt::Debug for Traces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Traces")
    }
}
