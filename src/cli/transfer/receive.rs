//! Accepts senders and stores their files in an [`Inbox`], with one thread per sender.

use std::io::{self, Read};
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::Duration;

use super::failure::Failure;
use super::inbox::Inbox;
use super::incoming::{IDLE_TIMEOUT, Incoming};
use super::protocol::{Frame, PREFACE, Problem};
use super::report::{Arrival, Terminal, Total};
use crate::interrupt::Interrupt;
use crate::transport::{self, Listener, Stream};

/// The maximum number of concurrent senders. Further connections are dropped.
const SENDERS_MAX: usize = 64;
/// The timeout for each step of reporting a failure to the sender, and for closing the stream.
const FAREWELL: Duration = Duration::from_secs(5);
/// The most bytes to read and discard after reporting a failure, before closing the stream.
const FAREWELL_BYTES: u64 = 64 << 20;

/// The state shared by the threads that serve senders.
#[derive(Clone)]
pub(crate) struct Receiver {
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) interrupt: Interrupt,
    pub(crate) terminal: Terminal,
}

/// Callbacks that print a report after each file and after each sender.
#[derive(Clone, Copy)]
pub(crate) struct Report {
    pub(crate) file: fn(&Terminal, SocketAddr, &Arrival),
    pub(crate) sender: fn(&Terminal, SocketAddr, &Total),
}

/// A message to the main thread.
enum Event {
    Accepted(Stream, SocketAddr),
    Finished(Result<(), Failure>),
    Failed(io::Error),
    Interrupted,
}

impl Receiver {
    /// Serves senders until Ctrl-C or, if `once` is set, until the first sender has finished.
    ///
    /// # Errors
    ///
    /// Returns `Interrupted` after Ctrl-C, and `Other` if accepting fails. With `once`, also
    /// returns the failure of the transfer.
    pub(crate) fn serve(
        &self,
        listener: Listener,
        once: bool,
        report: Report,
    ) -> Result<(), Failure> {
        let (events, happened) = mpsc::channel();
        let interrupted = events.clone();
        self.interrupt
            .subscribe(move || drop(interrupted.send(Event::Interrupted)));
        let accepted = events.clone();
        thread::spawn(move || accept(&listener, &accepted, once));
        let mut active = 0;
        // `recv` cannot fail, because this thread holds `events`, a sending half of the channel.
        while let Ok(event) = happened.recv() {
            match event {
                Event::Accepted(stream, peer) if active < SENDERS_MAX => {
                    active += 1;
                    self.spawn(stream, peer, events.clone(), report, once);
                }
                Event::Accepted(_, peer) => {
                    self.terminal
                        .problem(&format!("{peer}: too many senders at once"));
                }
                Event::Finished(result) => {
                    active -= 1;
                    if once || (active == 0 && self.interrupt.is_requested()) {
                        return result.and(self.not_interrupted());
                    }
                }
                Event::Failed(source) => {
                    return Err(Failure::Other {
                        doing: "cannot accept senders",
                        source,
                    });
                }
                Event::Interrupted if active == 0 => break,
                Event::Interrupted => {}
            }
        }
        Err(Failure::Interrupted)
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
        stream: Stream,
        peer: SocketAddr,
        events: Sender<Event>,
        report: Report,
        once: bool,
    ) {
        let receiver = self.clone();
        thread::spawn(move || {
            let mut total = Total::start();
            let result = receiver.session(stream, &mut |arrival| {
                total.add(arrival);
                (report.file)(&receiver.terminal, peer, arrival);
            });
            (report.sender)(&receiver.terminal, peer, &total);
            // With `once`, the caller of `serve` reports the failure.
            if let (Err(failure), false) = (&result, once) {
                receiver.terminal.problem(&format!("{peer}: {failure}"));
            }
            // The main thread may have ended already.
            let _ = events.send(Event::Finished(result));
        });
    }

    /// Receives all files of one sender, and calls `arrived` for each.
    ///
    /// # Errors
    ///
    /// Returns the failure that ended the transfer, after trying to report it to the sender.
    pub(crate) fn session(
        &self,
        stream: Stream,
        arrived: &mut dyn FnMut(&Arrival),
    ) -> Result<(), Failure> {
        let result = self.files(&stream, arrived);
        let result = result.map_err(|failure| {
            if self.interrupt.is_requested() {
                Failure::Interrupted
            } else {
                failure
            }
        });
        match &result {
            // There is nothing to report if the sender is gone, or reported the failure itself.
            Ok(()) | Err(Failure::PeerGone { .. } | Failure::AtPeer { .. }) => {}
            // If the report cannot be sent, the sender is gone. The caller still gets the failure.
            Err(failure) => drop(say_farewell(&stream, failure)),
        }
        transport::close(stream, FAREWELL);
        result
    }

    fn files(&self, stream: &Stream, arrived: &mut dyn FnMut(&Arrival)) -> Result<(), Failure> {
        let broken = |error: io::Error| Failure::stream("a greeting", &error);
        let _watched = self.interrupt.watch(stream).map_err(broken)?;
        transport::watch(stream).map_err(broken)?;
        stream
            .set_user_timeout(Some(super::USER_TIMEOUT))
            .map_err(broken)?;
        stream
            .set_read_timeout(Some(IDLE_TIMEOUT))
            .map_err(broken)?;
        let mut preface = [0; PREFACE.len()];
        (&mut &*stream).read_exact(&mut preface).map_err(broken)?;
        if preface != PREFACE {
            return Err(Failure::Protocol(
                "it does not begin like a sender of this version",
            ));
        }
        Incoming::new(&self.inbox, &self.terminal, stream).receive(arrived)?;
        self.not_interrupted()
    }
}

fn accept(listener: &Listener, events: &Sender<Event>, once: bool) {
    loop {
        let (event, last) = match listener.accept() {
            Ok((stream, peer)) => (Event::Accepted(stream, peer), once),
            // The sender went away before it was accepted.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            Err(error) => (Event::Failed(error), true),
        };
        if events.send(event).is_err() || last {
            return;
        }
    }
}

/// Sends `failure` to the sender, then discards input until the sender stops. Closing a stream with
/// unread data would reset the stream, and the sender might never read the failure.
fn say_farewell(stream: &Stream, failure: &Failure) -> io::Result<()> {
    let problem = match failure {
        Failure::Interrupted => Problem::Other,
        failure => failure.problem(),
    };
    stream.set_write_timeout(Some(FAREWELL))?;
    stream.set_read_timeout(Some(FAREWELL))?;
    Frame::Failed {
        problem,
        text: failure.to_string(),
    }
    .write(&mut &*stream)?;
    stream.shutdown(Shutdown::Write)?;
    io::copy(&mut stream.take(FAREWELL_BYTES), &mut io::sink())?;
    Ok(())
}
