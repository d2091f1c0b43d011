//! Sequential connections between two threads, each with one byte in both directions.

use std::io::{self, Read, Write};
use std::thread;

use aqueduct::{Config, Listener, Stream};

pub(crate) fn repeat(config: &Config, count: u32) -> io::Result<()> {
    let listener = Listener::bind_with("127.0.0.1:0", config)?;
    let address = listener.local_addr()?;
    let server = thread::spawn(move || {
        (0..count).try_for_each(|_| {
            let (stream, _) = listener.accept()?;
            io::copy(&mut &stream, &mut &stream).map(drop)
        })
    });
    for number in 0..count {
        let (request, mut response) = ([number.to_le_bytes()[0]], [0]);
        let mut stream = Stream::connect_with(address, config)?;
        stream.write_all(&request)?;
        stream.read_exact(&mut response)?;
        if response != request {
            return Err(io::Error::other("the response differs from the request"));
        }
    }
    server.join().expect("the server does not panic")
}
