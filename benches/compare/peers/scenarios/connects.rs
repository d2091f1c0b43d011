//! Connection rate: repeatedly connects, exchanges one byte and closes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_benchkit::now;
use aqueduct_transports::stream::{Buffer, Peer, Stream, read_exact, wait_for_close};
use bytes::Bytes;

use super::{Figures, figures, request, wrong};

const BYTE: &[u8] = &[request::CONNECT];

/// Connects for `time`, and returns the connections per second.
pub(super) async fn make<P: Peer>(
    peer: Arc<P>,
    server: SocketAddr,
    time: Duration,
) -> io::Result<Figures> {
    let (begin, mut buffer, mut made) = (now(), Buffer::new(1), 0_u64);
    while begin.elapsed() < time {
        connect_once(&*peer, server, &mut buffer).await?;
        made += 1;
    }
    let rate = made as f64 / begin.elapsed().as_secs_f64();
    Ok(figures([("a second", rate)]))
}

async fn connect_once(peer: &impl Peer, server: SocketAddr, buffer: &mut Buffer) -> io::Result<()> {
    let mut stream = peer.connect(server).await?;
    stream.write(Bytes::from_static(BYTE)).await?;
    let mut answer = [0];
    read_exact(&mut stream, buffer, &mut answer).await?;
    if answer != BYTE {
        return Err(wrong("the response differs from the request"));
    }
    Ok(())
}

/// Responds with one byte, and waits for the client to close first so that it is not reset.
pub(super) async fn serve(mut stream: impl Stream, buffer: &mut Buffer) -> io::Result<()> {
    stream.write(Bytes::from_static(BYTE)).await?;
    wait_for_close(&mut stream, buffer).await
}
