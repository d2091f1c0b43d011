//! Times out a sender that is reachable but sends nothing.

use std::io::{self, Read};
use std::time::Duration;

use super::SILENCE;
use crate::transport::Stream;

/// How long a sender may stay connected without offering a file.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Reads with the idle timeout, which starts again after an outage and while `is_excused`.
pub(super) struct IdleReader<'s, F> {
    pub(super) stream: &'s Stream,
    pub(super) is_excused: F,
}

impl<F: Fn() -> bool> Read for IdleReader<'_, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(Some(CHECK_INTERVAL))?;
        let mut idle = Duration::ZERO;
        let result = loop {
            let error = match self.stream.read(buffer) {
                // Only the timeout has no details. Its kind differs between systems.
                Err(error) if error.get_ref().is_none() => error,
                result => break result,
            };
            let info = self.stream.info();
            // In a one-way outage, the sender is heard but acknowledges nothing.
            let unacked = info.oldest_unacked.unwrap_or_default();
            idle += CHECK_INTERVAL;
            if info.since_heard.max(unacked) >= SILENCE || (self.is_excused)() {
                idle = Duration::ZERO;
            } else if idle >= IDLE_TIMEOUT {
                break Err(error);
            }
        };
        self.stream.set_read_timeout(None)?;
        result
    }
}
