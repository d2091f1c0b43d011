//! Appends a client's input to a file at a server, and loses or repeats no byte when either the
//! connection or the server fails.
//!
//! Run these in two terminals, and type some lines. Then kill the server, type more, and start it again.
//!
//!     cargo run --example reconnect -- store 127.0.0.1:7000 stored.txt
//!     cargo run --example reconnect -- send 127.0.0.1:7000 /dev/stdin
//!
//! A write shows only that data is in the send buffer, and a transport's ACK only that it has reached
//! the server's memory. So the server reports its *offset*, the number of bytes on its disk: when a
//! connection opens, and after each write. The client keeps what lies beyond that offset, and sends
//! it again on its next connection.
//!
//! The client waits for each batch, which limits it to 1 MiB per round trip. The server has one file,
//! for one client. With several, each would first send its name.

#![expect(clippy::disallowed_methods, reason = "a backoff sleeps")]

use std::error::Error;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::time::Duration;
use std::{env, thread};

use aqueduct::{Config, Listener, Stream};

const BATCH: usize = 1 << 20;
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

fn main() -> Result<(), Box<dyn Error>> {
    // A connection outlasts a shorter outage by itself, and fails after a longer one.
    let config = Config::new().with_peer_timeout(Some(Duration::from_secs(30)));
    match &Vec::from_iter(env::args())[..] {
        [_, role, address, path] if role == "send" => send(address, &config, File::open(path)?),
        [_, role, address, path] if role == "store" => Ok(store(address, &config, path)?),
        _ => Err("usage: reconnect send|store ADDRESS FILE".into()),
    }
}

/// The input that the server has not confirmed yet.
#[derive(Default)]
struct Unconfirmed {
    /// The offset of the first byte in the server's file. The first connection tells it.
    offset: Option<u64>,
    bytes: Vec<u8>,
}

/// A new connection cures a failed one, but not a server that has lost confirmed data.
enum Failure {
    Connection(io::Error),
    WrongOffset(u64),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Failure::Connection(error)
    }
}

fn send(address: &str, config: &Config, mut input: impl Read) -> Result<(), Box<dyn Error>> {
    let (mut connection, mut unconfirmed) = (None, Unconfirmed::default());
    let mut batch = vec![0; BATCH];
    loop {
        match input.read(&mut batch)? {
            0 => return Ok(()),
            len => unconfirmed.bytes.extend(&batch[..len]),
        }
        let mut backoff = BACKOFF_MIN;
        while let Err(failure) = deliver(address, config, &mut connection, &mut unconfirmed) {
            match failure {
                Failure::Connection(error) => eprintln!("connecting again: {error}"),
                Failure::WrongOffset(offset) => {
                    return Err(format!("the server reports the wrong offset {offset}").into());
                }
            }
            // A dropped stream would keep sending its data, and hold up the new one at the server.
            if let Some(stream) = connection.take() {
                stream.abort(0);
            }
            // Jitter keeps the clients of a restarted server from returning all at once.
            let percent = 50 + RandomState::new().hash_one(()) % 51;
            thread::sleep(backoff * percent as u32 / 100);
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }
}

/// Connects if necessary, sends the unconfirmed bytes, and waits until the server has stored them.
fn deliver(
    address: &str,
    config: &Config,
    connection: &mut Option<Stream>,
    unconfirmed: &mut Unconfirmed,
) -> Result<(), Failure> {
    let stream = match connection {
        Some(stream) => stream,
        None => {
            let stream = connection.insert(Stream::connect_with(address, config)?);
            // The server may have stored more than it could confirm.
            read_offset(stream, unconfirmed)?;
            stream
        }
    };
    stream.write_all(&unconfirmed.bytes)?;
    while !unconfirmed.bytes.is_empty() {
        read_offset(stream, unconfirmed)?;
    }
    Ok(())
}

/// Reads the server's next offset, and forgets the bytes before it.
fn read_offset(mut stream: &Stream, unconfirmed: &mut Unconfirmed) -> Result<(), Failure> {
    let mut offset = [0; 8];
    stream.read_exact(&mut offset)?;
    let offset = u64::from_be_bytes(offset);
    let stored = offset
        .checked_sub(unconfirmed.offset.unwrap_or(offset))
        .filter(|len| *len <= unconfirmed.bytes.len() as u64)
        .ok_or(Failure::WrongOffset(offset))?;
    unconfirmed.bytes.drain(..stored as usize);
    unconfirmed.offset = Some(offset);
    Ok(())
}

fn store(address: &str, config: &Config, path: &str) -> io::Result<()> {
    let file = File::options().append(true).create(true).open(path)?;
    let listener = Listener::bind_with(address, config)?;
    println!("listening on {}", listener.local_addr()?);
    // Serving one connection at a time keeps an old one from appending behind a new one's offset.
    loop {
        let (stream, peer) = listener.accept()?;
        if let Err(error) = append(&stream, &file) {
            eprintln!("{peer}: {error}");
        }
    }
}

fn append(mut stream: &Stream, mut file: &File) -> io::Result<()> {
    let mut buffer = vec![0; BATCH];
    loop {
        file.sync_data()?;
        stream.write_all(&file.metadata()?.len().to_be_bytes())?;
        match stream.read(&mut buffer)? {
            0 => return Ok(()),
            len => file.write_all(&buffer[..len])?,
        }
    }
}
