//! A common interface to the connections of all transports.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};

use aqueduct::Stream;

/// Serves one connection.
pub(crate) type Handler = fn(Box<dyn Connection>);

/// A sender's packet counters. For kernel TCP they cover the whole network namespace.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counters {
    pub(crate) sent: u64,
    pub(crate) retransmitted: u64,
}

/// An open connection.
pub(crate) trait Connection: Read + Write + Send {
    fn try_clone_boxed(&self) -> io::Result<Box<dyn Connection>>;
    fn finish_writing(&self) -> io::Result<()>;
    fn set_nodelay(&self) -> io::Result<()>;
    /// Returns the connection's counters, or `None` if only [`kernel_counters`] has them.
    fn counters(&self) -> Option<Counters>;
    /// Returns the transport's statistics as text, to help explain unexpected results.
    fn describe(&self) -> String;
}

impl Connection for TcpStream {
    fn set_nodelay(&self) -> io::Result<()> {
        TcpStream::set_nodelay(self, true)
    }

    fn try_clone_boxed(&self) -> io::Result<Box<dyn Connection>> {
        Ok(Box::new(self.try_clone()?))
    }

    fn finish_writing(&self) -> io::Result<()> {
        self.shutdown(Shutdown::Write)
    }

    fn counters(&self) -> Option<Counters> {
        None
    }

    fn describe(&self) -> String {
        String::new()
    }
}

impl Connection for Stream {
    fn set_nodelay(&self) -> io::Result<()> {
        Stream::set_nodelay(self, true)
    }

    fn try_clone_boxed(&self) -> io::Result<Box<dyn Connection>> {
        Ok(Box::new(self.try_clone()?))
    }

    fn finish_writing(&self) -> io::Result<()> {
        self.shutdown(Shutdown::Write)
    }

    fn counters(&self) -> Option<Counters> {
        let info = self.info();
        Some(Counters {
            sent: info.packets_sent,
            retransmitted: info.packets_retransmitted,
        })
    }

    fn describe(&self) -> String {
        format!("{:?}", self.info())
    }
}

/// Returns the numbers of TCP segments sent and retransmitted in this namespace (RFC 4022).
pub(crate) fn kernel_counters() -> io::Result<Counters> {
    let text = fs::read_to_string("/proc/net/snmp")?;
    let mut lines = text.lines().filter(|line| line.starts_with("Tcp:"));
    let (Some(names), Some(values)) = (lines.next(), lines.next()) else {
        return Ok(Counters::default());
    };
    let value = |wanted: &str| {
        names
            .split_whitespace()
            .zip(values.split_whitespace())
            .find(|(name, _)| *name == wanted)
            .and_then(|(_, value)| value.parse().ok())
            .unwrap_or(0)
    };
    Ok(Counters {
        sent: value("OutSegs"),
        retransmitted: value("RetransSegs"),
    })
}
