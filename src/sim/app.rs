//! The application trait, and the handle through which an application uses its connection.

use std::time::Duration;

use aqueduct_proto::connection::{Connection, DatagramError, Info, Linger, ReadError, WriteError};
use aqueduct_proto::error::{CloseReason, ResetCode};
use aqueduct_proto::time::Time;

use super::app_state::AppState;
use super::ledger::Ledger;
use super::{ConnectionKey, Rng};

/// An application on one end of a simulated connection. Closures implement this trait.
///
/// It is woken when the connection is created (on a client, before the handshake), after each
/// connection event, and at the time it requested.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_proto::*, aqueduct_sim as sim}; }
/// use aqueduct::config::Config;
/// use aqueduct::sim::{App, Io, Link, Sim, apps};
/// use std::time::Duration;
///
/// /// Writes one message and closes the stream.
/// struct Hello;
/// impl App for Hello {
///     fn on_wake(&mut self, io: &mut Io<'_>) {
///         if io.write(b"hello").is_ok() {
///             io.close();
///         }
///     }
/// }
///
/// let mut sim = Sim::new(1);
/// let (client, server) = (sim.add_host("client"), sim.add_host("server"));
/// sim.link(client, server, Link::new().delay(Duration::from_millis(5)));
/// sim.listen(server, Config::default(), apps::Echo::default);
/// let hello = sim.connect(client, server, Config::default(), Hello);
/// assert!(sim.run_until(Duration::from_secs(5), |sim| sim.report(hello).written == 5));
/// ```
pub trait App {
    /// Runs the application until it would block.
    fn on_wake(&mut self, io: &mut Io<'_>);
}

impl<F: FnMut(&mut Io<'_>)> App for F {
    fn on_wake(&mut self, io: &mut Io<'_>) {
        self(io);
    }
}

/// An application's handle to its connection.
///
/// The simulator panics if a read returns anything but the next bytes that the peer wrote, or
/// reports the end of the stream after received data was discarded.
pub struct Io<'s> {
    pub(super) key: ConnectionKey,
    pub(super) now: Time,
    /// The time on the host's clock, which is the time passed to the connection.
    pub(super) clock: Time,
    pub(super) connection: &'s mut Connection,
    pub(super) app_state: &'s mut AppState,
    pub(super) ledger: &'s mut Ledger,
    pub(super) violation: &'s mut Option<String>,
}

impl std::fmt::Debug for Io<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Io")
            .field("now", &self.now)
            .field("report", &self.app_state.report)
            .finish()
    }
}

