//! The `tunnel serve` command.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct::TcpMode;
use aqueduct::tokio::{Listener, Stream};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::service::{self, Options, Service};
use super::{loopback, pipe};
use crate::address::{ListenAddress, accept_any};
use crate::clients::Clients;
use crate::dial::{Name, race};
use crate::error::{Code, Error, log};
use crate::keys::ServerKeys;
use crate::tcp::ServerTcp;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn run(
    address: &ListenAddress,
    to: String,
    keys: &ServerKeys,
    options: Options,
    tcp: ServerTcp,
) -> Result<(), Error> {
    service::start_log()?;
    let (config, clients) = keys.load(|line| log(line))?;
    let (config, signals) = (
        options.server_config(tcp.apply(config)),
        service::signals()?,
    );
    let bind = async |address| Listener::bind_with(address, &config).await;
    let listeners = address.bind(bind, Listener::local_addr).await?;
    listeners.iter().for_each(|it| keys.announce(it.1));
    let keepalive = config.keepalive().unwrap_or_default();
    let server = Server {
        listeners,
        clients,
        to: Name::new(to),
        silence: keepalive.idle + keepalive.interval,
    };
    // Without free descriptors, the server could neither make room nor read its key files.
    let limit = options.max_connections().min(match config.tcp() {
        TcpMode::Off => service::descriptors(),
        // A quarter may go to unauthenticated TCP connections, and each stream may need a second.
        _ => (service::descriptors() / 8 * 3).max(1),
    });
    service::run(signals, server, limit, options).await;
    Ok(())
}

struct Server {
    listeners: Vec<(Listener, SocketAddr)>,
    clients: Arc<Clients>,
    to: Arc<Name>,
    /// A client that is silent for this long has missed a keep-alive probe.
    silence: Duration,
}

impl Service for Server {
    type Stream = Stream;

    async fn accept(&mut self) -> io::Result<(Stream, SocketAddr)> {
        accept_any(&mut self.listeners, Listener::poll_accept).await
    }

    fn serve(
        &self,
        remote: Stream,
        peer: SocketAddr,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        let (admitted, to) = (self.clients.admit(remote.blocking(), peer), self.to.clone());
        async move {
            let Some(_admitted) = admitted else {
                return Ok(());
            };
            remote.set_zero_linger().map_err(Error::lost)?;
            // Box the future, so that its memory is freed once the connection is open.
            let connected = Box::pin(connect(&to)).await;
            let local = connected.inspect_err(|_| remote.abort(pipe::NO_TARGET))?;
            pipe::join(local, remote).await.map_err(Error::lost)
        }
    }

    fn make_room(&self) -> bool {
        self.clients.make_room(self.silence)
    }

    fn refuse(&self, stream: Stream) {
        stream.abort(pipe::AT_LIMIT);
    }
}

async fn connect(to: &Arc<Name>) -> Result<TcpStream, Error> {
    let failed = |error| {
        let text = format!("cannot connect to {}: {error}", to.as_str());
        Error::new(Code::Connect, text)
    };
    let connect = async {
        let addresses = to.resolve().await?;
        race(&addresses, loopback::connect).await.map_err(failed)
    };
    let connected = timeout(CONNECT_TIMEOUT, connect).await;
    connected.map_err(|elapsed| failed(io::Error::from(elapsed)))?
}
