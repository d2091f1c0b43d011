//! Parses address arguments, and binds every address of a name.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use aqueduct::tokio::resolvable;
use tokio::net::{TcpListener, TcpSocket};

use crate::error::{Error, log};

/// How many ports to try when port 0 must be free on several addresses.
const PORT_ATTEMPTS: usize = 8;
/// How long to wait for a port that a stopping process still has, and how often to try it.
const RELEASE_WAIT: Duration = Duration::from_secs(1);
const RELEASE_CHECK: Duration = Duration::from_millis(50);
const TCP_BACKLOG: u32 = 4_096;

/// Checks that `text` has the form `HOST:PORT`. The name is resolved later, for each connection, so
/// that DNS changes take effect.
pub(crate) fn host_and_port(text: &str) -> Result<String, &'static str> {
    match text
        .rsplit_once(':')
        .map(|(host, port)| (host, port.parse()))
    {
        Some((host, Ok(1..=u16::MAX))) if !host.is_empty() => Ok(text.to_owned()),
        _ => Err("expected HOST:PORT, such as 127.0.0.1:22"),
    }
}

/// The distinct addresses of a `HOST:PORT` to listen on. There is at least one.
#[derive(Clone)]
pub(crate) struct ListenAddress(Vec<SocketAddr>);

impl ListenAddress {
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let mut addresses = Vec::new();
        for address in resolvable(text).to_socket_addrs().into_iter().flatten() {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        (!addresses.is_empty())
            .then_some(ListenAddress(addresses))
            .ok_or("expected HOST:PORT, such as 127.0.0.1:4000, or 0.0.0.0:4000 for all interfaces")
    }

    /// Binds every address on one port, and returns each listener with its local address.
    ///
    /// An address that this host lacks is skipped with a warning, unless all are. An address that
    /// stays in use is an error, because some clients would reach the other program.
    pub(crate) async fn bind<L>(
        &self,
        bind: impl AsyncFn(SocketAddr) -> io::Result<L>,
        local_addr: impl Fn(&L) -> io::Result<SocketAddr>,
    ) -> Result<Vec<(L, SocketAddr)>, Error> {
        let (mut attempts, start) = (PORT_ATTEMPTS, Instant::now());
        'port: loop {
            let (mut bound, mut skipped) = (Vec::<(L, SocketAddr)>::new(), Vec::new());
            for mut address in self.0.iter().copied() {
                let is_any_port = address.port() == 0;
                if let Some((_, first)) = bound.first() {
                    address.set_port(first.port());
                }
                match bind(address)
                    .await
                    .and_then(|it| local_addr(&it).map(|local| (it, local)))
                {
                    Ok(listener) => bound.push(listener),
                    Err(error) if error.kind() != ErrorKind::AddrInUse => {
                        skipped.push(Error::listen(address)(error));
                    }
                    Err(_) if is_any_port && attempts > 1 => {
                        attempts -= 1;
                        continue 'port;
                    }
                    // Nothing is served yet, so the thread may block.
                    Err(_) if !is_any_port && start.elapsed() < RELEASE_WAIT => {
                        std::thread::sleep(RELEASE_CHECK);
                        continue 'port;
                    }
                    Err(error) => return Err(Error::listen(address)(error)),
                }
            }
            if bound.is_empty() {
                return Err(skipped.swap_remove(0));
            }
            for error in skipped {
                log(format_args!("warning: {error}"));
            }
            return Ok(bound);
        }
    }

    /// Like [`ListenAddress::bind`], for a blocking listener.
    pub(crate) fn bind_blocking<L>(
        &self,
        bind: impl Fn(SocketAddr) -> io::Result<L>,
        local_addr: impl Fn(&L) -> io::Result<SocketAddr>,
    ) -> Result<Vec<(L, SocketAddr)>, Error> {
        let bound = pin!(self.bind(async |address| bind(address), local_addr));
        match bound.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(bound) => bound,
            Poll::Pending => unreachable!("the future awaits nothing that can be pending"),
        }
    }

    pub(crate) fn bind_tcp(&self) -> Result<Vec<(TcpListener, SocketAddr)>, Error> {
        let bind = |address: SocketAddr| {
            let socket = match address {
                SocketAddr::V4(_) => TcpSocket::new_v4()?,
                SocketAddr::V6(_) => TcpSocket::new_v6()?,
            };
            // Set SO_REUSEADDR only on Unix. On Windows, it lets another process take the port.
            socket.set_reuseaddr(cfg!(unix))?;
            socket.bind(address)?;
            socket.listen(TCP_BACKLOG)
        };
        self.bind_blocking(bind, TcpListener::local_addr)
    }
}

/// Accepts a connection from any of `listeners`. They take turns, so that none is starved.
pub(crate) async fn accept_any<L, T>(
    listeners: &mut [(L, SocketAddr)],
    poll_accept: impl Fn(&L, &mut Context<'_>) -> Poll<T>,
) -> T {
    listeners.rotate_left(listeners.len().min(1));
    std::future::poll_fn(|cx| {
        let mut polls = listeners.iter().map(|(it, _)| poll_accept(it, cx));
        polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
    })
    .await
}
