//! Runs the protocol core on sockets of your own, without aqueduct's runtime.
//!
//! ```console
//! $ cargo run --example custom_driver
//! ```
//!
//! A client and a server exchange a megabyte over `std::net::UdpSocket`. `host.rs` is the driver,
//! and this file gives it a socket and a clock.

mod host;

use std::error::Error;
use std::io::ErrorKind;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use aqueduct::Config;
use aqueduct::protocol::connection::{ReadError, WriteError};
use aqueduct::protocol::time::Time;

use self::host::Host;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

fn main() -> Result<()> {
    let data = Vec::from_iter((0..1_000_000_u32).map(|it| (it % 251) as u8));
    let (ours, theirs) = (
        UdpSocket::bind("127.0.0.1:0")?,
        UdpSocket::bind("127.0.0.1:0")?,
    );
    let [mut client, mut server] = [1, 2].map(|seed| Host::new(Config::new(), [seed; 32]));
    server.listen();
    client.connect(Time::ZERO, theirs.local_addr()?)?;

    let sent = data.clone();
    let server = std::thread::spawn(move || exchange(server, &theirs, &sent));
    let at_client = exchange(client, &ours, &data)?;
    let at_server = server.join().expect("the server does not panic")?;
    if at_client != data || at_server != data {
        return Err("the data differs".into());
    }
    println!("each side has received {} correct bytes", data.len());
    Ok(())
}

/// Sends `unsent`, and returns what the peer has sent.
fn exchange(mut host: Host, socket: &UdpSocket, mut unsent: &[u8]) -> Result<Vec<u8>> {
    #[expect(
        clippy::disallowed_methods,
        reason = "a driver reads the clock that the core may not"
    )]
    let started = Instant::now();
    let now = || Time::ZERO + started.elapsed();
    let (mut read, mut buffer) = (Vec::new(), vec![0; 65_536]);
    loop {
        if let Some(connection) = host.connection() {
            match connection.write(unsent) {
                Ok(len) => unsent = &unsent[len..],
                Err(WriteError::Failed(reason)) => return Err(reason.into()),
                Err(_) => {}
            }
            if unsent.is_empty() {
                connection.shutdown_write();
            }
            loop {
                match connection.read(&mut buffer) {
                    Ok(0) | Err(ReadError::Blocked) => break,
                    Ok(len) => read.extend(&buffer[..len]),
                    Err(error) => return Err(error.into()),
                }
            }
        }
        let deadline = host.poll(now());
        for (to, datagram) in host.outbox.drain(..) {
            socket.send_to(&datagram, to)?;
        }
        if host.is_done() {
            let failure = host.connection().and_then(|it| it.take_error());
            return failure.map_or(Ok(read), |reason| Err(reason.into()));
        }
        // A socket's timeout must not be zero.
        socket.set_read_timeout(deadline.map(|at| (at - now()).max(Duration::from_micros(1))))?;
        match socket.recv_from(&mut buffer) {
            Ok((len, from)) => host.receive(now(), from, &mut buffer[..len]),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
            Err(error) => return Err(error.into()),
        }
    }
}
