//! A tunnel for one connection.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use aqueduct::tokio::{Listener, Stream};
use aqueduct::{Config, TcpState};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::protocol::{Action, Request, ServiceName};
use super::{loopback, pipe, request, service};
use crate::outage::Outage;

/// A client that races several addresses may open more than one connection.
const CANDIDATES_MAX: usize = 16;
/// How often the server checks whether either side has closed.
const CLOSE_CHECK: Duration = Duration::from_secs(1);
/// How long the close may then take. A client that has exited cannot repeat its last packet, and the
/// server would wait for it for the whole outage.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects, and asks for the target.
pub(crate) async fn connect(
    to: &[SocketAddr],
    config: Config,
    outage: Outage,
) -> io::Result<Stream> {
    let mut stream = Stream::connect_with(to, &service::client_config(config, outage)).await?;
    let (action, name) = (Action::Connect, ServiceName::default());
    request::send(
        &mut stream,
        Request {
            run: None,
            action,
            name,
        },
    )
    .await?;
    Ok(stream)
}

pub(crate) async fn bind(at: SocketAddr, config: Config, outage: Outage) -> io::Result<Listener> {
    Listener::bind_with(at, &service::server_config(config, outage)).await
}

/// Returns the first connection that sends a request within `wait`. Dropping it resets it.
pub(crate) async fn accept(listener: &Listener, wait: Duration) -> io::Result<Stream> {
    timeout(wait, first_request(listener)).await?
}

/// Joins `remote` to `target`, which must accept a connection within `wait`.
pub(crate) async fn serve(remote: Stream, target: SocketAddr, wait: Duration) -> io::Result<()> {
    let connected = timeout(wait, loopback::connect(target)).await?;
    let watched = remote.blocking().try_clone()?;
    let abandoned = async {
        while let TcpState::SynReceived | TcpState::Established = watched.info().state {
            sleep(CLOSE_CHECK).await;
        }
        sleep(CLOSE_TIMEOUT).await;
    };
    tokio::select! {
        joined = pipe::join(connected?, remote) => joined,
        () = abandoned => Err(io::Error::new(ErrorKind::TimedOut, "the client did not finish closing")),
    }
}

async fn first_request(listener: &Listener) -> io::Result<Stream> {
    let mut candidates = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if candidates.len() < CANDIDATES_MAX => {
                let mut stream = accepted?.0;
                stream.set_zero_linger()?;
                candidates.spawn(async { request::read(&mut stream).await.map(|_| stream) });
            }
            Some(read) = candidates.join_next() => {
                if let Ok(stream) = read? {
                    return Ok(stream);
                }
            }
        }
    }
}
