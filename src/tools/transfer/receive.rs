//! Accepts senders and stores their files at a [`Destination`], with one thread per sender.

use std::io::{self, Read};
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use aqueduct::Delivered;

use super::failure::Failure;
use super::idle::IdleReader;
pub use super::incoming::Destination;
use super::incoming::Incoming;
use super::protocol::{Frame, PREFACE, Problem};
use super::report::{Arrival, Stopwatch, Terminal, Total};
use super::{ABANDONED, NO_PLACE, SILENCE};
use crate::clients::{Admitted, Clients, KEY_REMOVED};
use crate::interrupt::Interrupt;
use crate::transport::{self, Listener, Stream};

/// The maximum number of concurrent senders. A further one replaces a silent one, or is refused.
const SENDERS_MAX: usize = 64;
/// With `once`, how often and how many times to check whether the first sender has fallen silent,
/// after it has connected again. Together they exceed [`SILENCE`].
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const CHECKS: u32 = 24;
/// The timeout for each step of reporting a failure to the sender, and for closing the stream.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the transfers get to end after a signal, so that a silent sender cannot delay a restart.
/// A transfer may be cut off at any point, because a file gets its name only when it is durable.
const STOP_TIMEOUT: Duration = Duration::from_millis(400);
/// How long to wait for the ACK of a FIN that the sender does not need.
const LAST_ACK: Duration = Duration::from_secs(1);
/// The most bytes to read and discard after reporting a failure, before closing the stream.
const DRAIN_BYTES_MAX: u64 = 64 << 20;

/// The state shared by the threads that serve senders.
#[derive(Clone)]
pub struct Receiver {
    pub destination: Destination,
    pub interrupt: Interrupt,
    pub terminal: Terminal,
}

/// Callbacks that print a report after each file and after each sender.
#[derive(Clone, Copy)]
pub struct Report {
    pub file: fn(&Terminal, SocketAddr, &Arrival),
    pub sender: fn(&Terminal, SocketAddr, &Total),
}

/// A message to the main thread.
enum Event {
    Accepted(Stream, SocketAddr),
    /// An accepting thread waits until this is dropped. While the main thread is slow, senders thus
    /// stay in the listener's backlog, which is bounded.
    Barrier {
        _reached: Sender<()>,
    },
    Finished(Result<(), Failure>),
    Failed(Failure),
    Interrupted,
}

impl Receiver {
    /// Serves senders until Ctrl-C or, if `once` is set, until the first sender has finished. If
    /// that sender falls silent and connects again, its new connection replaces the old one.
    ///
    /// # Errors
    ///
    /// Returns `Interrupted` after Ctrl-C, and `Other` if accepting fails. With `once`, also
    /// returns the failure of the transfer.
    pub fn serve(
        &self,
        listeners: Vec<Listener>,
        clients: &Arc<Clients>,
        once: bool,
        report: Report,
    ) -> Result<(), Failure> {
        let (events, happened) = mpsc::channel();
        let interrupted = events.clone();
        self.interrupt
            .subscribe(move || drop(interrupted.send(Event::Interrupted)));
        for listener in listeners {
            let accepted = events.clone();
            let started = thread::Builder::new().spawn(move || accept(&listener, &accepted));
            started.map_err(Failure::no_thread)?;
        }
        let start = |stream: Stream, peer| {
            let admitted = clients.admit(&stream, peer);
            let spawn = |it| self.spawn((stream, peer, it), events.clone(), report, once);
            admitted.map(spawn).is_some()
        };
        match once {
            true => self.serve_first(&happened, clients, start),
            false => self.serve_all(&happened, clients, start),
        }
    }

    fn serve_all(
        &self,
        events: &mpsc::Receiver<Event>,
        clients: &Clients,
        start: impl Fn(Stream, SocketAddr) -> bool,
    ) -> Result<(), Failure> {
        let mut active = 0;
        for event in events {
            match event {
                Event::Accepted(stream, peer)
                    if active < SENDERS_MAX || clients.make_room(SILENCE) =>
                {
                    active += usize::from(start(stream, peer));
                }
                Event::Accepted(stream, peer) => self.refuse(&stream, peer),
                // The sender's thread has reported any failure.
                Event::Finished(_) => active -= 1,
                Event::Failed(failure) => return Err(failure),
                Event::Interrupted => break,
                Event::Barrier { .. } => {}
            }
        }
        let stopping = Stopwatch::start();
        while active > 0 && stopping.elapsed() < STOP_TIMEOUT {
            match events.recv_timeout(STOP_TIMEOUT.saturating_sub(stopping.elapsed())) {
                Ok(Event::Finished(_)) => active -= 1,
                Ok(Event::Accepted(stream, _)) => stream.abort(0),
                _ => {}
            }
        }
        Err(Failure::Interrupted)
    }

