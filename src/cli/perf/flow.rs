//! Sends and receives the test traffic, over aqueduct or TCP.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use aqueduct::{Info, Stream};

use super::protocol::{INTERVALS, Load, Received, Sent, WARM_UP_INTERVALS};

/// A peer that is silent for this long has failed.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
/// How often a blocked sender or receiver checks the time.
const TICK: Duration = Duration::from_millis(100);
const BUFFER_BYTES: usize = 128 << 10;

pub(super) enum Connection {
    Aqueduct(Stream),
    Tcp(TcpStream),
}

impl Connection {
    /// Sets the timeouts, and makes dropping the connection discard any unsent data.
    pub(super) fn configured(self) -> io::Result<Self> {
        match &self {
            Connection::Aqueduct(stream) => stream.set_linger(Some(Duration::ZERO))?,
            Connection::Tcp(stream) => {
                stream.set_nodelay(true)?;
                socket2::SockRef::from(stream).set_linger(Some(Duration::ZERO))?;
            }
        }
        self.set_timeouts(TIMEOUT, TIMEOUT)?;
        Ok(self)
    }

    pub(super) fn set_timeouts(&self, read: Duration, write: Duration) -> io::Result<()> {
        let (read, write) = (Some(read), Some(write));
        match self {
            Connection::Aqueduct(it) => it.set_read_timeout(read).and(it.set_write_timeout(write)),
            Connection::Tcp(it) => it.set_read_timeout(read).and(it.set_write_timeout(write)),
        }
    }

    /// Returns the name of this side's TCP congestion control, if the system reports it.
    pub(super) fn algorithm(&self) -> Option<String> {
        #[cfg(target_os = "linux")]
        if let Connection::Tcp(stream) = self {
            let name = socket2::SockRef::from(stream).tcp_congestion().ok()?;
            return Some(
                String::from_utf8_lossy(&name)
                    .trim_end_matches('\0')
                    .to_owned(),
            );
        }
        None
    }

    pub(super) fn aqueduct(&self) -> Option<&Stream> {
        match self {
            Connection::Aqueduct(stream) => Some(stream),
            Connection::Tcp(_) => None,
        }
    }
}

impl Read for &Connection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Connection::Aqueduct(stream) => (&*stream).read(buffer),
            Connection::Tcp(stream) => (&*stream).read(buffer),
        }
    }
}

impl Write for &Connection {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        match self {
            // A stream reports its failure only once, and another thread may have read it.
            Connection::Aqueduct(stream) => (&*stream).write(data).map_err(|error| {
                let failure = stream.failure();
                failure.map_or(error, |reason| io::Error::new(reason.kind(), reason))
            }),
            Connection::Tcp(stream) => (&*stream).write(data),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn or_zero_on_timeout(result: io::Result<usize>) -> io::Result<usize> {
    match result {
        // Unix reports a socket timeout as `WouldBlock`. Windows reports that of a TCP socket as
        // `TimedOut`, which the next arm handles.
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
            Ok(0)
        }
        Err(error) if cfg!(windows) && error.kind() == ErrorKind::TimedOut => Ok(0),
        result => result,
    }
}

/// Writes until `is_done`, and passes the sender's statistics to `report` from time to time.
pub(super) fn send(
    mut to: &Connection,
    load: Load,
    is_done: impl Fn() -> bool,
    mut report: impl FnMut(Sent),
) -> io::Result<()> {
    to.set_timeouts(load.time + TIMEOUT, TICK)?;
    let bytes_per_second = load.rate.map(|rate| rate * 1e6 / 8.0);
    let chunk = bytes_per_second.map_or(BUFFER_BYTES, |it| {
        ((it / 200.0) as usize).clamp(1, BUFFER_BYTES)
    });
    let (zeros, start, interval) = (vec![0; chunk], Instant::now(), load.time / INTERVALS);
    let (mut written, mut due, mut baseline) = (0.0, interval * WARM_UP_INTERVALS, None);
    let mut window = 0;
    while !is_done() && start.elapsed() < load.time + TIMEOUT {
        written += or_zero_on_timeout(to.write(&zeros))? as f64;
        if let Some(rate) = bytes_per_second {
            thread::sleep(Duration::from_secs_f64(written / rate).saturating_sub(start.elapsed()));
        }
        if let Some(stream) = to.aqueduct().filter(|_| start.elapsed() >= due) {
            let info = stream.info();
            window = window.max(info.window + u64::from(info.unread_at_peer));
            report(since(
                baseline.get_or_insert_with(|| info.clone()),
                &info,
                window,
            ));
            due = start.elapsed() + interval;
        }
    }
    Ok(())
}

pub(super) fn since(before: &Info, now: &Info, window_bytes: u64) -> Sent {
    let total = now
        .time_sending
        .saturating_sub(before.time_sending)
        .max(Duration::from_nanos(1));
    let share = |limit: fn(&Info) -> Duration| {
        limit(now)
            .saturating_sub(limit(before))
            .div_duration_f64(total)
    };
    let lost = |info: &Info| info.packets_lost.saturating_sub(info.packets_spurious);
    Sent {
        limited_by_application: share(|it| it.limited_by_application),
        limited_by_window: share(|it| it.limited_by_window),
        packets_sent: now.packets_sent - before.packets_sent,
        packets_lost: lost(now).saturating_sub(lost(before)),
        path_mtu: now.path_mtu,
        window_bytes,
        min_rtt_s: now.min_rtt.unwrap_or_default().as_secs_f64(),
    }
}

/// Reads test traffic for the duration that `load` specifies, counted from the first byte.
pub(super) fn receive(mut from: &Connection, load: Load) -> io::Result<Received> {
    let (mut buffer, mut received) = (vec![0; BUFFER_BYTES], Received::default());
    from.read_exact(&mut buffer[..1])?;
    from.set_timeouts(TICK, TIMEOUT)?;
    let drops = || {
        from.aqueduct()
            .map_or(0, |stream| stream.info().socket_drops)
    };
    let (start, interval, mut baseline) = (Instant::now(), load.time / INTERVALS, None);
    let mut reader = from;
    loop {
        let len = match reader.read(&mut buffer) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            result => or_zero_on_timeout(result)?,
        };
        if let Some(stream) = from.aqueduct() {
            let silence = (len == 0).then(|| stream.info().since_heard);
            received.note_silence(silence.unwrap_or_default());
        }
        let index = start.elapsed().div_duration_f64(interval) as usize;
        if index >= WARM_UP_INTERVALS as usize {
            baseline.get_or_insert_with(drops);
        }
        match received.bytes.get_mut(index) {
            Some(bytes) => *bytes += len as u64,
            None => break,
        }
    }
    received.socket_drops = drops().saturating_sub(baseline.unwrap_or(0));
    from.set_timeouts(TIMEOUT, TIMEOUT)?;
    Ok(received)
}

#[cfg(test)]
mod tests {
    use aqueduct::{CloseReason, Listener};

    use super::*;
    use crate::transport::reason;

    #[test]
    fn write_reports_a_reset_that_a_read_has_already_reported() {
        let listener = Listener::bind("127.0.0.1:0").unwrap();
        let stream = Stream::connect(listener.local_addr().unwrap()).unwrap();
        let connection = Connection::Aqueduct(stream).configured().unwrap();
        listener.accept().unwrap().0.abort(300);
        let read = (&connection).read(&mut [0]).unwrap_err();
        let written = (&connection).write(&[0]).unwrap_err();
        for error in [read, written] {
            let is_reset =
                matches!(reason(&error), Some(CloseReason::Reset(it)) if it.get() == 300);
            assert!(is_reset, "{error}");
        }
    }
}
