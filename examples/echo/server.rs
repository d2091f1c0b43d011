//! The server: one thread per client.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;

use aqueduct::{Config, Listener, Stream};
use aqueduct_tools::interrupt::Interrupt;
use aqueduct_tools::logging;

/// The maximum number of concurrent clients. Further clients are disconnected.
const CLIENTS_MAX: usize = 4_096;
/// The size of the echo buffer, in bytes.
const PIECE_MAX: usize = 64 << 10;

/// Serves clients until Ctrl-C.
///
/// # Errors
///
/// Returns a message if binding the address or accepting a client fails.
pub(crate) fn run(
    address: SocketAddr,
    config: &Config,
    interrupt: &Interrupt,
) -> Result<(), String> {
    let listener = Listener::bind_with(address, config)
        .map_err(|error| format!("cannot listen on {address}: {error}"))?;
    if config.is_secure() {
        // The library reports each refused client as a `tracing` event.
        logging::show_events();
    } else if !address.ip().to_canonical().is_loopback() {
        eprintln!(
            "warning: without --key, anyone who can reach {address} can connect, and nothing is encrypted"
        );
    }
    let bound = listener.local_addr().map_err(|error| error.to_string())?;
    println!("listening on {bound}");
    let (end, ended) = mpsc::channel();
    let interrupted = end.clone();
    interrupt.subscribe(move || drop(interrupted.send(Ok(()))));
    let interrupt = interrupt.clone();
    thread::spawn(move || {
        let error = accept(&listener, &interrupt);
        // Ignore a failed send, because the main thread may have stopped waiting for the result.
        let _ = end.send(Err(format!("cannot accept clients: {error}")));
    });
    ended.recv().unwrap_or(Ok(()))
}

/// Accepts clients and spawns a thread for each. Returns the error that stopped the loop.
fn accept(listener: &Listener, interrupt: &Interrupt) -> io::Error {
    let active = Arc::new(AtomicUsize::new(0));
    loop {
        let (stream, peer) = match listener.accept() {
            Ok(accepted) => accepted,
            // The client went away before it was accepted.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            Err(error) => return error,
        };
        if active.fetch_add(1, Ordering::Relaxed) >= CLIENTS_MAX {
            active.fetch_sub(1, Ordering::Relaxed);
            eprintln!("{peer}: rejected at the limit of {CLIENTS_MAX} clients");
            continue;
        }
        let (active, interrupt) = (Arc::clone(&active), interrupt.clone());
        thread::spawn(move || {
            println!("{peer}: connected");
            match serve(&stream, &interrupt) {
                Ok(bytes) => println!("{peer}: disconnected after {bytes} bytes"),
                Err(error) => eprintln!("{peer}: {error}"),
            }
            active.fetch_sub(1, Ordering::Relaxed);
        });
    }
}

/// Echoes `stream` until EOF, and returns the number of bytes echoed.
fn serve(mut stream: &Stream, interrupt: &Interrupt) -> io::Result<u64> {
    let _watched = interrupt.watch(stream)?;
    stream.set_nodelay(true)?;
    let mut piece = vec![0; PIECE_MAX];
    let mut total = 0;
    loop {
        let length = stream.read(&mut piece)?;
        if length == 0 {
            return Ok(total);
        }
        stream.write_all(&piece[..length])?;
        total += u64::try_from(length).unwrap_or(u64::MAX);
    }
}