    fn serve_first(
        &self,
        events: &mpsc::Receiver<Event>,
        clients: &Clients,
        start: impl Fn(Stream, SocketAddr) -> bool,
    ) -> Result<(), Failure> {
        // A sender is known by its key, or without keys by its host.
        let identity = |stream: &Stream, peer: SocketAddr| stream.peer_key().ok_or(peer.ip());
        let (mut first, mut successor) = (None, None::<(Stream, SocketAddr)>);
        let (mut checks, mut is_replaced) = (0, false);
        let mut since_check = Stopwatch::start();
        loop {
            // Other senders must not postpone the check, however often they arrive.
            let wait = CHECK_INTERVAL.saturating_sub(since_check.elapsed());
            let event = match successor.is_some() && !is_replaced {
                true if wait.is_zero() => Err(RecvTimeoutError::Timeout),
                true => events.recv_timeout(wait),
                false => events.recv().map_err(RecvTimeoutError::from),
            };
            match event {
                Ok(Event::Accepted(stream, peer)) => {
                    let sender = identity(&stream, peer);
                    if first.is_none() {
                        first = start(stream, peer).then_some(sender);
                    } else if first == Some(sender) && successor.is_none() {
                        (successor, checks) = (Some((stream, peer)), 0);
                    } else {
                        self.refuse(&stream, peer);
                    }
                }
                Ok(Event::Finished(result)) => {
                    let is_lost = matches!(result, Err(Failure::PeerGone { .. }));
                    let continues = match successor.take() {
                        Some((stream, peer)) if is_lost => start(stream, peer),
                        Some((stream, peer)) => {
                            self.refuse(&stream, peer);
                            false
                        }
                        None => false,
                    };
                    if !continues {
                        return result.and(self.not_interrupted());
                    }
                    is_replaced = false;
                }
                Ok(Event::Failed(failure)) => return Err(failure),
                Ok(Event::Interrupted) if first.is_none() => return Err(Failure::Interrupted),
                Ok(Event::Interrupted | Event::Barrier { .. }) => {}
                Err(_) if clients.make_room(SILENCE) => is_replaced = true,
                Err(_) => {
                    (checks, since_check) = (checks + 1, Stopwatch::start());
                    if let Some((stream, peer)) = successor.take_if(|_| checks == CHECKS) {
                        self.refuse(&stream, peer);
                    }
                }
            }
        }
    }

    fn refuse(&self, stream: &Stream, peer: SocketAddr) {
        stream.abort(NO_PLACE);
        self.terminal
            .problem(&format!("{peer}: too many senders at once"));
    }

    fn not_interrupted(&self) -> Result<(), Failure> {
        if self.interrupt.is_requested() {
            Err(Failure::Interrupted)
        } else {
            Ok(())
        }
    }

    fn spawn(
        &self,
        (stream, peer, admitted): (Stream, SocketAddr, Admitted),
        events: Sender<Event>,
        report: Report,
        once: bool,
    ) {
        let (receiver, finished, handle) = (self.clone(), events.clone(), stream.try_clone());
        let started = thread::Builder::new().spawn(move || {
            let mut total = Total::start();
            let result = receiver.receive(&stream, &mut |arrival| {
                total.add(arrival);
                (report.file)(&receiver.terminal, peer, arrival);
            });
            (report.sender)(&receiver.terminal, peer, &total);
            // With `once`, the caller of `serve` reports the failure.
            if let (Err(failure), false) = (&result, once) {
                receiver.terminal.problem(&format!("{peer}: {failure}"));
            }
            // The lines come first, because a receiver that stops does not wait for the close.
            close(stream, Some(admitted), &result);
            // The main thread may have ended already.
            let _ = finished.send(Event::Finished(result));
        });
        if let Err(failure) = started.map_err(Failure::no_thread) {
            handle.iter().for_each(|it| it.abort(NO_PLACE));
            if !once {
                self.terminal.problem(&format!("{peer}: {failure}"));
            }
            let _ = events.send(Event::Finished(Err(failure)));
        }
    }

