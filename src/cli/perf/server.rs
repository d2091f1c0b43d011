//! The `perf serve` command, which runs a thread per connection.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use aqueduct::{EndpointBuilder, Keepalive};

use super::flow::{self, Connection, TIMEOUT};
use super::protocol::{self, CONNECT_TIMEOUT, Direction, Greeting, Load, Request, Token};
use crate::error::{Error, log};
use crate::keys::ServerKeys;

/// The connection limit. It applies to each transport separately, so that unauthenticated TCP
/// connections cannot lock out aqueduct clients.
const CONNECTIONS_MAX: usize = 64;
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);
const KEEPALIVE: Keepalive = Keepalive {
    idle: TIMEOUT,
    interval: Duration::from_secs(5),
    count: 6,
};

/// The tokens issued to clients that are connected over aqueduct. A TCP connection must present one
/// of them.
static TOKENS: Mutex<BTreeSet<Token>> = Mutex::new(BTreeSet::new());

fn tokens() -> MutexGuard<'static, BTreeSet<Token>> {
    TOKENS.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn run(
    address: SocketAddr,
    builder: EndpointBuilder,
    keys: &ServerKeys,
) -> Result<(), Error> {
    let listener = builder
        .bind(address)
        .and_then(|it| it.listen())
        .map_err(Error::listen(address))?;
    let address = listener.local_addr().map_err(Error::listen(address))?;
    let tcp = TcpListener::bind(address);
    keys.announce(address);
    match tcp {
        Ok(tcp) => {
            _ = thread::spawn(move || {
                accept(|| tcp.accept().map(|(it, peer)| (Connection::Tcp(it), peer)))
            })
        }
        Err(error) => log(format_args!(
            "warning: no TCP comparison: cannot listen on TCP {address}: {error}"
        )),
    }
    accept(|| {
        listener
            .accept()
            .map(|(it, peer)| (Connection::Aqueduct(it), peer))
    })
}

fn accept(next: impl Fn() -> io::Result<(Connection, SocketAddr)>) -> ! {
    let open = Arc::new(());
    loop {
        match next() {
            Ok((connection, peer)) if Arc::strong_count(&open) <= CONNECTIONS_MAX => {
                let counted = open.clone();
                thread::spawn(move || {
                    // A client ends each connection with a reset, so log only protocol and
                    // permission errors.
                    match connection.configured().and_then(|it| serve(&it, peer)) {
                        Err(error)
                            if matches!(
                                error.kind(),
                                io::ErrorKind::InvalidData | io::ErrorKind::PermissionDenied
                            ) =>
                        {
                            log(format_args!("{peer}: {error}"))
                        }
                        _ => {}
                    }
                    drop(counted);
                });
            }
            Ok((_, peer)) => log(format_args!(
                "{peer}: refused at the limit of {CONNECTIONS_MAX} connections"
            )),
            Err(error) => {
                log(format_args!("cannot accept a connection: {error}"));
                thread::sleep(ACCEPT_PAUSE);
            }
        }
    }
}

fn serve(mut connection: &Connection, peer: SocketAddr) -> io::Result<()> {
    connection.set_timeouts(CONNECT_TIMEOUT, TIMEOUT)?;
    let request = Request::read(&mut connection)?;
    let is_tcp = connection.aqueduct().is_none();
    if is_tcp && !tokens().contains(&request.token) {
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "refused a TCP connection without a valid token",
        ));
    }
    connection.set_timeouts(TIMEOUT, TIMEOUT)?;
    match request.load {
        Some(load) => carry(connection, load),
        None if is_tcp => echo(connection, request.token),
        None => {
            log(format_args!("{peer}: measuring"));
            let mut token = Token::default();
            getrandom::fill(&mut token).map_err(|error| io::Error::other(error.to_string()))?;
            tokens().insert(token);
            let result = echo(connection, token);
            tokens().remove(&token);
            result
        }
    }
}

fn echo(mut connection: &Connection, token: Token) -> io::Result<()> {
    let algorithm = connection.algorithm();
    connection.write_all(&protocol::encode(&Greeting { token, algorithm })?)?;
    if let Some(stream) = connection.aqueduct() {
        // The client's first connection stays idle while TCP is measured, so it must not time out.
        stream.set_read_timeout(None)?;
        stream.set_keepalive(Some(KEEPALIVE))?;
    }
    io::copy(&mut { connection }, &mut connection).map(drop)
}

fn carry(mut connection: &Connection, load: Load) -> io::Result<()> {
    if load.direction == Direction::Down {
        return flow::send(
            connection,
            load,
            || false,
            |sent| {
                if let (Some(stream), Ok(message)) =
                    (connection.aqueduct(), protocol::encode(&sent))
                {
                    // Ignore errors, because the next report supersedes this one.
                    let _ = stream.send_datagram(&message);
                }
            },
        );
    }
    let received = flow::receive(connection, load)?;
    connection.write_all(&protocol::encode(&received)?)?;
    let (start, mut buffer) = (std::time::Instant::now(), vec![0; 64 << 10]);
    while start.elapsed() < TIMEOUT && connection.read(&mut buffer)? > 0 {}
    Ok(())
}
