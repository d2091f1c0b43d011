//! The `perf serve` command, which runs a thread per connection.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use aqueduct::{EndpointBuilder, Keepalive, Listener};

use super::flow::{self, Connection, TIMEOUT};
use super::protocol::{self, CONNECT_TIMEOUT, Direction, Greeting, Load, Request, Token};
use crate::address::ListenAddress;
use crate::backoff::Backoff;
use crate::clients::Clients;
use crate::error::{Error, log};
use crate::keys::ServerKeys;
use crate::threads;

/// The connection limit. It applies to each transport separately, so that unauthenticated TCP
/// connections cannot lock out aqueduct clients. A further TCP connection replaces the oldest that
/// has not sent its request.
const CONNECTIONS_MAX: usize = 64;
const KEEPALIVE: Keepalive = Keepalive {
    idle: TIMEOUT,
    interval: Duration::from_secs(5),
    count: 6,
};

/// The tokens issued to clients that are connected over aqueduct. A TCP connection must present one
/// of them, and is shut down when its token expires.
static TOKENS: Mutex<BTreeMap<Token, Vec<Weak<TcpStream>>>> = Mutex::new(BTreeMap::new());

fn tokens() -> MutexGuard<'static, BTreeMap<Token, Vec<Weak<TcpStream>>>> {
    TOKENS.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn run(
    address: &ListenAddress,
    builder: &EndpointBuilder,
    keys: &ServerKeys,
    clients: &Arc<Clients>,
) -> Result<(), Error> {
    let bind = |address| builder.clone().bind(address)?.listen();
    let listeners = address.bind_blocking(bind, Listener::local_addr)?;
    let tcp = Vec::from_iter(listeners.iter().map(|it| TcpListener::bind(it.1)));
    let (open, open_tcp, mut acceptors) = (Arc::new(()), Arc::new(()), Vec::new());
    for ((listener, address), tcp) in listeners.into_iter().zip(tcp) {
        keys.announce(address);
        let next = move || {
            listener
                .accept()
                .map(|it| (Connection::Aqueduct(it.0), it.1))
        };
        acceptors.push(start(next, open.clone(), clients.clone())?);
        match tcp {
            Ok(tcp) => {
                let next = move || tcp.accept().map(|it| (Connection::Tcp(it.0), it.1));
                acceptors.push(start(next, open_tcp.clone(), clients.clone())?);
            }
            Err(error) => log(format_args!(
                "warning: no TCP comparison: cannot listen on TCP {address}: {error}"
            )),
        }
    }
    for acceptor in acceptors {
        acceptor.join().expect("accepting does not panic");
    }
    Ok(())
}

fn start(
    next: impl Fn() -> io::Result<(Connection, SocketAddr)> + Send + 'static,
    open: Arc<()>,
    clients: Arc<Clients>,
) -> Result<thread::JoinHandle<()>, Error> {
    threads::spawn(move || accept(next, &open, &clients)).map_err(Error::other)
}

/// Serves connections forever. Each holds a weak reference to `open`, which thus counts them.
fn accept(
    next: impl Fn() -> io::Result<(Connection, SocketAddr)>,
    open: &Arc<()>,
    clients: &Arc<Clients>,
) {
    let (mut backoff, mut anonymous) = (Backoff::default(), Anonymous::new());
    loop {
        match next().inspect(|_| backoff.reset()) {
            Ok((connection, peer))
                if Arc::weak_count(open) < CONNECTIONS_MAX || make_room(&mut anonymous) =>
            {
                let admitted = connection.aqueduct().map(|it| clients.admit(it, peer));
                if matches!(admitted, Some(None)) {
                    continue;
                }
                let counted = (Arc::downgrade(open), admitted);
                let handle = match &connection {
                    Connection::Tcp(stream) => stream.try_clone().ok().map(Arc::new),
                    Connection::Aqueduct(_) => None,
                };
                let weak = handle.as_ref().map(Arc::downgrade);
                let started = threads::spawn(move || {
                    // A client ends each connection with a reset, so log only protocol and
                    // permission errors.
                    match connection
                        .configured()
                        .and_then(|it| serve(&it, peer, handle))
                    {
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
                anonymous.retain(|it| it.0.strong_count() > 0);
                match started {
                    Ok(thread) => anonymous.extend(weak.map(|it| (it, thread))),
                    Err(error) => log(format_args!("{peer}: {error}")),
                }
            }
            Ok((_, peer)) => log(format_args!(
                "{peer}: refused at the limit of {CONNECTIONS_MAX} connections"
            )),
            Err(error) => {
                log(format_args!("cannot accept a connection: {error}"));
                thread::sleep(backoff.next_local());
            }
        }
    }
}

/// The TCP connections that have not sent their request, with their threads, the oldest first.
type Anonymous = VecDeque<(Weak<TcpStream>, thread::JoinHandle<()>)>;

fn make_room(anonymous: &mut Anonymous) -> bool {
    while let Some((stream, thread)) = anonymous.pop_front() {
        if let Some(stream) = stream.upgrade() {
            // This fails only if the connection has ended already.
            let _ = stream.shutdown(Shutdown::Both);
            return thread.join().is_ok();
        }
    }
    false
}

/// Until the request is read, `handle` lets [`make_room`] end the connection.
fn serve(
    mut connection: &Connection,
    peer: SocketAddr,
    handle: Option<Arc<TcpStream>>,
) -> io::Result<()> {
    connection.set_timeouts(CONNECT_TIMEOUT, TIMEOUT)?;
    let request = Request::read(&mut connection)?;
    drop(handle);
    let tcp = match connection {
        Connection::Tcp(stream) => Some(redeem(&request.token, stream)?),
        Connection::Aqueduct(_) => None,
    };
    connection.set_timeouts(TIMEOUT, TIMEOUT)?;
    match request.load {
        Some(load) => carry(connection, load),
        None if tcp.is_some() => echo(connection, request.token),
        None => {
            log(format_args!("{peer}: measuring"));
            let mut token = Token::default();
            getrandom::fill(&mut token).map_err(|error| io::Error::other(error.to_string()))?;
            tokens().insert(token, Vec::new());
            let result = echo(connection, token);
            let streams = tokens().remove(&token).unwrap_or_default();
            for stream in streams.iter().filter_map(Weak::upgrade) {
                let _ = stream.shutdown(Shutdown::Both);
            }
            result
        }
    }
}

/// Ties `stream` to `token`, for as long as the result lives.
fn redeem(token: &Token, stream: &TcpStream) -> io::Result<Arc<TcpStream>> {
    let (mut tokens, why) = (tokens(), "refused a TCP connection without a valid token");
    let streams = tokens.get_mut(token);
    let streams = streams.ok_or_else(|| io::Error::new(io::ErrorKind::PermissionDenied, why))?;
    let stream = Arc::new(stream.try_clone()?);
    streams.retain(|it| it.strong_count() > 0);
    streams.push(Arc::downgrade(&stream));
    Ok(stream)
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
