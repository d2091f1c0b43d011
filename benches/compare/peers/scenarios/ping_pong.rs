//! Ping-pong: sends 64-byte messages, each after the echo of the previous one.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_benchkit::now;
use aqueduct_benchkit::pattern::Pattern;
use aqueduct_transports::stream::{Buffer, Peer, Stream, read_exact};
use bytes::Bytes;

use super::{Figures, figures, request, wrong};

const MESSAGE: usize = 64;
/// The total time is divided by this number to give the warm-up time. Samples from the warm-up are
/// discarded.
const WARM_UP: u32 = 10;

/// Returns the median and the 99th percentile of the round-trip times, in microseconds.
fn round_trips(mut times: Vec<Duration>) -> Figures {
    times.sort_unstable();
    let at = |percent: usize| {
        let index = (times.len() * percent / 100).min(times.len().saturating_sub(1));
        times
            .get(index)
            .map_or(f64::NAN, |time| time.as_secs_f64() * 1e6)
    };
    figures([("p50 us", at(50)), ("p99 us", at(99))])
}

/// Collects round-trip times for a fixed duration.
struct RttSampler {
    begin: std::time::Instant,
    time: Duration,
    times: Vec<Duration>,
}

impl RttSampler {
    fn new(time: Duration) -> RttSampler {
        RttSampler {
            begin: now(),
            time,
            times: Vec::new(),
        }
    }

    fn is_running(&self) -> bool {
        self.begin.elapsed() < self.time
    }

    /// Records a round trip that started at `from` and has just ended.
    fn count(&mut self, from: std::time::Instant) {
        let time = from.elapsed();
        if self.begin.elapsed() > self.time / WARM_UP {
            self.times.push(time);
        }
    }

    fn end(self) -> Figures {
        round_trips(self.times)
    }
}

/// Exchanges messages for `time`, and returns the RTT percentiles.
pub(super) async fn play<P: Peer>(
    peer: Arc<P>,
    server: SocketAddr,
    time: Duration,
) -> io::Result<Figures> {
    let pattern = Pattern::new();
    let mut stream = peer.connect(server).await?;
    stream
        .write(Bytes::from_static(&[request::PING_PONG]))
        .await?;
    let mut buffer = Buffer::new(MESSAGE);
    let mut answer = [0; MESSAGE];
    let mut sampler = RttSampler::new(time);
    for number in 0.. {
        if !sampler.is_running() {
            break;
        }
        let message = pattern.bytes(number, 0, MESSAGE);
        let begin = now();
        stream.write(message.clone()).await?;
        read_exact(&mut stream, &mut buffer, &mut answer).await?;
        sampler.count(begin);
        if message != answer[..] {
            return Err(wrong("the response differs from the request"));
        }
    }
    Ok(sampler.end())
}

/// Echoes messages until the client closes.
pub(super) async fn serve(mut stream: impl Stream, buffer: &mut Buffer) -> io::Result<()> {
    let mut message = [0; MESSAGE];
    loop {
        let part = stream.read(buffer, MESSAGE).await?;
        let length = part.len();
        if length == 0 {
            return Ok(());
        }
        message[..length].copy_from_slice(part);
        read_exact(&mut stream, buffer, &mut message[length..]).await?;
        stream.write(Bytes::copy_from_slice(&message)).await?;
    }
}
