//! Exchanges the measurements of a path with the endpoint's table of peers.

use std::net::IpAddr;

use super::{Connection, Phase};
use crate::handshake::PathMetrics;
use crate::recovery::SharedPeer;
use crate::time::Time;

impl Connection {
    /// Returns whether the endpoint's table of peers has anything to take or to give.
    pub(crate) fn has_peer_news(&self, now: Time) -> bool {
        self.lacks_shared_peer()
            || self.reach.has_absence()
            || self
                .recovery
                .has_loss_counts(now, self.phase == Phase::Closed)
    }

    /// Returns whether the connection has opened or moved since it last joined a peer.
    #[inline]
    pub(crate) fn lacks_shared_peer(&self) -> bool {
        !self.recovery.has_shared_peer() && self.phase == Phase::Open
    }

    pub(crate) fn join(&mut self, peer: SharedPeer) {
        *self.recovery.shared_peer() = Some(peer);
    }

    /// Takes the measurements since the last call, for the endpoint's path cache. There are some
    /// when the connection has closed, and at most once per second after a loss.
    #[inline]
    pub(crate) fn take_path_metrics(&mut self, now: Time) -> Option<PathMetrics> {
        let loss = self
            .recovery
            .take_loss_counts(now, self.phase == Phase::Closed)?;
        Some(PathMetrics {
            peer: self.remote().ip().to_canonical(),
            local: None,
            incarnation: self.peer_incarnation(),
            min_rtt: self.recovery.rtt().min_rtt()?,
            loss,
            window: (self.recovery.save_window(now)).filter(|_| self.phase == Phase::Closed),
        })
    }

    /// Drops the cached metrics if they were measured from another local address than `local`.
    pub fn check_cached_path(&mut self, local: IpAddr) {
        if let Some(handshake) = &mut self.handshake {
            handshake.on_local_address(local);
        }
    }
}
