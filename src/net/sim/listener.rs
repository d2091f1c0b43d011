//! [`Listener`]: accepts simulated connections.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use aqueduct_proto::config::Config;
use aqueduct_proto::connection::Linger;
use aqueduct_proto::endpoint::Listening;
use aqueduct_sim::{HostId, Io};
use tokio::task::coop;

use super::Stream;
use super::addresses::{ToSocketAddrs, lookup_host};
use super::network::{Backlog, Network, WorldId};
use super::ports::source_for;
use crate::connect::no_address;
use crate::error::invalid;

const RESET: Linger = Linger::For(Duration::ZERO);

/// A server socket on a simulated host, like [`crate::tokio::Listener`].
///
/// Dropping it resets pending connections. Accepted streams continue.
#[derive(Debug)]
pub struct Listener {
    world: WorldId,
    port: HostId,
    local: SocketAddr,
    nodelay: bool,
}

impl Listener {
    /// Binds to an address of the calling host. Port 0 selects a free port.
    ///
    /// # Errors
    /// `AddrInUse` if the port is taken, or `AddrNotAvailable` for another host's address.
    ///
    /// # Cancel safety
    /// It never waits.
    pub async fn bind<A: ToSocketAddrs>(addr: A) -> io::Result<Listener> {
        Listener::bind_with(addr, &Config::default()).await
    }

    /// Like [`Listener::bind`], with a configuration for accepted streams.
    ///
    /// # Errors
    /// As [`Listener::bind`], or `InvalidInput` for an invalid configuration.
    ///
    /// # Cancel safety
    /// It never waits.
    pub async fn bind_with<A: ToSocketAddrs>(addr: A, config: &Config) -> io::Result<Listener> {
        config.validate().map_err(invalid)?;
        let mut result = Err(no_address());
        for addr in lookup_host(addr).await? {
            result = result.or_else(|_| Network::current(|it, host| bind(it, host, addr, config)));
        }
        result
    }

    /// Waits for an incoming connection.
    ///
    /// # Errors
    /// Only outside the listener's world.
    ///
    /// # Cancel safety
    /// Cancelling loses no connection.
    pub async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        poll_fn(|cx| self.poll_accept(cx)).await
    }

    /// Polls for an incoming connection.
    ///
    /// # Errors
    /// As [`Listener::accept`].
    pub fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(Stream, SocketAddr)>> {
        let budget = ready!(coop::poll_proceed(cx));
        let accepted = Network::of(self.world, |network, host| {
            let mut waiting = network.waiting.borrow_mut();
            if waiting.is_deferred(host, cx.waker()) {
                return Ok(Poll::Pending);
            }
            let backlog = waiting.listeners.get_mut(&self.port);
            let backlog =
                backlog.ok_or_else(|| io::Error::other("the listener's host was killed"))?;
            let was_full = backlog.queue.len() > backlog.limit;
            let Some((key, peer)) = backlog.queue.pop_front() else {
                backlog.acceptors.add(host, cx.waker());
                return Ok(Poll::Pending);
            };
            if was_full {
                network.sim.set_port_listening(self.port, Listening::Yes);
            }
            let public = network.sim.address(self.port);
            let local = if self.local.ip().is_loopback() {
                self.local
            } else {
                public
            };
            let ends = match network.is_own(backlog.host, peer.ip()) {
                true => {
                    // A client that has fallen back to TCP may not have recorded that port yet.
                    let dialed = (network.dialed.get(&peer))
                        .or_else(|| network.dialed.get(&network.sim.udp_address_of(peer)?));
                    let dialed = dialed.copied().unwrap_or(local);
                    [
                        dialed,
                        SocketAddr::new(source_for(dialed.ip()), peer.port()),
                    ]
                }
                false => [local, peer],
            };
            let stream = Stream::new(self.world, key, ends, self.nodelay);
            stream.read.set_ready(true);
            Ok(Poll::Ready((stream, ends[1])))
        });
        let accepted = ready!(accepted?);
        budget.made_progress();
        Poll::Ready(Ok(accepted))
    }

    /// Returns the local address.
    ///
    /// # Errors
    /// Never fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }
}

fn bind(
    network: &mut Network,
    host: HostId,
    addr: SocketAddr,
    config: &Config,
) -> io::Result<Listener> {
    let (port, local) = network.reserve(host, addr)?;
    let sim = &mut network.sim;
    let backlog = Backlog {
        host,
        bound: local,
        limit: sim.endpoint_config(host).backlog(),
        queue: Default::default(),
        acceptors: Default::default(),
    };
    network.waiting.borrow_mut().listeners.insert(port, backlog);
    let waiting = network.waiting.clone();
    sim.listen(port, config.clone(), move || {
        let (waiting, mut is_queued) = (waiting.clone(), false);
        move |io: &mut Io<'_>| {
            let (mut waiting, key) = (waiting.borrow_mut(), io.key());
            if std::mem::replace(&mut is_queued, true) {
                waiting.on_changed(key);
            } else if !waiting.on_arrived(port, key, io.connection().remote()) {
                io.release(RESET);
            }
        }
    });
    Ok(Listener {
        world: network.id,
        port,
        local,
        nodelay: config.nodelay(),
    })
}

impl Drop for Listener {
    fn drop(&mut self) {
        // This fails if the host was killed, which has already closed the port.
        let _ = Network::of(self.world, |network, _| {
            let backlog = network.waiting.borrow_mut().listeners.remove(&self.port);
            network.sim.stop_listening(self.port);
            for (key, _) in backlog.into_iter().flat_map(|it| it.queue) {
                network.sim.with(key, |io| io.release(RESET));
            }
            Ok(())
        });
    }
}
