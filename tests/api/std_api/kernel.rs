//! Runs the cases over kernel TCP, which verifies that they expect the right behavior.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, Type};

pub(crate) use std::net::{TcpListener, TcpStream};

/// True if `TcpStream` and `TcpListener` are the types of `std::net`.
pub(crate) const KERNEL: bool = true;

/// Sets `SO_LINGER`. std's own method is unstable.
pub(crate) fn set_linger(stream: &TcpStream, linger: Option<Duration>) -> io::Result<()> {
    SockRef::from(stream).set_linger(linger)
}

/// Returns `SO_LINGER`. std's own method is unstable.
pub(crate) fn linger(stream: &TcpStream) -> io::Result<Option<Duration>> {
    SockRef::from(stream).linger()
}

/// Returns a listener that queues two connections. Linux queues one more than the backlog.
pub(crate) fn listen_for_two(addr: SocketAddr) -> io::Result<TcpListener> {
    listen_with_backlog(addr, 1)
}

/// Binds a listener with the given backlog.
fn listen_with_backlog(addr: SocketAddr, backlog: u16) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, None)?;
    socket.bind(&addr.into())?;
    socket.listen(backlog.into())?;
    Ok(socket.into())
}

/// An address that drops all SYNs for as long as this value lives.
#[derive(Debug)]
pub(crate) struct BlackHole {
    listener: TcpListener,
    _fillers: Vec<TcpStream>,
}

impl BlackHole {
    /// Binds a listener and fills its backlog, so that the kernel drops further SYNs.
    pub(crate) fn new(addr: SocketAddr) -> Self {
        let listener = listen_with_backlog(addr, 0).expect("a listener");
        let addr = listener.local_addr().expect("its address");
        let connect = |_| TcpStream::connect_timeout(&addr, Duration::from_millis(200)).ok();
        // Two connections should fill the backlog. Try up to four in case the kernel allows more.
        let _fillers = (0..4).map_while(connect).collect();
        BlackHole { listener, _fillers }
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.listener.local_addr().expect("its address")
    }
}

#[path = "cases/mod.rs"]
mod cases;
