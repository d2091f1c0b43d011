//! Unbuffered writes of 20 bytes, like those of `writeln!` or a serializer.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_benchkit::pattern::Pattern;
use aqueduct_transports::stream::{
    Buffer, Peer, READ_MAX, Stream, read_numbers, wait_for_close, write_numbers,
};
use bytes::Bytes;

use super::usage::Meter;
use super::{Figures, figures, request, wide, wrong};

const WRITE: usize = 20;
/// The number of writes per millisecond of the requested duration.
const WRITES_PER_MILLISECOND: u32 = 200;

pub(super) async fn send<P: Peer>(
    peer: Arc<P>,
    server: SocketAddr,
    time: Duration,
) -> io::Result<Figures> {
    let pattern = Pattern::new();
    let writes = u64::try_from((time * WRITES_PER_MILLISECOND).as_millis()).unwrap_or(0);
    let mut meter = Meter::connect(&*peer, server).await?;
    let mut stream = peer.connect(server).await?;
    let request = Bytes::from_static(&[request::SMALL_WRITES]);
    stream.write(request).await?;
    write_numbers(&mut stream, &[writes * wide(WRITE)]).await?;
    stream.allow_delay()?;
    let before = meter.read().await?;
    for number in 0..writes {
        let data = pattern.bytes(0, number * wide(WRITE), WRITE);
        stream.write(data).await?;
    }
    let [_received] = read_numbers(&mut stream, &mut Buffer::new(8)).await?;
    let used = meter.read().await?.since(before);
    Ok(figures([("CPU us", used.micros() / writes as f64)]))
}

/// Receives the data, and responds only if every byte is correct.
pub(super) async fn serve(
    mut stream: impl Stream,
    buffer: &mut Buffer,
    pattern: &Pattern,
) -> io::Result<()> {
    let [total] = read_numbers(&mut stream, buffer).await?;
    let mut offset = 0;
    while offset < total {
        let part = stream.read(buffer, READ_MAX).await?;
        if part.is_empty() || !pattern.matches(0, offset, part) {
            return Err(wrong("the received data differs from what was sent"));
        }
        offset += wide(part.len());
    }
    write_numbers(&mut stream, &[offset]).await?;
    wait_for_close(&mut stream, buffer).await
}
