//! Starts the TLS handshakes that wait for CPU time.

use aqueduct_proto::drive::Handshakes;

use super::EventLoop;
use crate::runtime::sys::clock;

impl EventLoop<'_> {
    /// Runs one slice of them. The signatures are computed without the shard's lock.
    pub(super) fn start_handshakes(&mut self) {
        let (shard, has_unread) = (self.shard, self.has_unread());
        let next =
            || Handshakes::of(&mut shard.lock().endpoint).poll_start(clock::now(), has_unread);
        while let Some(handle) = next() {
            let mut signed = None;
            self.notify(Some(handle), |connection, now| {
                signed = Handshakes::start(now, connection);
            });
            if let Some(flight) = signed {
                Handshakes::of(&mut shard.lock().endpoint).on_signed(clock::now(), handle, flight);
            }
        }
        let mut state = shard.lock();
        let now = state.now(clock::now());
        self.serve_endpoint(&mut state, now);
    }
}
