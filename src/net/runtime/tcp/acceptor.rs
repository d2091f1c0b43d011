//! The TCP port of a bound address.
//!
//! It accepts connections only while the address has a listener, so that a health check fails when
//! clients are refused. Links that it has accepted outlive it.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::room::Room;
use super::{Links, pending_max};
use crate::runtime::sys::tcp::{Settings, TcpPort};
use crate::runtime::sys::{Mutex, Namespace, Registry, Token, lock};

/// The token of the listening socket.
pub(crate) const ACCEPTOR: Token = Token(usize::MAX - 3);

/// The most connections that one call accepts, so that a flood cannot hold the event loop.
const ACCEPTS_MAX: usize = 64;
/// The pause after `accept` has failed, or while too many links are pending.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// Accepts the links of a listener. Take its lock before that of [`Links`].
#[derive(Debug, Default)]
pub(crate) struct Acceptor(Mutex<Option<Box<Bound>>>);

#[derive(Debug)]
struct Bound {
    local: SocketAddr,
    namespace: Namespace,
    settings: Settings,
    /// `None` between one listener and the next.
    port: Option<TcpPort>,
    is_listening: bool,
    /// When to accept the connections that the last call left in the kernel.
    retry_at: Option<Time>,
}

impl Acceptor {
    /// Binds the port, unless an earlier binding of this shard still holds it.
    pub(crate) fn bind(&self, local: SocketAddr, settings: Settings) -> io::Result<()> {
        let mut bound = lock(&self.0);
        if let Some(bound) = bound.as_mut() {
            bound.settings = settings;
            return Ok(());
        }
        let port = TcpPort::bind(&settings, local).map_err(|error| explain(local, &error))?;
        *bound = Some(Box::new(Bound {
            local,
            namespace: Namespace::current(),
            settings,
            port: Some(port),
            is_listening: false,
            retry_at: None,
        }));
        Ok(())
    }

    /// Starts to accept links, if a port is bound.
    pub(crate) fn listen(&self, registry: &Registry) -> io::Result<()> {
        let mut bound = lock(&self.0);
        let Some(bound) = bound.as_mut() else {
            return Ok(());
        };
        (bound.listen(registry)).map_err(|error| explain(bound.local, &error))
    }

    /// Frees the port until the next [`Acceptor::listen`].
    pub(crate) fn unlisten(&self) {
        if let Some(port) = lock(&self.0).as_mut().and_then(|it| it.port.take()) {
            port.close();
        }
    }

    pub(crate) fn close(&self) {
        if let Some(port) = lock(&self.0).take().and_then(|it| it.port) {
            port.close();
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        lock(&self.0).as_ref()?.retry_at
    }

    /// Moves new connections from the kernel to the first of `shards`, which share the address.
    pub(crate) fn accept(&self, now: Time, shards: &[&Links], registry: &Registry) {
        if let Some(bound) = lock(&self.0).as_mut() {
            bound.retry_at = bound.accept(now, shards, registry);
        }
    }
}

impl Bound {
    fn listen(&mut self, registry: &Registry) -> io::Result<()> {
        let mut port = match self.port.take() {
            Some(port) if self.is_listening => {
                self.port = Some(port);
                return Ok(());
            }
            Some(port) => port,
            None if !self.namespace.is_current() => {
                let why = "this thread is in another network namespace";
                return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
            }
            None => TcpPort::bind(&self.settings, self.local)?,
        };
        port.listen(registry, ACCEPTOR)?;
        (self.port, self.is_listening) = (Some(port), true);
        Ok(())
    }

    /// Returns when to go on, if connections may be left.
    fn accept(&self, now: Time, shards: &[&Links], registry: &Registry) -> Option<Time> {
        let port = self.port.as_ref()?;
        for _ in 0..ACCEPTS_MAX {
            let room = Room::find(shards, pending_max(), now);
            if matches!(room, Room::Full) {
                return Some(now + ACCEPT_PAUSE);
            }
            let accepted = port.accept(&self.settings);
            if let (Ok(_), Room::InPlaceOf(links, token)) = (&accepted, room) {
                links.evict_link(token);
            }
            match accepted.and_then(|link| shards[0].add_accepted(registry, link, now)) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
                Err(error) => {
                    aqueduct_proto::log!(DEBUG, %error, "cannot accept a TCP connection");
                    return Some(now + ACCEPT_PAUSE);
                }
            }
        }
        Some(now)
    }
}

fn explain(local: SocketAddr, error: &io::Error) -> io::Error {
    let why = format!("cannot open the TCP port at {local}, beside the UDP port: {error}");
    io::Error::new(error.kind(), why)
}
