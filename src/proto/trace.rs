//! Event traces of connections in qlog format.
//!
//! ```text
//!   recovery, connection      record events in a Log                     the core: no I/O or clock
//!           |
//!           v                 Connection::write_trace
//!   runtime, sim              pass them to a Tracer after every flush    the drivers
//!           |
//!           v
//!   Writer                    qlog 0.3 in JSON-SEQ                       any io::Write
//! ```
//!
//! Open a trace in qvis, or draw it with the `plot` example. `docs/spec/QLOG.md` lists the events.
//!
//! An active trace costs about 0.5 kB of output per data packet, and 64 KiB of memory. An inactive
//! one costs one branch per packet. `Config::with_traces` selects connections and supplies custom
//! writers, in the simulator too. A custom driver calls `Connection::start_trace` and `take_trace`.
//!
//! Most events come from comparing the connection's state before and after an input, so tracing
//! never changes the packets sent. Without the `trace` feature, a [`Log`] is zero-sized.

#[cfg(feature = "trace")]
mod destination;
mod event;
mod log;
mod metrics;
#[cfg(feature = "trace")]
mod qlog;
mod tracer;
#[cfg(feature = "trace")]
mod writer;

#[cfg(feature = "trace")]
pub use destination::{About, Role, Traces};
pub use event::{Acknowledgement, Event, Fate, LossTrigger, PacketSeen, Parameters, Record, Stage};
pub use log::Log;
pub(crate) use log::StateSnapshot;
pub use metrics::Metrics;
pub use tracer::Tracer;
#[cfg(feature = "trace")]
pub use writer::Writer;

#[cfg(all(test, feature = "trace"))]
mod tests;
