//! Endpoints that can be reached only over TCP.

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use aqueduct::tokio::Endpoint;
use aqueduct::{Config, TcpMode};

pub fn transport() -> Config {
    Config::new().with_tcp(TcpMode::Only)
}

/// Returns an endpoint, and the address of a TCP proxy for it. That port has no UDP socket, so a
/// connection that ignores the configuration fails.
pub async fn endpoint() -> (Endpoint, String) {
    let builder = Endpoint::builder().config(transport());
    let endpoint = Endpoint::bind_with("127.0.0.1:0", builder).await.unwrap();
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, to) = (proxy.local_addr().unwrap(), endpoint.local_addr().unwrap());
    thread::spawn(move || {
        for near in proxy.incoming().flatten() {
            if let Ok(far) = TcpStream::connect(to) {
                forward(near.try_clone().unwrap(), far.try_clone().unwrap());
                forward(far, near);
            }
        }
    });
    (endpoint, address.to_string())
}

fn forward(mut from: TcpStream, mut to: TcpStream) {
    thread::spawn(move || {
        let _ = to.set_nodelay(true);
        let _ = io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Both);
    });
}
