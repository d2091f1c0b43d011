//! What came to the socket of another shard of the same address.

use super::super::clock;
use super::super::siblings::Stray;
use super::errors::blame;
use super::{Routes, Turns};

impl Turns {
    /// Takes what a sibling has passed on as if it had come to this shard's socket.
    pub(super) fn take_over(&mut self, stray: &Stray) {
        let shard = self.shard.clone();
        let Some(siblings) = shard.siblings() else {
            return;
        };
        let (port, now) = (&siblings.port, clock::now());
        match stray {
            Stray::Datagram { meta, bytes } => {
                let mut state = shard.lock();
                let now = state.now(now);
                let datagram = (meta, &bytes[..]);
                let mut routes = Routes::passed_on(&shard, &mut state, port, now, datagram);
                self.admitted += routes.deliver(&mut self.touched);
                self.relieve(&mut state, now);
            }
            Stray::Error { to, error, quoted } => {
                let blamed = blame(&shard, port, now, (*to, *error, quoted));
                self.touched.extend(blamed.flatten());
            }
        }
    }
}
