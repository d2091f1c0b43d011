//! The test cases, grouped by topic. They are compiled once for kernel TCP and once for aqueduct.

use std::io;
use std::net::SocketAddr;

use super::{KERNEL, TcpListener, TcpStream};

mod close;
mod connect;
mod data;
mod listen;
mod options;
mod reset;
mod shutdown;
mod timeouts;
mod traits;

/// Binds a listener to `addr`, and returns the client and server ends of a new connection.
fn pair(addr: SocketAddr) -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind(addr).expect("a free port");
    pair_with(&listener)
}

/// Connects to `listener`, and returns the client and server ends.
fn pair_with(listener: &TcpListener) -> (TcpStream, TcpStream) {
    let addr = listener
        .local_addr()
        .expect("a bound listener has an address");
    let client = TcpStream::connect(addr).expect("a listener answers");
    let (server, from) = listener.accept().expect("a connection waits");
    assert_eq!(
        from,
        client.local_addr().expect("an address"),
        "`accept` returns the client's address"
    );
    (client, server)
}

/// Returns the kind of the error in `result`. Panics if `result` is `Ok`.
#[track_caller]
fn kind<T: std::fmt::Debug>(result: io::Result<T>) -> io::ErrorKind {
    result.expect_err("an error").kind()
}

/// Waits until the connection is reset or closed. Polls `peer_addr`, because that does not consume
/// the pending error.
#[track_caller]
fn await_reset(stream: &TcpStream) {
    aqueduct_testkit::wait::eventually("the reset arrives", || stream.peer_addr().is_err());
}
