//! The `tunnel serve` command.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct::TcpMode;
use aqueduct::tokio::{Listener, Stream};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::named::{self, Listeners, Named, Target};
use super::ports::{self, Port};
use super::protocol::{Action, Request, ServiceName};
use super::service::{self, Service, require_room};
use super::{ServeOptions, pipe, proxy_protocol, request};
use crate::address::accept_any;
use crate::clients::Clients;
use crate::error::{Code, Error, log};
use crate::metrics::Serving;

/// Connections to the ports of `--listen` may not use the last 1/16 of the connection limit. To
/// serve one of them, the tunnel client must open a further connection to this server, and that
/// would be refused if they had used up the limit.
const RESERVE_DIVISOR: usize = 16;

pub(super) async fn run(flags: ServeOptions, metrics: Serving) -> Result<(), Error> {
    let ServeOptions { options, keys, .. } = flags;
    service::start_log()?;
    let (config, clients) = keys.load(|line| log(line))?;
    let config = options.server_config(flags.pool.apply(flags.tcp.apply(config)));
    let targets = named::targets(flags.to)?;
    let services = Arc::new(Services {
        clients,
        with_header: proxy_protocol::select(flags.proxy_protocol, &targets)?,
        targets,
        ports: ports::load(&flags.listen, &flags.owner, config.is_secure())?,
    });
    let tcp = Listeners::bind(&flags.listen)?;
    let bind = async |address| Listener::bind_with(address, &config).await;
    let listeners = flags.address.bind(bind, Listener::local_addr).await?;
    let mut stop = crate::signals::drain()?;
    listeners.iter().for_each(|it| keys.announce(it.1));
    tcp.announce();
    // Without free descriptors, the server could neither make room nor read its key files.
    let descriptors = service::descriptors().saturating_sub(tcp.len());
    let limit = options.max_connections().min(match config.tcp() {
        TcpMode::Off => descriptors.max(1),
        // A quarter may go to unauthenticated TCP connections, and each stream may need a second.
        _ => (descriptors / 8 * 3).max(1),
    });
    let keepalive = config.keepalive().unwrap_or_default();
    let server = Server {
        listeners,
        tcp,
        reversed: Arc::new(()),
        reversed_max: limit.saturating_sub(services.ports.len()) / 2,
        services,
        silence: keepalive.idle + keepalive.interval,
    };
    if server.reversed_max == 0 && !flags.listen.is_empty() {
        let text = format!("a limit of {limit} connections leaves none for --listen");
        return Err(Error::new(Code::Usage, text));
    }
    service::run(&mut stop, metrics, server, limit, options).await;
    service::result_after(&stop)
}

struct Server {
    listeners: Vec<(Listener, SocketAddr)>,
    tcp: Listeners,
    services: Arc<Services>,
    /// Each connection of a TCP port holds a clone, which thus counts them.
    reversed: Arc<()>,
    /// Anyone can connect to a TCP port, so these leave half of the places to the clients.
    reversed_max: usize,
    /// A client that is silent for this long has missed a keep-alive probe.
    silence: Duration,
}

struct Services {
    clients: Arc<Clients>,
    targets: BTreeMap<ServiceName, Target>,
    /// The targets that expect a PROXY protocol header.
    with_header: BTreeSet<ServiceName>,
    ports: BTreeMap<ServiceName, Arc<Port>>,
}

enum Incoming {
    Client(Stream),
    Port(Named<TcpStream>),
}

impl Service for Server {
    type Stream = Incoming;

    async fn accept(&mut self) -> io::Result<(Incoming, SocketAddr)> {
        tokio::select! {
            accepted = accept_any(&mut self.listeners, Listener::poll_accept) => {
                accepted.map(|(stream, peer)| (Incoming::Client(stream), peer))
            }
            accepted = self.tcp.accept() => {
                accepted.map(|(stream, peer)| (Incoming::Port(stream), peer))
            }
        }
    }

    fn serve(
        &self,
        incoming: Incoming,
        peer: SocketAddr,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        let services = self.services.clone();
        let place = matches!(incoming, Incoming::Port(_)).then(|| self.reversed.clone());
        async move {
            let Named { name, value } = match incoming {
                Incoming::Client(remote) => return services.serve(remote, peer).await,
                Incoming::Port(local) => local,
            };
            let carried = services.ports[&name].carry(value).await;
            drop(place);
            carried.map_err(|error| error.prefixed(&name.prefix()))
        }
    }

