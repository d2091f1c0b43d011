//! The workloads, which are the same for every stream transport.
//!
//! The first byte of a connection selects the workload. The server handles one connection at a
//! time.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::time::Duration;

use super::pattern::{Pattern, SLICE_MAX};
use super::statistics::nanos;
use super::transport::Transport;
use super::{cpu, now, peer};

const BULK: u8 = b'b';
const PING_PONG: u8 = b'p';
const CONNECT: u8 = b'c';

/// The size of the server's reads in a bulk transfer.
const READ: usize = 256 << 10;
/// The maximum size of a ping-pong message.
const MESSAGE_MAX: usize = 64 << 10;

/// The measurements of a bulk transfer.
pub struct Bulk {
    /// The number of bytes received. Only bare UDP can receive fewer than were sent.
    pub arrived: u64,
    /// The time from the first write until the server confirmed the whole transfer.
    pub elapsed: Duration,
    /// The CPU time of both processes.
    pub processor: Duration,
}

/// Serves clients forever.
///
/// # Errors
///
/// Fails if the listener returns an error. An error on one connection is only printed.
pub fn serve<T: Transport>(transport: &T) -> io::Result<()> {
    let (listener, address) = transport.listen()?;
    peer::announce(address)?;
    let pattern = Pattern::new();
    let mut buffer = vec![0; READ];
    loop {
        let mut stream = transport.accept(&listener)?;
        if let Err(error) = serve_one(&mut stream, &pattern, &mut buffer) {
            eprintln!("server error: {error}");
        }
    }
}

fn serve_one(
    stream: &mut (impl Read + Write),
    pattern: &Pattern,
    buffer: &mut [u8],
) -> io::Result<()> {
    let mut work = [0];
    stream.read_exact(&mut work)?;
    match work {
        [BULK] => serve_bulk(stream, pattern, buffer)?,
        [PING_PONG] => serve_ping_pong(stream, buffer)?,
        [CONNECT] => {
            stream.write_all(&work)?;
            wait_for_close(stream)?;
        }
        _ => return Err(wrong("unknown workload")),
    }
    Ok(())
}

/// Waits for the client to close first, so that the client does not get a reset while it is still
/// reading.
fn wait_for_close(stream: &mut impl Read) -> io::Result<()> {
    let _ = stream.read(&mut [0])?;
    Ok(())
}

fn serve_bulk(
    stream: &mut (impl Read + Write),
    pattern: &Pattern,
    buffer: &mut [u8],
) -> io::Result<()> {
    let begin = cpu::time();
    let [connection, total] = [read_number(stream)?, read_number(stream)?];
    let mut offset = 0;
    let mut wrong_pieces = 0_u64;
    while offset < total {
        let length = stream.read(buffer)?;
        if length == 0 {
            return Err(wrong("the stream ended too early"));
        }
        wrong_pieces += u64::from(!pattern.matches(connection, offset, &buffer[..length]));
        offset += wide(length);
    }
    let processor = nanos(cpu::time().saturating_sub(begin));
    stream.write_all(
        &[offset, wrong_pieces, processor]
            .map(u64::to_be_bytes)
            .concat(),
    )?;
    wait_for_close(stream)
}

fn serve_ping_pong(stream: &mut (impl Read + Write), buffer: &mut [u8]) -> io::Result<()> {
    let size = usize::try_from(read_number(stream)?).unwrap_or(usize::MAX);
    let message = &mut buffer[..size.min(MESSAGE_MAX)];
    loop {
        match stream.read(message)? {
            0 => return Ok(()),
            length => {
                stream.read_exact(&mut message[length..])?;
                stream.write_all(message)?;
            }
        }
    }
}

/// Sends `total` bytes, and waits until the server has all of them. `write` is the size of each
/// write in bytes.
///
/// # Errors
///
/// Fails on a stream error, or if the server received different data.
pub fn bulk<T: Transport>(
    transport: &T,
    server: SocketAddr,
    connection: u64,
    write: usize,
    total: u64,
) -> io::Result<Bulk> {
    let pattern = Pattern::new();
    let mut stream = transport.connect(server)?;
    let (begin, processor) = (now(), cpu::time());
    let mut request = vec![BULK];
    request.extend(connection.to_be_bytes());
    request.extend(total.to_be_bytes());
    stream.write_all(&request)?;
    let write = write.min(SLICE_MAX);
    let mut offset = 0;
    while offset < total {
        let length = usize::try_from(total - offset).map_or(write, |left| left.min(write));
        stream.write_all(pattern.slice(connection, offset, length))?;
        offset += wide(length);
    }
    let arrived = read_number(&mut stream)?;
    let wrong_pieces = read_number(&mut stream)?;
    let theirs = Duration::from_nanos(read_number(&mut stream)?);
    let elapsed = begin.elapsed();
    transport.finish(&mut stream)?;
    if arrived != total || wrong_pieces > 0 {
        return Err(wrong("the received data differs from what was sent"));
    }
    Ok(Bulk {
        arrived,
        elapsed,
        processor: cpu::time().saturating_sub(processor) + theirs,
    })
}

/// Sends `count` messages of `size` bytes, each after the echo of the previous one. Returns the
/// sorted round-trip times in nanoseconds. An additional 10% are sent first as a warm-up.
///
/// # Errors
///
/// Fails on a stream error, or if an echo differs from its message.
pub fn ping_pong<T: Transport>(
    transport: &T,
    server: SocketAddr,
    size: usize,
    count: u64,
) -> io::Result<Vec<u64>> {
    let mut stream = transport.connect(server)?;
    let mut request = vec![PING_PONG];
    request.extend(wide(size).to_be_bytes());
    stream.write_all(&request)?;
    let times = round_trips(size, count, |message, answer| {
        stream.write_all(message)?;
        stream.read_exact(answer)
    })?;
    transport.finish(&mut stream)?;
    Ok(times)
}

/// Times `count` calls of `exchange` after a warm-up, and returns the sorted nanoseconds.
pub(super) fn round_trips(
    size: usize,
    count: u64,
    mut exchange: impl FnMut(&[u8], &mut [u8]) -> io::Result<()>,
) -> io::Result<Vec<u64>> {
    let pattern = Pattern::new();
    let mut answer = vec![0; size];
    let mut times = Vec::new();
    for number in 0..count + count / 10 {
        let message = pattern.slice(number, 0, size);
        let begin = now();
        exchange(message, &mut answer)?;
        let time = begin.elapsed();
        if message != answer {
            return Err(wrong("the response differs from the request"));
        }
        if number >= count / 10 {
            times.push(nanos(time));
        }
    }
    times.sort_unstable();
    Ok(times)
}

/// Connects `count` times in sequence; each connection carries one byte each way and is closed.
///
/// # Errors
///
/// Fails on a stream error, or if the server responds with a different byte.
pub fn connects<T: Transport>(
    transport: &T,
    server: SocketAddr,
    count: u64,
) -> io::Result<Duration> {
    let begin = now();
    for _ in 0..count {
        let mut stream = transport.connect(server)?;
        stream.write_all(&[CONNECT])?;
        let mut answer = [0];
        stream.read_exact(&mut answer)?;
        if answer != [CONNECT] {
            return Err(wrong("the response differs from the request"));
        }
    }
    Ok(begin.elapsed())
}

fn read_number(stream: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    stream.read_exact(&mut bytes)?;
    Ok(u64::from_be_bytes(bytes))
}

pub(super) fn wide(length: usize) -> u64 {
    u64::try_from(length).expect("a length in memory is no more than 64 bits")
}

pub(super) fn wrong(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