    /// Receives all files of one sender, and calls `arrived` for each.
    ///
    /// # Errors
    ///
    /// Returns the failure that ended the transfer, after trying to report it to the sender.
    pub fn session(
        &self,
        stream: Stream,
        admitted: Option<Admitted>,
        arrived: &mut dyn FnMut(&Arrival),
    ) -> Result<(), Failure> {
        let result = self.receive(&stream, arrived);
        close(stream, admitted, &result);
        result
    }

    fn receive(&self, stream: &Stream, arrived: &mut dyn FnMut(&Arrival)) -> Result<(), Failure> {
        self.files(stream, arrived).map_err(|failure| {
            if self.interrupt.is_requested() {
                Failure::Interrupted
            } else if let (Failure::PeerGone { doing, .. }, Some(KEY_REMOVED)) =
                (&failure, stream.info().reset_code)
            {
                let (doing, reason) = (doing.clone(), "the sender's key was removed".into());
                Failure::PeerGone { doing, reason }
            } else {
                failure
            }
        })
    }

    fn files(&self, stream: &Stream, arrived: &mut dyn FnMut(&Arrival)) -> Result<(), Failure> {
        let broken = |error: io::Error| match stream.info().reset_code {
            Some(transport::WRONG_SERVER) => Failure::Protocol("it is another kind of client"),
            _ => Failure::stream("a greeting", &error),
        };
        let _watched = self.interrupt.watch(stream).map_err(broken)?;
        transport::watch(stream).map_err(broken)?;
        let (mut preface, is_excused) = ([0; PREFACE.len()], || false);
        let mut reader = IdleReader { stream, is_excused };
        reader.read_exact(&mut preface).map_err(broken)?;
        if preface != PREFACE {
            return Err(Failure::Protocol(
                "it does not begin like a sender of this version",
            ));
        }
        let incoming = Incoming::new(&self.destination, &self.terminal, stream);
        let result = incoming.receive(arrived);
        if matches!(result, Ok(()) | Err(Failure::Incomplete { .. })) {
            end_briefly(stream);
        }
        result?;
        self.not_interrupted()
    }
}

/// Closes the stream, after trying to report a failure to the sender.
fn close(stream: Stream, admitted: Option<Admitted>, result: &Result<(), Failure>) {
    match result {
        // There is nothing to report if the sender is gone, or knows of the failure.
        Ok(())
        | Err(Failure::PeerGone { .. } | Failure::AtPeer { .. } | Failure::Incomplete { .. }) => {}
        // If the report cannot be sent, the sender is gone. The caller still gets the failure.
        Err(failure) => drop(report_failure(&stream, failure)),
    }
    // Only the last handle resets a stream that has unread data.
    drop(admitted);
    transport::close(stream, CLOSE_TIMEOUT);
}

fn accept(listener: &Listener, events: &Sender<Event>) {
    loop {
        let (event, last) = match listener.accept() {
            Ok((stream, peer)) => (Event::Accepted(stream, peer), false),
            // The sender went away before it was accepted.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            Err(source) => {
                let doing = "cannot accept senders";
                (Event::Failed(Failure::Other { doing, source }), true)
            }
        };
        if events.send(event).is_err() || last {
            return;
        }
        let (_reached, barrier) = mpsc::channel();
        if events.send(Event::Barrier { _reached }).is_ok() {
            let _ = barrier.recv();
        }
    }
}

/// Ends the stream, and resets it if only its FIN stays unacknowledged. The sender then has every
/// confirmation, and may have exited.
fn end_briefly(stream: &Stream) {
    let _ = stream.shutdown(Shutdown::Write);
    let is_late = stream.wait_delivered(Delivered::Acked, LAST_ACK).is_err();
    let info = stream.info();
    if is_late && info.bytes_acked >= info.bytes_written {
        stream.abort(ABANDONED);
    }
}

/// Sends `failure` to the sender, then discards input until the sender stops. Closing a stream with
/// unread data would reset the stream, and the sender might never read the failure.
fn report_failure(stream: &Stream, failure: &Failure) -> io::Result<()> {
    let problem = match failure {
        Failure::Interrupted => Problem::Other,
        failure => failure.problem(),
    };
    stream.set_write_timeout(Some(CLOSE_TIMEOUT))?;
    stream.set_read_timeout(Some(CLOSE_TIMEOUT))?;
    Frame::Failed {
        problem,
        text: failure.to_string(),
    }
    .write(&mut &*stream)?;
    stream.shutdown(Shutdown::Write)?;
    io::copy(&mut stream.take(DRAIN_BYTES_MAX), &mut io::sink())?;
    Ok(())
}