impl Io<'_> {
    /// Returns the current virtual time.
    pub fn now(&self) -> Time {
        self.now
    }

    /// Returns the identifier of this end of the connection.
    pub fn key(&self) -> ConnectionKey {
        self.key
    }

    /// Returns why the connection has failed, if it has. A read or write still reports the error.
    pub fn failure(&self) -> Option<CloseReason> {
        self.app_state.failure.clone()
    }

    /// Returns this application's seeded random generator.
    pub fn rng(&mut self) -> &mut Rng {
        &mut self.app_state.rng
    }

    /// Queues data and returns the number of bytes accepted.
    ///
    /// # Errors
    /// See [`Connection::write`].
    pub fn write(&mut self, data: &[u8]) -> Result<usize, WriteError> {
        let result = self.connection.write(data);
        match &result {
            Ok(taken) if *taken > data.len() => {
                self.violate(format!("write took {taken} of {} bytes", data.len()));
            }
            Ok(taken) => {
                self.ledger
                    .flow_mut(self.app_state.flow)
                    .on_written(&data[..*taken]);
                self.app_state.report.written = self.ledger.flow(self.app_state.flow).written;
            }
            Err(WriteError::Failed(reason)) => self.on_failed(reason.clone()),
            Err(_) => {}
        }
        result
    }

    /// Reads received data into `buffer`. Returns `Ok(0)` at the end of the stream.
    ///
    /// # Errors
    /// As [`Connection::read`].
    pub fn read(&mut self, buffer: &mut [u8]) -> Result<usize, ReadError> {
        let result = self.connection.read(buffer);
        self.app_state.is_reading = matches!(result, Err(ReadError::Blocked));
        match &result {
            Ok(0) if buffer.is_empty() => {}
            Ok(0) => self.on_end(),
            Ok(taken) => self.on_read(&buffer[..*taken]),
            Err(ReadError::Failed(reason)) => self.on_failed(reason.clone()),
            Err(_) => {}
        }
        result
    }

    /// Like [`Io::read`], but does not consume the data.
    ///
    /// # Errors
    /// As [`Connection::peek`].
    pub fn peek(&mut self, buffer: &mut [u8]) -> Result<usize, ReadError> {
        let result = self.connection.peek(buffer);
        match (&result, self.peer_flow()) {
            (Ok(0), _) if buffer.is_empty() => {}
            (Ok(0), _) => self.check_nothing_discarded(),
            (Ok(seen), Some(flow)) => {
                if let Err(fault) = self.ledger.flow(flow).check(&buffer[..*seen]) {
                    self.violate(format!("peek: {fault}"));
                }
            }
            (Err(ReadError::Failed(reason)), _) => self.on_failed(reason.clone()),
            _ => {}
        }
        result
    }

    /// Sends an unreliable datagram.
    ///
    /// # Errors
    /// See [`Connection::send_datagram`].
    pub fn send_datagram(&mut self, data: &[u8]) -> Result<(), DatagramError> {
        self.connection.send_datagram(self.clock, data)
    }

    /// Removes and returns the oldest received datagram.
    ///
    /// # Errors
    /// As [`Connection::recv_datagram`].
    pub fn recv_datagram(&mut self) -> Result<Box<[u8]>, DatagramError> {
        self.connection.recv_datagram()
    }

    /// Sends FIN after the queued data.
    pub fn shutdown_write(&mut self) {
        self.finish();
        self.connection.shutdown_write();
    }

    /// Discards data that arrives from now on.
    pub fn shutdown_read(&mut self) {
        self.app_state.is_read_shut = true;
        self.connection.shutdown_read();
    }

    /// Drops the stream. Written data is delivered in the background.
    pub fn close(&mut self) {
        self.release(Linger::Background);
    }

    /// Drops the stream with the given linger behavior.
    pub fn release(&mut self, linger: Linger) {
        self.finish();
        if linger != Linger::Background {
            self.mark_truncated();
        }
        self.app_state.is_released = true;
        self.connection.release(self.clock, linger);
    }

    /// Resets the connection.
    pub fn abort(&mut self, code: ResetCode) {
        self.mark_truncated();
        self.app_state.is_aborted = true;
        self.connection.abort(code);
    }

    /// Takes the pending error.
    pub fn take_error(&mut self) -> Option<CloseReason> {
        let error = self.connection.take_error();
        if let Some(reason) = &error {
            self.on_failed(reason.clone());
        }
        error
    }

    /// Requests a wakeup at the given time, replacing any earlier request.
    pub fn wake_at(&mut self, at: Time) {
        self.app_state.wake_wanted = Some(at);
    }

    /// Schedules a wake-up of the application after a delay of `time`.
    pub fn wake_after(&mut self, time: Duration) {
        self.wake_at(self.now + time);
    }

    /// Returns whether the handshake has completed and the connection has not failed.
    pub fn is_open(&self) -> bool {
        self.connection.is_open()
    }

    /// Returns whether the application has dropped the stream.
    pub fn is_released(&self) -> bool {
        self.app_state.is_released
    }

    /// Returns the connection's statistics, like `TCP_INFO`.
    pub fn info(&self) -> Info {
        self.connection.info(self.clock)
    }

    /// Returns the underlying connection. Reads and writes through it bypass the simulator's
    /// checks.
    pub fn connection(&mut self) -> &mut Connection {
        self.connection
    }

    fn peer_flow(&mut self) -> Option<usize> {
        if self.app_state.peer_flow.is_none() {
            let peer = self.connection.peer_cid();
            self.app_state.peer_flow = peer.and_then(|cid| self.ledger.find(cid));
        }
        self.app_state.peer_flow
    }

    fn on_read(&mut self, data: &[u8]) {
        let Some(flow) = self.peer_flow() else {
            return self.violate(format!("read {} bytes from an unknown peer", data.len()));
        };
        if let Err(fault) = self.ledger.flow_mut(flow).on_read(data) {
            return self.violate(fault);
        }
        self.app_state.report.read += u64::try_from(data.len()).expect("a length");
    }

    /// Checks that the application has read every received byte when a read reports the end of the
    /// stream. This applies even if an error was reported earlier.
    fn check_nothing_discarded(&mut self) {
        let (read, received) = (self.app_state.report.read, self.connection.arrived());
        if read < received && !self.app_state.is_read_shut {
            self.violate(format!(
                "end of stream after {read} of {received} received bytes"
            ));
        }
    }

    fn on_end(&mut self) {
        self.check_nothing_discarded();
        let is_first = self.app_state.report.end_at.is_none();
        let is_explained = self.app_state.report.failure.is_some()
            || self.app_state.is_read_shut
            || self.app_state.is_aborted;
        if is_explained || !is_first {
            return;
        }
        self.app_state.report.end_at = Some(self.now);
        let Some(flow) = self.peer_flow() else {
            return self.violate("end of stream from an unknown peer".to_owned());
        };
        if let Err(fault) = self.ledger.flow_mut(flow).on_end() {
            self.violate(fault);
        }
    }

    fn on_failed(&mut self, reason: CloseReason) {
        let is_discard = matches!(reason, CloseReason::Resources(_) | CloseReason::Discarded);
        let is_repeated = self.app_state.report.failure.as_ref() == Some(&reason);
        if is_repeated && (is_discard || self.connection.is_secure()) {
            return;
        }
        if self.app_state.report.failure.is_some() {
            return self.violate(format!("an error reported twice: {reason}"));
        }
        self.app_state.report.failure = Some(reason);
        self.mark_truncated();
    }

    fn finish(&mut self) {
        self.ledger.flow_mut(self.app_state.flow).is_finished = true;
    }

    /// Marks both directions as aborted, so that the simulator no longer requires written bytes to
    /// reach the reader.
    fn mark_truncated(&mut self) {
        self.ledger.flow_mut(self.app_state.flow).is_truncated = true;
        if let Some(flow) = self.peer_flow() {
            self.ledger.flow_mut(flow).is_truncated = true;
        }
    }

    fn violate(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }
}
