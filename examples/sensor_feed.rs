//! Sends ten readings per second. It skips those that a slow link would deliver late, and connects
//! again after a failure. If every reading must arrive, see `reconnect` instead.
//!
//! Run these in two terminals. Then stop the collector, and start it again.
//!
//!     cargo run --example sensor_feed -- collect 127.0.0.1:7000
//!     cargo run --example sensor_feed -- send 127.0.0.1:7000

#![expect(
    clippy::disallowed_methods,
    reason = "a sensor sleeps between its readings"
)]

use std::error::Error;
use std::time::Duration;
use std::{env, io, thread};

use aqueduct::{Config, Listener, Stream};

const PERIOD: Duration = Duration::from_millis(100);

fn main() -> Result<(), Box<dyn Error>> {
    match &Vec::from_iter(env::args())[..] {
        [_, role, address] if role == "send" => send(address),
        [_, role, address] if role == "collect" => Ok(collect(address)?),
        _ => Err("usage: sensor_feed send|collect ADDRESS".into()),
    }
}

fn send(address: &str) -> ! {
    let mut readings = (0_u64..).map(|number| format!("reading {number}"));
    loop {
        if let Err(error) = feed(address, &mut readings) {
            eprintln!("connecting again: {error}");
        }
        thread::sleep(Duration::from_secs(1));
    }
}

fn feed(address: &str, readings: impl Iterator<Item = String>) -> io::Result<()> {
    // The connection outlasts a shorter outage by itself.
    let config = Config::new().with_peer_timeout(Some(Duration::from_secs(60)));
    let stream = Stream::connect_with(address, &config)?;
    // A reading that has waited this long is dropped, so that newer ones get the link.
    stream.set_datagram_max_age(Some(2 * PERIOD))?;
    for reading in readings {
        stream.send_datagram(reading.as_bytes())?;
        thread::sleep(PERIOD);
    }
    Ok(())
}

fn collect(address: &str) -> io::Result<()> {
    let listener = Listener::bind(address)?;
    println!("listening on {}", listener.local_addr()?);
    loop {
        let (stream, peer) = listener.accept()?;
        thread::spawn(move || {
            let mut buffer = [0; 1200];
            // The timeout ends this thread if the sensor vanishes.
            stream.set_read_timeout(Some(Duration::from_secs(120)))?;
            while let Ok(len) = stream.recv_datagram(&mut buffer) {
                println!("{peer}: {}", buffer[..len].escape_ascii());
            }
            io::Result::Ok(())
        });
    }
}
