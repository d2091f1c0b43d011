//! A kernel connection and an aqueduct connection that receive the same calls.
//!
//! After each call, the test waits until its effect has reached the other end in both transports,
//! so that no result depends on timing. The expected results come from the kernel. This module
//! tracks the connection's state only to decide what to wait for, and when one of the accepted
//! differences in `differences.rs` applies.

use std::io::ErrorKind;
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use aqueduct::Stream;
use aqueduct_testkit::wait::bytes_from;

use super::Log;
use super::differences::Difference;
use super::operations::{BYTES_MAX, Operation, Step};
use super::sockets::{DEADLINE, Event, Outcome, Socket, now, wait_until};

/// The timeout of a blocking read that has nothing to return.
const SHORT_TIMEOUT: Duration = Duration::from_millis(2);

/// A kernel TCP stream and the corresponding aqueduct stream.
pub(crate) struct Handle {
    pub(crate) kernel: TcpStream,
    pub(crate) aqueduct: Stream,
}

impl Handle {
    /// Makes the same call on both transports and requires the same result.
    fn compare(
        &mut self,
        log: &mut Log,
        call: impl Fn(&mut dyn Socket) -> Outcome,
    ) -> Result<Outcome, String> {
        log.compare(call(&mut self.kernel), &call(&mut self.aqueduct))
    }
}

/// One end of the connection.
#[derive(Default)]
struct End {
    /// The open handles to this end. Empty once all have been dropped.
    handles: Vec<Handle>,
    is_nonblocking: bool,
    has_zero_linger: bool,
    is_read_shut: bool,
    has_sent_fin: bool,
    /// Bytes that the peer has written.
    received: usize,
    /// Unread bytes that both transports hold.
    queued: usize,
    /// "Late data": bytes that arrived after `shutdown(Read)`, and so follow the queued bytes. The
    /// kernel keeps them, but aqueduct may discard them.
    late: Vec<u8>,
}

impl End {
    fn wait_for(&self, event: Event) -> Result<(), String> {
        self.wait_for_each(event, event)
    }

    fn wait_for_each(&self, kernel: Event, aqueduct: Event) -> Result<(), String> {
        let Some(handle) = self.handles.first() else {
            return Ok(());
        };
        if !wait_until(|| kernel.has_reached_kernel(&handle.kernel)) {
            return Err(format!("timed out waiting for {kernel:?} in the kernel"));
        }
        if !wait_until(|| aqueduct.has_reached_aqueduct(&handle.aqueduct)) {
            let state = handle.aqueduct.info().state;
            return Err(format!(
                "timed out waiting for {aqueduct:?} in aqueduct, in {state}"
            ));
        }
        Ok(())
    }

    /// Discards from the kernel's stream the data that arrived after `shutdown(Read)`, because
    /// aqueduct has already discarded it. Does nothing until all earlier data has been read.
    fn discard_late_data(&mut self, log: &mut Log) -> Result<(), String> {
        if self.queued > 0 || self.late.is_empty() {
            return Ok(());
        }
        let late = Outcome::Data(std::mem::take(&mut self.late));
        let read = receive(&mut self.handles[0].kernel, BYTES_MAX, false, DEADLINE);
        if read != late {
            return Err(format!(
                "the kernel returned {read} instead of late data, {late}"
            ));
        }
        log.counts.record(Difference::DataAfterReadShutdown);
        Ok(())
    }
}

pub(crate) struct Connection {
    ends: [End; 2],
    /// The seed of the data pattern that this connection writes.
    pattern: u64,
    is_reset: bool,
}

impl Connection {
    pub(crate) fn new(client_and_server: [Handle; 2], pattern: u64) -> Connection {
        let ends = client_and_server.map(|handle| End {
            handles: vec![handle],
            ..End::default()
        });
        Connection {
            ends,
            pattern,
            is_reset: false,
        }
    }

    pub(crate) fn has_handles(&self) -> bool {
        self.ends.iter().any(|end| !end.handles.is_empty())
    }

