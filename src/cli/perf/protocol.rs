//! The messages of `perf`.
//!
//! A client starts each connection with [`PREFACE`] and a [`Request`]. The client's first
//! connection uses aqueduct, and the server replies on it with a token. Each TCP connection must
//! present that token while the first connection is still open. Thus only clients with an allowed
//! key can load the server. Each message is a 16-bit length followed by JSON.

use std::io::{self, Read, Write};
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The protocol's name and version.
pub(super) const PREFACE: [u8; 8] = *b"aqperf\x00\x01";
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const TIMES: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(3_600);
/// The allowed sending rates, in Mbit/s.
pub(super) const RATES: RangeInclusive<f64> = 0.01..=1e6;
/// The number of intervals in a measurement. The first few are a warm-up and do not count.
pub(super) const INTERVALS: u32 = 32;
pub(super) const WARM_UP_INTERVALS: u32 = 8;

pub(super) type Token = [u8; 16];

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(super) enum Direction {
    /// From this host to the server
    Up,
    /// From the server to this host
    Down,
}

#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) token: Token,
    /// The test traffic to run on this connection. If `None`, the server sends a [`Greeting`] and
    /// then echoes every byte.
    pub(super) load: Option<Load>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Greeting {
    pub(super) token: Token,
    /// The server's congestion control on a TCP connection.
    pub(super) algorithm: Option<String>,
}

/// The test traffic of one measurement, which is a stream of zeros. After an upload, the server
/// sends [`Received`]. During a download over aqueduct, the server sends [`Sent`] in datagrams,
/// which do not wait behind the stream's data.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Load {
    pub(super) direction: Direction,
    pub(super) time: Duration,
    pub(super) rate: Option<f64>,
}

/// What a receiver has measured.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Received {
    /// The number of bytes received in each interval.
    pub(super) bytes: [u64; INTERVALS as usize],
    /// The number of packets that the receiver's kernel dropped after the warm-up.
    pub(super) socket_drops: u64,
    /// The longest time in which no packet arrived, in seconds. TCP has none.
    pub(super) silence_s: Option<f64>,
}

/// The statistics from an aqueduct sender's `info()` since the warm-up.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Sent {
    /// The fraction of the time in which the application limited the sender.
    pub(super) limited_by_application: f64,
    /// The fraction of the time in which the receive window limited the sender.
    pub(super) limited_by_window: f64,
    pub(super) packets_sent: u64,
    pub(super) packets_lost: u64,
    /// The largest UDP payload that the path carries, in bytes.
    pub(super) path_mtu: u16,
    /// The largest receive window seen, including unread data.
    pub(super) window_bytes: u64,
    pub(super) min_rtt_s: f64,
}

impl Received {
    pub(super) fn note_silence(&mut self, time: Duration) {
        self.silence_s = Some(time.as_secs_f64().max(self.silence_s.unwrap_or(0.0)));
    }
}

impl Sent {
    pub(super) fn loss(&self) -> f64 {
        self.packets_lost as f64 / self.packets_sent.max(1) as f64
    }
}

impl Request {
    pub(super) fn write(&self, to: &mut impl Write) -> io::Result<()> {
        to.write_all(&[&PREFACE[..], &encode(self)?].concat())
    }

    pub(super) fn read(from: &mut impl Read) -> io::Result<Self> {
        let mut preface = [0; PREFACE.len()];
        from.read_exact(&mut preface)?;
        if preface != PREFACE {
            return Err(invalid());
        }
        let request: Request = read(from)?;
        let is_valid = |load: Load| {
            TIMES.contains(&load.time) && load.rate.is_none_or(|it| RATES.contains(&it))
        };
        request
            .load
            .is_none_or(is_valid)
            .then_some(request)
            .ok_or_else(invalid)
    }
}

pub(super) fn encode(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(message)?;
    let len = u16::try_from(json.len()).map_err(io::Error::other)?;
    Ok([&len.to_be_bytes()[..], &json].concat())
}

pub(super) fn read<T: DeserializeOwned>(from: &mut impl Read) -> io::Result<T> {
    let mut len = [0; 2];
    from.read_exact(&mut len)?;
    // Every message is under 1,024 bytes. The limit also rejects the greeting of a text protocol,
    // whose first two bytes decode as a larger length.
    let mut json = match usize::from(u16::from_be_bytes(len)) {
        len @ 1..1_024 => vec![0; len],
        _ => return Err(invalid()),
    };
    from.read_exact(&mut json)?;
    serde_json::from_slice(&json).map_err(|_| invalid())
}

fn invalid() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the peer is not `aqueduct perf`",
    )
}
