//! Connection rate: repeatedly connects, exchanges one byte and closes, on 1 or 64 tasks.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_transports::stream::{Buffer, Peer, Stream, read_exact, wait_for_close};
use bytes::Bytes;

use super::{Figures, at_once, figures, request, wrong};
use crate::system::now;

/// The number of concurrent connections in `connects-64`.
pub(super) const AT_ONCE: u64 = 64;
const BYTE: &[u8] = &[request::CONNECT];

/// Runs `tasks` connect loops for `time`, and returns the total connections per second.
pub(super) fn make<P: Peer>(
    peer: &Arc<P>,
    server: SocketAddr,
    tasks: u64,
    time: Duration,
) -> io::Result<Figures> {
    let begin = now();
    let end = begin + time;
    let made = at_once(peer, tasks, |_| {
        let peer = peer.clone();
        async move {
            let mut made = 0_u64;
            let mut buffer = Buffer::new(1);
            while now() < end {
                connect_once(&*peer, server, &mut buffer).await?;
                made += 1;
            }
            Ok(made)
        }
    })?;
    let rate = made.iter().sum::<u64>() as f64 / begin.elapsed().as_secs_f64();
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
