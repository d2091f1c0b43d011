//! Transfers 1 MB over loopback. `.ci/full packaging` builds this outside the checkout.

use std::io::{self, Read, Write};
use std::thread;

use aqueduct::{Listener, Stream};

fn main() -> io::Result<()> {
    let sent: Vec<u8> = (0..250_000_u32).flat_map(u32::to_le_bytes).collect();
    let listener = Listener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let server = thread::spawn(move || {
        let mut received = Vec::new();
        listener.accept()?.0.read_to_end(&mut received)?;
        io::Result::Ok(received)
    });
    Stream::connect(address)?.write_all(&sent)?;
    let received = server.join().expect("the server does not panic")?;
    assert!(received == sent, "the received data differs");
    println!("{} bytes verified", received.len());
    Ok(())
}
