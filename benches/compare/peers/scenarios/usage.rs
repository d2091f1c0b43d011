//! The CPU time and memory of both processes.

use std::io;
use std::net::SocketAddr;

use aqueduct_benchkit::statistics::nanos;
use aqueduct_transports::stream::{Buffer, Peer, Stream, read_numbers, write_numbers};
use bytes::Bytes;

use super::request;
use crate::system;

/// The CPU time of both processes so far, and the server's resident memory.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) client_micros: f64,
    pub(super) server_micros: f64,
    pub(super) server_bytes: f64,
}

impl Usage {
    pub(super) const UNKNOWN: Usage = Usage {
        client_micros: f64::NAN,
        server_micros: f64::NAN,
        server_bytes: f64::NAN,
    };

    pub(super) fn since(self, before: Usage) -> Usage {
        Usage {
            client_micros: self.client_micros - before.client_micros,
            server_micros: self.server_micros - before.server_micros,
            server_bytes: self.server_bytes - before.server_bytes,
        }
    }

    pub(super) fn micros(self) -> f64 {
        self.client_micros + self.server_micros
    }
}

/// A connection on which the client asks for the server's usage.
pub(super) struct Meter<S>(S);

impl<S: Stream> Meter<S> {
    pub(super) async fn connect(
        peer: &impl Peer<Stream = S>,
        server: SocketAddr,
    ) -> io::Result<Self> {
        let mut stream = peer.connect(server).await?;
        stream.write(Bytes::from_static(&[request::USAGE])).await?;
        Ok(Meter(stream))
    }

    pub(super) async fn read(&mut self) -> io::Result<Usage> {
        self.0.write(Bytes::from_static(&[request::USAGE])).await?;
        let [processor, memory] = read_numbers(&mut self.0, &mut Buffer::new(8)).await?;
        Ok(Usage {
            client_micros: system::processor_time().as_secs_f64() * 1e6,
            server_micros: processor as f64 / 1e3,
            server_bytes: memory as f64,
        })
    }
}

pub(super) async fn serve(mut stream: impl Stream, buffer: &mut Buffer) -> io::Result<()> {
    while !stream.read(buffer, 1).await?.is_empty() {
        let usage = [nanos(system::processor_time()), system::resident_memory()];
        write_numbers(&mut stream, &usage).await?;
    }
    Ok(())
}