    /// Applies `step` to the end that it names. If that end has no handle left, uses the other end.
    pub(crate) fn apply(&mut self, step: Step, log: &mut Log) -> Result<(), String> {
        let side = step.side ^ usize::from(self.ends[step.side].handles.is_empty());
        let end = &mut self.ends[side];
        let index = step.handle % end.handles.len();
        let name = ["client", "server"][side];
        log.begin(
            format!("{name} {}, handle {index}", self.pattern),
            step.operation,
        );
        let handle = &mut end.handles[index];
        match step.operation {
            Operation::Read(length) => self.read(side, index, length, false, log)?,
            Operation::Peek(length) => self.read(side, index, length, true, log)?,
            Operation::Write(length) => self.write(side, index, length, log)?,
            Operation::Shutdown(how) => self.shutdown(side, index, how, log)?,
            Operation::Drop => self.drop_handle(side, index)?,
            Operation::TakeError => {
                handle.compare(log, |socket| match socket.take_error().expect("SO_ERROR") {
                    Some(error) => Outcome::Error(error.kind()),
                    None => Outcome::Done,
                })?;
            }
            Operation::Clone => {
                let (kernel, aqueduct) =
                    log.both(handle.kernel.try_clone(), handle.aqueduct.try_clone())?;
                end.handles.push(Handle { kernel, aqueduct });
            }
            Operation::Linger(linger) => {
                handle.compare(log, |socket| Outcome::of_unit(socket.set_linger(linger)))?;
                end.has_zero_linger = linger == Some(Duration::ZERO);
            }
            Operation::Nonblocking(on) => {
                handle.compare(log, |socket| Outcome::of_unit(socket.set_nonblocking(on)))?;
                end.is_nonblocking = on;
            }
            Operation::Rebind => unreachable!("it applies to the listener"),
        }
        Ok(())
    }

    fn is_closed(&self) -> bool {
        self.is_reset || self.ends.iter().all(|end| end.has_sent_fin)
    }

    fn read(
        &mut self,
        side: usize,
        index: usize,
        length: usize,
        peek: bool,
        log: &mut Log,
    ) -> Result<(), String> {
        let has_ended = self.is_reset || self.ends[1 - side].has_sent_fin;
        let end = &mut self.ends[side];
        let must_wait = end.queued == 0 && !has_ended && !end.is_read_shut && !end.is_nonblocking;
        let timeout = if must_wait { SHORT_TIMEOUT } else { DEADLINE };
        let handle = &mut end.handles[index];
        let start = now();
        let aqueduct = receive(&mut handle.aqueduct, length, peek, timeout);
        let elapsed = start.elapsed();
        if length == 0 && end.queued == 0 && (self.is_reset || !(has_ended || end.is_read_shut)) {
            // Skip this zero-length read on the kernel's stream, where it would block or consume a
            // pending error.
            log.counts.record(Difference::EmptyRead);
            return log.require(&Outcome::Data(Vec::new()), &aqueduct);
        }
        // aqueduct may stop at the end of the queued data, or continue into the data that arrived
        // after `shutdown(Read)`, as the kernel does. If it stopped, limit the kernel's read to
        // match.
        let stops_at_late_data = !end.late.is_empty()
            && matches!(&aqueduct, Outcome::Data(data) if data.len() == end.queued);
        let visible = match stops_at_late_data {
            true => length.min(end.queued),
            false => length,
        };
        let outcome = log.compare(
            receive(&mut handle.kernel, visible, peek, timeout),
            &aqueduct,
        )?;
        match outcome {
            Outcome::Data(data) if !peek => {
                end.late.drain(..data.len().saturating_sub(end.queued));
                end.queued = end.queued.saturating_sub(data.len());
            }
            // A read that times out and a non-blocking read both return `WouldBlock`, so only the
            // elapsed time tells them apart.
            Outcome::Error(ErrorKind::WouldBlock) if must_wait != (elapsed >= timeout / 2) => {
                return Err(format!(
                    "aqueduct took {elapsed:?} with a timeout of {timeout:?}"
                ));
            }
            _ => {}
        }
        end.discard_late_data(log)
    }

