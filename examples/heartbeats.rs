//! Two processes that watch each other with heartbeats.
//!
//!     cargo run --features rpc --example heartbeats -- listen 127.0.0.1:7000
//!     cargo run --features rpc --example heartbeats -- connect 127.0.0.1:7000
//!
//! Kill one with Ctrl-C, or pause it with Ctrl-Z. The other reports that, and exits.

use std::env;
use std::error::Error;
use std::sync::mpsc;

use aqueduct::detect::{HeartbeatsConfig, Monitor, PeerEvent};
use aqueduct::{Listener, Stream};

fn main() -> Result<(), Box<dyn Error>> {
    let stream = match &Vec::from_iter(env::args())[..] {
        [_, role, address] if role == "listen" => {
            let listener = Listener::bind(address)?;
            println!("listening on {}", listener.local_addr()?);
            listener.accept()?.0
        }
        [_, role, address] if role == "connect" => Stream::connect(address)?,
        _ => return Err("usage: heartbeats listen|connect ADDRESS".into()),
    };

    // The monitor's thread sends a heartbeat every 100 ms. Heartbeats are datagrams, so the stream
    // stays free for the application's data.
    let (sender, events) = mpsc::channel();
    let monitor = Monitor::start(HeartbeatsConfig::default(), move |event| {
        // This fails only after the loop below has ended.
        let _ = sender.send(event);
    })?;
    monitor.attach(stream.peer_addr()?, &stream)?;

    for event in events {
        match event {
            PeerEvent::Up(peer) => println!("{peer} is up"),
            // `ProcessDead` means that the peer's port or stream is closed. `PathDead` means
            // silence, after which a program that kept waiting might see `Up` again.
            PeerEvent::Down(peer, verdict) => {
                println!("{peer} is down: {verdict:?}");
                break;
            }
            _ => {}
        }
    }
    Ok(())
}
