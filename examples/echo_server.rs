//! An echo server with one thread per connection. `echo_client` is its client.
//!
//!     cargo run --example echo_server -- 127.0.0.1:7000

use std::{env, io, thread};

use aqueduct::Listener;

fn main() -> io::Result<()> {
    let address = env::args().nth(1).unwrap_or("127.0.0.1:7000".into());
    let listener = Listener::bind(address)?;
    println!("listening on {}", listener.local_addr()?);
    loop {
        let (stream, peer) = listener.accept()?;
        // As with `TcpStream`, a shared reference can read and write. Dropping the stream closes
        // it, and its remaining data is delivered in the background.
        thread::spawn(move || match io::copy(&mut &stream, &mut &stream) {
            Ok(len) => println!("echoed {len} bytes to {peer}"),
            Err(error) => eprintln!("{peer}: {error}"),
        });
    }
}
