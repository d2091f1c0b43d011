//! Sends a file, and waits until the receiving application has read all of it.
//!
//! Run these in two terminals. The receiver fails if its file already exists.
//!
//!     cargo run --example delivery_receipt -- receive 127.0.0.1:7000 copy.md
//!     cargo run --example delivery_receipt -- send 127.0.0.1:7000 README.md
//!
//! The transport provides the receipt, so the receiver writes no response. It shows that the data
//! was read, not that it was stored: only a response from the application can show that.

use std::env;
use std::error::Error;
use std::fs::File;
use std::io::{self, Read, Write};
use std::time::Duration;

use aqueduct::{Delivered, Listener, Stream};

fn main() -> Result<(), Box<dyn Error>> {
    match &Vec::from_iter(env::args())[..] {
        [_, role, address, path] if role == "send" => Ok(send(address, path)?),
        [_, role, address, path] if role == "receive" => Ok(receive(address, path)?),
        _ => Err("usage: delivery_receipt send|receive ADDRESS FILE".into()),
    }
}

fn send(address: &str, path: &str) -> io::Result<()> {
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::other(format!("{path} is not a regular file")));
    }
    let mut stream = Stream::connect(address)?;
    // The length lets the receiver tell a whole file from one whose sender stopped early.
    stream.write_all(&metadata.len().to_be_bytes())?;
    copy_exact(file, &stream, metadata.len())?;

    // A successful write means only that the data is in the send buffer.
    stream.wait_delivered(Delivered::Read, Duration::from_secs(30))?;
    println!("the receiver has read {} bytes", metadata.len());
    Ok(())
}

fn receive(address: &str, path: &str) -> io::Result<()> {
    let listener = Listener::bind(address)?;
    let file = File::create_new(path)?;
    println!("listening on {}", listener.local_addr()?);

    let (mut stream, _) = listener.accept()?;
    let mut header = [0; 8];
    stream.read_exact(&mut header)?;
    let len = u64::from_be_bytes(header);
    copy_exact(&stream, &file, len)?;
    file.sync_all()?;
    println!("stored {len} bytes");

    // Stay until the sender closes the stream, which it does once it has the receipt.
    match stream.read(&mut [0])? {
        0 => Ok(()),
        _ => Err(io::Error::other("unexpected data after the file")),
    }
}

/// Copies `len` bytes, and fails if the reader ends before that.
fn copy_exact(reader: impl Read, mut writer: impl Write, len: u64) -> io::Result<()> {
    match io::copy(&mut reader.take(len), &mut writer)? {
        copied if copied == len => Ok(()),
        copied => Err(io::Error::other(format!("got {copied} of {len} bytes"))),
    }
}
