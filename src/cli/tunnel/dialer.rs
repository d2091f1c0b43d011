//! Opens the connections of a tunnel client.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use aqueduct::tokio::{Endpoint, Stream};
use aqueduct::{Config, TcpMode};
use aqueduct_net::names::Name;
use tokio::sync::{OnceCell, Semaphore, SemaphorePermit};

use super::connects::Connects;
use super::protocol::{Action, Request, RunId, ServiceName};
use super::retry::Progress;
use super::service::{self, Options};
use super::{pipe, request};
use crate::dial::{self, race, wildcard};
use crate::error::{Code, Error};
use crate::explain;

/// The UDP sockets that one connection may hold during a failover.
const SOCKETS_PER_CONNECTION: usize = 3;
/// However few descriptors there are, one connection gets its own socket for each this many.
const DESCRIPTORS_PER_OWN_SOCKET: usize = 32;

/// Gives each connection its own UDP socket, which can fail over. If the descriptor limit is too
/// low for that, further connections share one socket per address family.
pub(super) struct Dialer {
    server: Name,
    run: Option<RunId>,
    own_sockets: Semaphore,
    shared: Arc<Shared>,
    /// The addresses of this client's `--listen` flags.
    listeners: Vec<SocketAddr>,
    /// Replaces `shared` if TCP would lead to one of them.
    udp_only: Arc<Shared>,
    progress: Progress,
    connects: Connects,
}

struct Shared {
    config: Config,
    endpoints: [OnceCell<Endpoint>; 2],
}

impl Dialer {
    pub(super) fn new(
        server: String,
        config: Config,
        options: Options,
        run: Option<RunId>,
        listeners: Vec<SocketAddr>,
    ) -> Self {
        let config = options.client_config(config);
        let (descriptors, limit) = (service::descriptors(), options.max_connections());
        let own_sockets = (descriptors.saturating_sub(limit) / SOCKETS_PER_CONNECTION)
            .max(descriptors / DESCRIPTORS_PER_OWN_SOCKET)
            .clamp(1, Semaphore::MAX_PERMITS);
        Dialer {
            server: dial::name(&server, &config),
            run,
            own_sockets: Semaphore::new(own_sockets),
            udp_only: Shared::new(config.clone().with_tcp(TcpMode::Off)),
            shared: Shared::new(config),
            listeners,
            progress: Progress::default(),
            connects: Connects::default(),
        }
    }

    /// Connects and sends a request. Returns a stream that is reset if it is dropped, and a permit
    /// to keep as long as the stream.
    pub(super) async fn open(
        &self,
        action: Action,
        name: &ServiceName,
    ) -> Result<(Stream, Option<SemaphorePermit<'_>>), Error> {
        // Box the future, so that its memory is freed once the connection is open.
        let (mut stream, permit) =
            Box::pin(self.connect(matches!(action, Action::Connect))).await?;
        let (run, name) = (self.run, name.clone());
        let sent = request::send(&mut stream, Request { run, action, name }).await;
        sent.map_err(|error| Error::lost(pipe::explain(Some(&stream), error)))?;
        Ok((stream, permit))
    }

    /// Has the server reset the connections of a dead run. A server of version 1 cannot.
    pub(super) async fn end(&self, run: RunId) -> Result<(), Error> {
        let (mut stream, _permit) = self.connect(false).await?;
        let (run, action, name) = (Some(run), Action::End, ServiceName::default());
        let ended = async {
            stream.set_zero_linger()?;
            if request::is_supported(&stream) {
                request::send(&mut stream, Request { run, action, name }).await?;
                request::confirmation(&mut stream).await?;
                stream.set_linger(None)?;
            }
            Ok(())
        };
        ended.await.map_err(Error::lost)
    }

    /// Only forward connections wait for each other, because the server limits the reverse ones.
    async fn connect(
        &self,
        is_forward: bool,
    ) -> Result<(Stream, Option<SemaphorePermit<'_>>), Error> {
        let mut addresses = dial::resolve(&self.server).await?;
        let shared = self.avoid_listeners(&mut addresses)?;
        let permit = self.own_sockets.try_acquire().ok();
        let connect = || async {
            match permit {
                Some(_) => Stream::connect_with(&addresses[..], &shared.config).await,
                None => race(&addresses, |it| shared.clone().connect(it)).await,
            }
        };
        let id = self.connects.next_id();
        let connected = match is_forward {
            true => self.progress.run(|| self.connects.run(id, connect())).await,
            false => self.progress.run(connect).await,
        };
        let explain = |error| explain::connect(&shared.config, pipe::explain(None, error));
        let failed = |error| Error::connect(self.server.as_str(), &explain(error));
        Ok((connected.map_err(failed)?, permit))
    }

    /// Returns settings with which no TCP connection reaches this client's own listeners. It would take
    /// that for a program's and dial again, without end. The server may still have the same UDP port.
    fn avoid_listeners(&self, addresses: &mut Vec<SocketAddr>) -> Result<&Arc<Shared>, Error> {
        let is_own = |to: &SocketAddr| self.listeners.iter().any(|it| accepts(*it, *to));
        if self.shared.config.tcp() != TcpMode::Only {
            let is_any_own = addresses.iter().any(is_own);
            return Ok(if is_any_own {
                &self.udp_only
            } else {
                &self.shared
            });
        }
        addresses.retain(|it| !is_own(it));
        if addresses.is_empty() {
            let server = self.server.as_str();
            let text =
                format!("cannot connect to {server}: over TCP, that is this client's own --listen");
            return Err(Error::new(Code::Connect, text));
        }
        Ok(&self.shared)
    }
}

/// Returns whether a TCP connection from this host to `to` would reach a listener.
fn accepts(listener: SocketAddr, to: SocketAddr) -> bool {
    let (bound, ip) = (listener.ip().to_canonical(), to.ip().to_canonical());
    // The route to one of the host's addresses has that address as its source.
    let source = || {
        let socket = UdpSocket::bind(wildcard(to))?;
        socket.connect(to).and_then(|()| socket.local_addr())
    };
    let is_local =
        || ip.is_loopback() || ip.is_unspecified() || source().is_ok_and(|it| it.ip() == to.ip());
    listener.port() == to.port()
        && match bound.is_unspecified() {
            true => (bound.is_ipv6() || ip.is_ipv4()) && is_local(),
            false => bound == ip || (ip.is_unspecified() && bound.is_loopback()),
        }
}

impl Shared {
    fn new(config: Config) -> Arc<Self> {
        let endpoints = Default::default();
        Arc::new(Shared { config, endpoints })
    }

    async fn connect(self: Arc<Self>, address: SocketAddr) -> io::Result<Stream> {
        let builder = || Endpoint::builder().config(self.config.clone());
        let bind = || Endpoint::bind_with(wildcard(address), builder());
        let endpoint = &self.endpoints[usize::from(address.is_ipv6())];
        endpoint.get_or_try_init(bind).await?.connect(address).await
    }
}
