//! The request that starts a flow, and the server's response that ends it.

use std::io::{self, Read, Write};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The client's request, which determines when the flow ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// The server counts the bytes that arrive between the times `skip` and `until`, both measured
    /// from the request, and then responds.
    Timed { skip: Duration, until: Duration },
    /// The server echoes all data.
    Echo,
    /// The server responds to each byte with the next `bytes` of the content, except that it echoes
    /// the first.
    Respond { bytes: u64 },
    /// The server reads `bytes`, prints the seconds since `started`, and then responds. Both ends
    /// run on one machine, so they share the clock.
    Whole { bytes: u64, started: SystemTime },
}

/// The server's report on the data that it received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    /// The bytes received before the measurement period.
    pub(crate) before: u64,
    /// The bytes received during the measurement period.
    pub(crate) counted: u64,
    /// Whether every byte was correct.
    pub(crate) right: bool,
}

impl Order {
    /// Sends the request and `content` in one write. A separate write would use up one segment of
    /// TCP's initial window, which is counted in segments.
    pub(crate) fn write(self, seed: u64, content: &[u8], to: &mut dyn Write) -> io::Result<()> {
        let (kind, first, second) = match self {
            Order::Timed { skip, until } => (0, skip.as_nanos() as u64, until.as_nanos() as u64),
            Order::Echo => (1, 0, 0),
            Order::Respond { bytes } => (3, bytes, 0),
            Order::Whole { bytes, started } => {
                let since = started.duration_since(UNIX_EPOCH);
                (2, bytes, since.map_err(io::Error::other)?.as_nanos() as u64)
            }
        };
        let mut text = Vec::with_capacity(32 + content.len());
        for value in [kind, seed, first, second] {
            text.extend(u64::to_le_bytes(value));
        }
        text.extend(content);
        to.write_all(&text)
    }

    /// Reads a request, and returns it with the seed of the flow's content.
    pub(crate) fn read(from: &mut dyn Read) -> io::Result<(Order, u64)> {
        let [kind, seed, first, second] = read_words(from)?;
        let order = match kind {
            0 => Order::Timed {
                skip: Duration::from_nanos(first),
                until: Duration::from_nanos(second),
            },
            1 => Order::Echo,
            2 => Order::Whole {
                bytes: first,
                started: UNIX_EPOCH + Duration::from_nanos(second),
            },
            3 => Order::Respond { bytes: first },
            _ => return Err(io::Error::other("the client speaks another protocol")),
        };
        Ok((order, seed))
    }
}

impl Answer {
    pub(crate) fn write(self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&self.before.to_le_bytes())?;
        to.write_all(&self.counted.to_le_bytes())?;
        to.write_all(&u64::from(self.right).to_le_bytes())
    }

    pub(crate) fn read(from: &mut dyn Read) -> io::Result<Answer> {
        let [before, counted, right] = read_words(from)?;
        Ok(Answer {
            before,
            counted,
            right: right == 1,
        })
    }
}

fn read_words<const N: usize>(from: &mut dyn Read) -> io::Result<[u64; N]> {
    let mut words = [0; N];
    for word in &mut words {
        let mut bytes = [0; 8];
        from.read_exact(&mut bytes)?;
        *word = u64::from_le_bytes(bytes);
    }
    Ok(words)
}