    fn write(
        &mut self,
        side: usize,
        index: usize,
        length: usize,
        log: &mut Log,
    ) -> Result<(), String> {
        let offset = self.ends[1 - side].received;
        let stream = self.pattern * 2 + side as u64;
        let length = length.min(BYTES_MAX.saturating_sub(offset));
        let data = bytes_from(stream, offset as u64, length);
        let write = |socket: &mut dyn Socket| Outcome::of(socket.write(&data), Outcome::Written);
        let Outcome::Written(count @ 1..) = self.ends[side].handles[index].compare(log, write)?
        else {
            return Ok(());
        };
        let peer = &mut self.ends[1 - side];
        if peer.handles.is_empty() {
            return self.wait_for_reset();
        }
        peer.received += count;
        let total = peer.received;
        if peer.is_read_shut && peer.has_sent_fin {
            peer.wait_for_each(Event::Closed, Event::Data { total, queued: 0 })?;
            log.counts.record(Difference::DataAfterFullShutdown);
            // Only the kernel's connection is reset, so no later result is comparable.
            self.abort();
            return Ok(());
        }
        if peer.is_read_shut {
            peer.late.extend(&data[..count]);
        } else {
            peer.queued += count;
        }
        let queued = peer.queued + peer.late.len();
        peer.wait_for(Event::Data { total, queued })?;
        peer.discard_late_data(log)
    }

    fn shutdown(
        &mut self,
        side: usize,
        index: usize,
        how: Shutdown,
        log: &mut Log,
    ) -> Result<(), String> {
        let has_closed_normally = self.is_closed() && !self.is_reset;
        let end = &mut self.ends[side];
        let handle = &mut end.handles[index];
        if has_closed_normally {
            let kernel = Outcome::of_unit(handle.kernel.shutdown(how));
            log.require(&Outcome::Error(ErrorKind::NotConnected), &kernel)?;
            let aqueduct = Outcome::of_unit(handle.aqueduct.shutdown(how));
            log.require(&Outcome::Done, &aqueduct)?;
            log.counts.record(Difference::ShutdownAfterClose);
        } else {
            handle.compare(log, |socket| Outcome::of_unit(socket.shutdown(how)))?;
        }
        end.is_read_shut |= how != Shutdown::Write;
        match how {
            Shutdown::Read => Ok(()),
            Shutdown::Write | Shutdown::Both => self.wait_for_fin_from(side),
        }
    }

    fn drop_handle(&mut self, side: usize, index: usize) -> Result<(), String> {
        let end = &mut self.ends[side];
        end.handles.remove(index);
        if !end.handles.is_empty() {
            Ok(())
        } else if end.has_zero_linger || end.queued > 0 {
            self.wait_for_reset()
        } else {
            self.wait_for_fin_from(side)
        }
    }

    fn wait_for_fin_from(&mut self, side: usize) -> Result<(), String> {
        self.ends[side].has_sent_fin = true;
        if self.is_closed() {
            self.wait_until_closed()
        } else {
            self.ends[1 - side].wait_for(Event::Fin)
        }
    }

    fn wait_for_reset(&mut self) -> Result<(), String> {
        // A connection that has closed in both directions sends no RST.
        self.is_reset |= !self.is_closed();
        self.wait_until_closed()
    }

    fn wait_until_closed(&self) -> Result<(), String> {
        self.ends
            .iter()
            .try_for_each(|end| end.wait_for(Event::Closed))
    }

    /// Drops all handles with linger 0, which leaves no TIME_WAIT state behind.
    fn abort(&mut self) {
        for handle in self.ends.iter_mut().flat_map(|end| end.handles.drain(..)) {
            let _ = Socket::set_linger(&handle.kernel, Some(Duration::ZERO));
            let _ = handle.aqueduct.set_linger(Some(Duration::ZERO));
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.abort();
    }
}

fn receive(socket: &mut dyn Socket, length: usize, peek: bool, timeout: Duration) -> Outcome {
    socket.set_read_timeout(Some(timeout)).expect("a timeout");
    let mut buffer = vec![0; length];
    let result = match peek {
        true => socket.peek(&mut buffer),
        false => socket.read(&mut buffer),
    };
    Outcome::of(result, |count| Outcome::Data(buffer[..count].to_vec()))
}
