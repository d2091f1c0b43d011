//! Sends a message to `echo_server`, and prints the response.
//!
//!     cargo run --example echo_client -- 127.0.0.1:7000 hello

use std::env;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::time::Duration;

use aqueduct::Stream;

fn main() -> io::Result<()> {
    let address = env::args().nth(1).unwrap_or("127.0.0.1:7000".into());
    let message = env::args().nth(2).unwrap_or("hello".into());

    let mut stream = Stream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    stream.write_all(message.as_bytes())?;
    // The server now reads the end of the stream, and can still respond.
    stream.shutdown(Shutdown::Write)?;

    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    println!("{response}");
    Ok(())
}
