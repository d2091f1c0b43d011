//! Runs a sequence of calls over kernel TCP and aqueduct, and minimizes a sequence that fails.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard};

use aqueduct::{Listener, Stream};

use super::Log;
use super::connection::{Connection, Handle};
use super::operations::{Operation, Step};
use super::sockets::{DEADLINE, connect_kernel, now, wait_until};

/// The ports for listeners. They are below the ephemeral range, so the kernel cannot assign one to
/// another socket while a listener is being rebound.
const PORTS: std::ops::Range<u16> = 20_000..30_000;

/// Runs `steps`, starting with one connection.
///
/// # Errors
///
/// A description of the first undeclared difference.
pub(crate) fn run(steps: &[Step], log: &mut Log) -> Result<(), String> {
    let (address, mut listeners) = bind_unused_address();
    log.begin(address.to_string(), "connect");
    let mut connections = vec![Connection::new(connect(&listeners, address, log)?, 0)];
    let mut opened = 0;
    for step in steps {
        connections.retain(Connection::has_handles);
        if matches!(step.operation, Operation::Rebind) {
            log.begin(address.to_string(), step.operation);
            let _turn = take_turn();
            drop(listeners);
            listeners = log.both(TcpListener::bind(address), Listener::bind(address))?;
        } else if connections.is_empty() {
            log.begin(address.to_string(), "connect");
        } else {
            let index = step.connection % connections.len();
            connections[index].apply(*step, log)?;
            continue;
        }
        opened += 1;
        connections.push(Connection::new(connect(&listeners, address, log)?, opened));
    }
    drop(connections);
    let _turn = take_turn();
    drop(listeners);
    Ok(())
}

/// Keeps the other sequences from dropping a listener.
///
/// A process keeps only a few dropped listeners open (see `Listener`). If a thread paused between
/// its drop and its bind, those of the others would displace its own, with its half-closed streams.
fn take_turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().expect("no thread panics with the lock")
}

/// Minimizes a failing sequence by removing steps, for a limited time. Returns the call log of the
/// shortest sequence that still fails, or `None` if no step could be removed.
pub(crate) fn shrink(mut steps: Vec<Step>) -> Option<String> {
    let start = now();
    let mut shortest = None;
    loop {
        let before = steps.len();
        for index in (0..before).rev().take_while(|_| start.elapsed() < DEADLINE) {
            let removed = steps.remove(index);
            let mut log = Log::default();
            match run(&steps, &mut log) {
                Ok(()) => steps.insert(index, removed),
                Err(problem) => shortest = Some(format!("{}\n  {problem}", log.calls)),
            }
        }
        if steps.len() == before {
            return shortest;
        }
    }
}

/// Binds both transports to a loopback IP address that no other sequence of this process uses.
fn bind_unused_address() -> (SocketAddr, (TcpListener, Listener)) {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let host = NEXT.fetch_add(1, Ordering::Relaxed) % (1 << 23);
    let ip = Ipv4Addr::from_bits(Ipv4Addr::new(127, 64, 0, 0).to_bits() + host);
    // Concurrent runs start at different ports.
    let first = std::process::id() as usize % PORTS.len();
    for port in PORTS.cycle().skip(first).take(16) {
        let address = SocketAddr::from((ip, port));
        match TcpListener::bind(address).and_then(|tcp| Ok((tcp, Listener::bind(address)?))) {
            Ok(listeners) => return (address, listeners),
            Err(error) => assert_eq!(error.kind(), ErrorKind::AddrInUse, "{address}: {error}"),
        }
    }
    panic!("no free port on {ip}");
}

/// Opens a connection over each transport, and returns the client and the server.
fn connect(
    (kernel, aqueduct): &(TcpListener, Listener),
    address: SocketAddr,
    log: &mut Log,
) -> Result<[Handle; 2], String> {
    let clients = log.both(connect_kernel(address), Stream::connect(address))?;
    let servers = log.both(kernel.accept().map(|(stream, _)| stream), accept(aqueduct))?;
    Ok([clients, servers].map(|(kernel, aqueduct)| {
        // Nagle's algorithm would only delay the data.
        kernel.set_nodelay(true).expect("TCP_NODELAY");
        Handle { kernel, aqueduct }
    }))
}

/// Accepts a connection, or fails with `WouldBlock` at the deadline.
fn accept(listener: &Listener) -> io::Result<Stream> {
    listener.set_nonblocking(true)?;
    let mut accepted = Err(ErrorKind::WouldBlock.into());
    wait_until(|| {
        accepted = listener.accept();
        !matches!(&accepted, Err(error) if error.kind() == ErrorKind::WouldBlock)
    });
    accepted.map(|(stream, _)| stream)
}
