//! Connects to a receiver and sends it files.

use std::io::{self, IsTerminal};
use std::net::{Shutdown, SocketAddr, ToSocketAddrs};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use aqueduct::CloseReason;

use super::failure::Failure;
use super::outgoing::Outgoing;
use super::queue::Queue;
use super::report::{Arrival, Terminal};
use super::source::Sources;
use super::wire::{REPLIES_MAX, Wire, listen};
use super::{ABANDONED, NO_PLACE};
use crate::clients::{KEY_REMOVED, KEY_REMOVED_TEXT};
use crate::interrupt::Interrupt;
use crate::transport::{self, Repairs, Server};

/// The timeout for closing the stream after the transfer.
const CLOSE: Duration = Duration::from_secs(5);
/// The same after Ctrl-C.
const CLOSE_INTERRUPTED: Duration = Duration::from_millis(400);

/// Resolves `HOST:PORT` to socket addresses.
///
/// # Errors
///
/// Returns `NotResolved` if the lookup fails or `name` is not of the form `HOST:PORT`.
pub fn resolve(name: &str) -> Result<Vec<SocketAddr>, Failure> {
    let not_resolved = |source| Failure::NotResolved {
        name: name.to_owned(),
        source,
    };
    let addresses: Vec<_> = name.to_socket_addrs().map_err(not_resolved)?.collect();
    if addresses.is_empty() {
        return Err(not_resolved(io::Error::other("it has no address")));
    }
    Ok(addresses)
}

/// Sends files to one receiver.
pub struct Sender {
    pub interrupt: Interrupt,
    pub terminal: Terminal,
}

impl Sender {
    /// Sends `sources` to the receiver `to`, given as its name and addresses. Calls `arrived` for
    /// each confirmed file, and prints each entry that fails.
    ///
    /// # Errors
    ///
    /// Returns the failure that ended the transfer, or `Incomplete` if only entries have failed.
    pub fn send(
        &self,
        sources: &Sources,
        to: (&str, &[SocketAddr]),
        arrived: &mut dyn FnMut(&Arrival, Repairs),
    ) -> Result<(), Failure> {
        // The size costs a walk of its own, and only the progress bar needs it.
        let size = io::stderr().is_terminal().then(|| sources.size());
        let bar = self.terminal.bar("", size.unwrap_or(0), 0);
        let mut queue = Queue::new(sources, &self.terminal, &self.interrupt, bar);
        if !queue.has_only_failures() {
            self.send_queue(&mut queue, to, arrived)?;
        }
        queue.finish()
    }

    /// Connects, and sends `queue`.
    fn send_queue(
        &self,
        queue: &mut Queue<'_>,
        (name, addresses): (&str, &[SocketAddr]),
        arrived: &mut dyn FnMut(&Arrival, Repairs),
    ) -> Result<(), Failure> {
        let stream = transport::connect(addresses).map_err(|it| connect_failure(name, it))?;
        Server::Receive
            .check(&stream)
            .map_err(Failure::OtherServer)?;
        let broken = |error: io::Error| Failure::stream("a greeting", &error);
        let watched = self.interrupt.watch(&stream).map_err(broken)?;
        let result = thread::scope(|scope| {
            let (replies, heard) = mpsc::sync_channel(REPLIES_MAX);
            let listener = thread::Builder::new().spawn_scoped(scope, || listen(&stream, replies));
            listener.map_err(Failure::no_thread)?;
            let result = Outgoing::new(Wire::new(&stream, heard), queue, arrived).run();
            // Unblock the thread that reads responses. No further response is needed.
            let _ = stream.shutdown(Shutdown::Both);
            result
        });
        drop(watched);
        let refusal = stream.info().reset_code.and_then(refusal);
        let is_lost = matches!(result, Err(Failure::PeerGone { .. }));
        if is_lost && !self.interrupt.is_requested() {
            stream.abort(ABANDONED);
        }
        let limit = match self.interrupt.is_requested() {
            true => CLOSE_INTERRUPTED,
            false => CLOSE,
        };
        transport::close(stream, limit);
        match result {
            Err(_) if self.interrupt.is_requested() => Err(Failure::Interrupted),
            Err(failure) => Err(refusal.unwrap_or(failure)),
            Ok(()) => Ok(()),
        }
    }
}

/// Returns why the receiver has reset the stream with `code`, if that code is a refusal.
fn refusal(code: u16) -> Option<Failure> {
    match code {
        KEY_REMOVED => Some(Failure::Revoked(KEY_REMOVED_TEXT)),
        NO_PLACE => Some(Failure::NotAllowed(
            "the receiver is busy with other senders. It takes only one with --once or --stdout, or it is at its limit of senders or threads".into(),
        )),
        _ => None,
    }
}

/// Describes a failed connect. The receiver's refusal can arrive before the connect has returned.
fn connect_failure(name: &str, source: io::Error) -> Failure {
    let refusal = match transport::reason(&source) {
        Some(CloseReason::Reset(code)) => refusal(code.get()),
        _ => None,
    };
    let name = name.to_owned();
    refusal.unwrap_or(Failure::NobodyListens { name, source })
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;
    use crate::transport::{Listener, Stream};

    #[test]
    fn refusal_during_the_connect_keeps_its_reason() {
        let listener = Listener::bind("127.0.0.1:0").unwrap();
        for (code, text) in [
            (NO_PLACE, "busy"),
            (KEY_REMOVED, KEY_REMOVED_TEXT),
            (999, "code 999"),
        ] {
            let mut stream = Stream::connect(listener.local_addr().unwrap()).unwrap();
            listener.accept().unwrap().0.abort(code);
            let failure = connect_failure("host", stream.read(&mut [0]).unwrap_err());
            assert!(failure.to_string().contains(text), "{failure}");
            assert_eq!(failure.exit_code(), 7);
        }
    }
}
