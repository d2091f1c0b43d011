//! Non-blocking TCP sockets, which carry packets where UDP is blocked.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr};

use aqueduct_proto::congestion::Congestion;
use aqueduct_proto::connection::PathClass;
use mio::{Interest, Registry, Token};
use socket2::{Domain, Protocol, SockRef, Type};

use super::socket::Socket;

/// The usual limit on unsent bytes in the kernel. An ACK or a datagram waits behind them.
#[cfg(target_os = "linux")]
const UNSENT_MAX: u32 = 64 << 10;
const BACKLOG: i32 = 4_096;

/// The options of a UDP socket that its TCP sockets must share, so that they take the same route.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    ttl: u32,
    only_v6: bool,
    #[cfg(target_os = "linux")]
    routing: Routing,
    /// The kernel's name for the congestion controller.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    congestion: Option<&'static str>,
}

#[cfg(target_os = "linux")]
#[derive(Clone, Debug)]
struct Routing {
    device: Option<Vec<u8>>,
    mark: u32,
    dscp: u32,
}

impl Settings {
    pub(crate) fn of(udp: &Socket, congestion: &Congestion) -> io::Result<Self> {
        let (socket, is_v6) = (udp.as_socket(), udp.local_addr()?.is_ipv6());
        Ok(Settings {
            ttl: udp.ttl()?,
            only_v6: is_v6 && socket.only_v6()?,
            #[cfg(target_os = "linux")]
            routing: Routing {
                device: socket.device().unwrap_or(None),
                mark: socket.mark().unwrap_or(0),
                dscp: match is_v6 {
                    true => socket.tclass_v6().unwrap_or(0) & 0xfc,
                    false => socket.tos_v4().unwrap_or(0) & 0xfc,
                },
            },
            congestion: match congestion {
                Congestion::NewReno => Some("reno"),
                Congestion::Cubic => Some("cubic"),
                Congestion::Auto | Congestion::Bbr => Some("bbr"),
                _ => None,
            },
        })
    }

    fn open(&self, like: SocketAddr) -> io::Result<socket2::Socket> {
        let domain = Domain::for_address(like);
        let socket = socket2::Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
        socket.set_nonblocking(true)?;
        super::socket::set_ttl(&SockRef::from(&socket), like.is_ipv4(), self.ttl)?;
        if like.is_ipv6() {
            socket.set_only_v6(self.only_v6)?;
        }
        #[cfg(target_os = "linux")]
        self.routing.apply(&socket, like.is_ipv6())?;
        Ok(socket)
    }

    /// Sets the options of a connection. Only speed depends on them, so a refusal is ignored.
    fn tune(&self, socket: &SockRef<'_>, peer: SocketAddr) {
        let _ = socket.set_tcp_nodelay(true);
        // Loopback has no queue to keep short, and is faster without pacing.
        if !PathClass::of(peer).is_loopback() {
            #[cfg(target_os = "linux")]
            {
                let _ = socket.set_tcp_notsent_lowat(UNSENT_MAX);
                let _ = (self.congestion).map(|name| socket.set_tcp_congestion(name.as_bytes()));
            }
        }
    }
}

#[cfg(target_os = "linux")]
impl Routing {
    fn apply(&self, socket: &socket2::Socket, is_v6: bool) -> io::Result<()> {
        if let Some(device) = &self.device {
            socket.bind_device(Some(device))?;
        }
        if self.mark != 0 {
            socket.set_mark(self.mark)?;
        }
        match self.dscp {
            0 => Ok(()),
            dscp if is_v6 => socket.set_tclass_v6(dscp),
            dscp => socket.set_tos_v4(dscp),
        }
    }
}

/// A TCP connection.
#[derive(Debug)]
pub(crate) struct TcpSocket(mio::net::TcpStream);

impl TcpSocket {
    /// Starts to connect. If the port of `from` is taken, any other is used.
    pub(crate) fn connect(
        settings: &Settings,
        from: Option<SocketAddr>,
        to: SocketAddr,
    ) -> io::Result<Self> {
        let socket = settings.open(to)?;
        if let Some(mut from) = from {
            socket.bind(&from.into()).or_else(|_| {
                from.set_port(0);
                socket.bind(&from.into())
            })?;
        }
        settings.tune(&SockRef::from(&socket), to);
        match socket.connect(&to.into()) {
            Err(error) if !is_in_progress(&error) => Err(error),
            _ => Ok(TcpSocket(mio::net::TcpStream::from_std(socket.into()))),
        }
    }

    /// Returns the local address once the socket has connected.
    pub(crate) fn poll_connect(&self) -> io::Result<Option<SocketAddr>> {
        if let Some(error) = self.0.take_error()? {
            return Err(error);
        }
        let Ok(peer) = self.0.peer_addr() else {
            return Ok(None);
        };
        match self.0.local_addr()? {
            // Without a listener, a connect to an ephemeral port can reach its own socket.
            local if local == peer => Err(io::ErrorKind::ConnectionRefused.into()),
            local => Ok(Some(local)),
        }
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    pub(crate) fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.register(&mut self.0, token, Interest::READABLE | Interest::WRITABLE)
    }

    /// Requests another event if the socket is still ready.
    pub(crate) fn rearm(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.reregister(&mut self.0, token, Interest::READABLE | Interest::WRITABLE)
    }

    pub(crate) fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        registry.deregister(&mut self.0)
    }

    pub(crate) fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        (&self.0).read(buffer)
    }

    pub(crate) fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.peek(buffer)
    }

    pub(crate) fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        (&self.0).write(bytes)
    }

    /// Lets the kernel take `extra` more unsent bytes than usual.
    #[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
    pub(crate) fn raise_unsent_limit(&self, extra: u32) {
        #[cfg(target_os = "linux")]
        let _ = SockRef::from(&self.0).set_tcp_notsent_lowat(UNSENT_MAX.saturating_add(extra));
    }

    pub(crate) fn shutdown_write(&self) -> io::Result<()> {
        self.0.shutdown(Shutdown::Write)
    }
}

fn is_in_progress(error: &io::Error) -> bool {
    #[cfg(unix)]
    if error.raw_os_error() == Some(libc::EINPROGRESS) {
        return true;
    }
    error.kind() == io::ErrorKind::WouldBlock
}

/// A bound TCP port.
#[derive(Debug)]
pub(crate) struct TcpPort(mio::net::TcpListener);

impl TcpPort {
    /// Binds the port, which refuses connections until [`TcpPort::listen`].
    pub(crate) fn bind(settings: &Settings, local: SocketAddr) -> io::Result<Self> {
        let socket = settings.open(local)?;
        // As in std, so that the connections of an earlier listener do not hold the port.
        #[cfg(unix)]
        socket.set_reuse_address(true)?;
        socket.bind(&local.into())?;
        Ok(TcpPort(mio::net::TcpListener::from_std(socket.into())))
    }

    pub(crate) fn listen(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        SockRef::from(&self.0).listen(BACKLOG)?;
        registry.register(&mut self.0, token, Interest::READABLE)
    }

    pub(crate) fn accept(&self, settings: &Settings) -> io::Result<(TcpSocket, SocketAddr)> {
        let (stream, peer) = self.0.accept()?;
        settings.tune(&SockRef::from(&stream), peer);
        Ok((TcpSocket(stream), peer))
    }

    /// Frees the port, even if a child process holds a copy of the descriptor.
    pub(crate) fn close(self) {
        let _ = SockRef::from(&self.0).shutdown(Shutdown::Both);
    }
}
