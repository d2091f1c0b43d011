//! A blocking view of a stream, through which two threads can read and write at the same time.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::pin::Pin;
use std::sync::Arc;

use aqueduct::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Mutex;

use crate::stream::{Peer, Tasks};

/// A transport whose streams have such a view.
pub trait DuplexPeer: Peer {
    fn duplex(&self, stream: Self::Stream) -> Box<dyn Duplex>;
}

/// A sender's packet counters. For kernel TCP they cover the whole network namespace.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    pub sent: u64,
    pub retransmitted: u64,
}

/// An open connection.
pub trait Duplex: Read + Write + Send {
    fn try_clone_boxed(&self) -> io::Result<Box<dyn Duplex>>;
    fn finish_writing(&self) -> io::Result<()>;
    fn set_nodelay(&self) -> io::Result<()>;
    /// Returns the connection's counters, or `None` if only [`kernel_counters`] has them.
    fn counters(&self) -> Option<Counters>;
    /// Returns the transport's statistics as text, to help explain unexpected results.
    fn describe(&self) -> String;
}

impl Duplex for TcpStream {
    fn set_nodelay(&self) -> io::Result<()> {
        TcpStream::set_nodelay(self, true)
    }

    fn try_clone_boxed(&self) -> io::Result<Box<dyn Duplex>> {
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

impl Duplex for Stream {
    fn set_nodelay(&self) -> io::Result<()> {
        Stream::set_nodelay(self, true)
    }

    fn try_clone_boxed(&self) -> io::Result<Box<dyn Duplex>> {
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
pub fn kernel_counters() -> io::Result<Counters> {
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

/// The two halves of an async stream.
#[derive(Clone)]
pub(crate) struct Blocking {
    reader: Arc<Mutex<Pin<Box<dyn AsyncRead + Send>>>>,
    writer: Arc<Mutex<Pin<Box<dyn AsyncWrite + Send>>>>,
    /// `None` for TCP.
    quic: Option<quinn::Connection>,
    tasks: Tasks,
}

impl Blocking {
    pub(crate) fn new(
        (reader, writer): (
            impl AsyncRead + Send + 'static,
            impl AsyncWrite + Send + 'static,
        ),
        quic: Option<quinn::Connection>,
        tasks: Tasks,
    ) -> Self {
        Blocking {
            reader: Arc::new(Mutex::new(Box::pin(reader))),
            writer: Arc::new(Mutex::new(Box::pin(writer))),
            quic,
            tasks,
        }
    }
}

impl Read for Blocking {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.tasks
            .block_on(async { self.reader.lock().await.read(buffer).await })
    }
}

impl Write for Blocking {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.tasks.block_on(async {
            let mut writer = self.writer.lock().await;
            let written = writer.write(data).await?;
            writer.flush().await?;
            Ok(written)
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Duplex for Blocking {
    fn try_clone_boxed(&self) -> io::Result<Box<dyn Duplex>> {
        Ok(Box::new(self.clone()))
    }

    fn finish_writing(&self) -> io::Result<()> {
        self.tasks
            .block_on(async { self.writer.lock().await.shutdown().await })
    }

    /// Does nothing: QUIC has no Nagle's algorithm, and it is always off for TLS.
    fn set_nodelay(&self) -> io::Result<()> {
        Ok(())
    }

    fn counters(&self) -> Option<Counters> {
        let path = self.quic.as_ref()?.stats().path;
        Some(Counters {
            sent: path.sent_packets,
            retransmitted: path.lost_packets,
        })
    }

    fn describe(&self) -> String {
        String::new()
    }
}