    fn admit(&self, incoming: &Incoming, open: usize, limit: usize) -> Result<(), String> {
        let clients = &self.services.clients;
        let Incoming::Port(Named { name, .. }) = incoming else {
            return require_room(open < limit || clients.make_room(self.silence), limit);
        };
        let visitors = Arc::strong_count(&self.reversed) - 1;
        let usable = limit - limit.div_ceil(RESERVE_DIVISOR);
        let max = self
            .reversed_max
            .min((usable + visitors).saturating_sub(open));
        let has_room = visitors < max || clients.make_room_for_visitor(self.silence);
        require_room(has_room, max).map_err(|why| format!("{}{why} for --listen", name.prefix()))
    }

    fn refuse(&self, incoming: Incoming) {
        if let Incoming::Client(stream) = incoming {
            stream.abort(pipe::AT_LIMIT);
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.services.ports.values().for_each(|port| port.close());
    }
}

impl Services {
    async fn serve(&self, mut remote: Stream, peer: SocketAddr) -> Result<(), Error> {
        let Some(admitted) = self.clients.admit(remote.blocking(), peer) else {
            return Ok(());
        };
        remote.set_zero_linger().map_err(Error::lost)?;
        let Request { run, action, name } = match request::read(&mut remote).await {
            Ok(request) => request,
            Err(error) => return pipe::unless_routine(error).map_err(Error::lost),
        };
        // A control connection stays until the next replaces it, so that its visitors keep waiting.
        if let (Some(run), Action::Connect | Action::Accept(_)) = (run, action) {
            admitted.set_run(run.0);
        }
        let result = match action {
            Action::Connect => {
                let connected = self.target(&name, &remote)?.connect().await;
                let mut local = connected.inspect_err(|_| remote.abort(pipe::NO_TARGET))?;
                match self.introduce(&name, &remote, peer, &mut local).await {
                    Ok(()) => pipe::join_admitted(local, remote, &admitted).await,
                    failed => failed,
                }
            }
            Action::Check => {
                self.target(&name, &remote)?;
                let confirmed = request::confirm(&mut remote).await;
                confirmed.and(remote.set_linger(None))
            }
            Action::Listen => {
                let port = self.port(&name, &remote)?;
                log(format_args!("{peer}: {}serves the port", name.prefix()));
                let served = port.serve(remote).await;
                log(format_args!("{peer}: {}has left the port", name.prefix()));
                served
            }
            Action::Accept(id) => {
                self.port(&name, &remote)?.accept(id, remote, admitted);
                Ok(())
            }
            Action::End => {
                let count = run.map_or(0, |it| self.clients.end_run(it.0, pipe::RUN_ENDED));
                if count > 0 {
                    log(format_args!(
                        "{peer}: reset the connections of its predecessor ({count})"
                    ));
                }
                let confirmed = request::confirm(&mut remote).await;
                confirmed.and(remote.set_linger(None))
            }
        };
        result.or_else(pipe::unless_routine).map_err(Error::lost)
    }

    /// Tells the target who is calling, if it expects that.
    async fn introduce(
        &self,
        name: &ServiceName,
        remote: &Stream,
        peer: SocketAddr,
        local: &mut TcpStream,
    ) -> io::Result<()> {
        if self.with_header.contains(name) {
            let header = proxy_protocol::header(remote, peer)?;
            local.write_all(&header).await?;
        }
        Ok(())
    }

    fn target(&self, name: &ServiceName, remote: &Stream) -> Result<&Target, Error> {
        self.targets.get(name).ok_or_else(|| {
            // A client of version 1 reports only the reset codes that it knows.
            remote.abort(match request::is_supported(remote) {
                true => pipe::UNKNOWN_TARGET,
                false => pipe::NO_TARGET,
            });
            Error::new(Code::Connect, format!("refused: there is no --to {name}"))
        })
    }

    fn port(&self, name: &ServiceName, remote: &Stream) -> Result<&Arc<Port>, Error> {
        let port = self.ports.get(name).filter(|it| it.is_owner(remote));
        port.ok_or_else(|| {
            remote.abort(pipe::UNKNOWN_PORT);
            let text = format!("refused: its key owns no --listen {name}");
            Error::new(Code::Connect, text)
        })
    }
}
