//! The handle through which a driver writes the trace of one connection.

#[cfg(feature = "trace")]
use std::io;

#[cfg(feature = "trace")]
use crate::trace::{About, Record, Traces, Writer};

/// The trace writer of one connection.
///
/// It does nothing unless the `trace` feature is enabled and the configuration requests a trace.
#[derive(Debug, Default)]
pub struct Tracer {
    #[cfg(feature = "trace")]
    writer: Option<Box<Writer<Box<dyn io::Write + Send>>>>,
}

#[cfg(feature = "trace")]
impl Tracer {
    /// Opens the trace of a connection. On failure, logs a warning and returns a disabled tracer.
    pub(crate) fn open(traces: &Traces, about: &About) -> Self {
        let writer = match traces.open(about) {
            Ok(writer) => writer.map(|output| Box::new(Writer::new(output, about))),
            Err(error) => {
                let remote = about.remote;
                crate::log!(WARN, %error, %remote, "cannot open the trace output");
                None
            }
        };
        Tracer { writer }
    }

    /// Returns whether the trace has an output.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.writer.is_some()
    }

    pub(crate) fn write(&mut self, record: &Record) {
        let is_over = self.writer.as_mut().is_some_and(|writer| {
            writer.write(record);
            writer.has_failed()
        });
        if is_over {
            self.writer = None;
        }
    }

    /// Writes the buffered events. Call it when the connection goes idle or closes.
    pub(crate) fn flush(&mut self) {
        if let Some(writer) = &mut self.writer {
            writer.flush();
        }
    }
}
