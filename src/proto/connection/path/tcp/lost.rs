//! Decides when the loss of a link proves that the peer is gone.
//!
//! | Evidence | Possible cause | Ends the connection after |
//! |---|---|---|
//! | UNKNOWN on new links | A restart | 2 s |
//! | A FIN, and no new link | The end of the peer's process | The unreachable timeout |
//! | Only resets | The same, or a firewall | 30 s |
//!
//! An unreachable timeout that the application has chosen applies to resets too.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::connection::{Absence, Connection};
use crate::time::Time;

/// The least time for which a lost link must stay lost before that ends the connection. It lets a
/// client reconnect despite one lost SYN, or return to UDP.
const LOST_LINK_MIN: Duration = Duration::from_secs(2);
/// How long resets alone are tolerated. A busy process that is killed has unread data, so its
/// kernel sends no FIN, and this is also the time to notice that.
const RESETS_DEFAULT: Duration = Duration::from_secs(30);
/// How long a server tolerates ICMP errors for a client that can fall back. An idle client notices
/// a block only at its next idle probe.
const REJECTED_DEFAULT: Duration = Duration::from_secs(20);
/// The same on loopback, and the minimum if the application has chosen a time.
const REJECTED_MIN: Duration = Duration::from_secs(3);

/// What has happened to the links since the last valid packet from the peer.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Lost {
    /// Since when a client's links have been refused, or a server has had none.
    pub(super) since: Option<Time>,
    /// The peer has closed the link in use with a FIN, which a firewall does not send.
    pub(super) has_fin: bool,
}

impl Connection {
    /// Returns the least time for which ICMP errors must persist, because TCP may still work.
    pub(in crate::connection) fn rejection_timeout(&self) -> Duration {
        let is_server = self.tcp.as_ref().is_some_and(|it| it.client.is_none());
        match is_server && self.peer_has_tcp() {
            false => Duration::ZERO,
            true if self.is_loopback() || self.config.unreachable_timeout.is_some() => REJECTED_MIN,
            true => REJECTED_DEFAULT,
        }
    }

    /// Returns `absence` if such reports about a client's new links have persisted for long enough.
    pub(super) fn confirm_lost_link(&mut self, now: Time, absence: Absence) -> Option<Absence> {
        if let Absence::Unreachable(error) = absence {
            self.soft_error = Some(error);
            return None;
        }
        let least = match self.is_tcp_only() && !self.is_secure() {
            true => Duration::ZERO,
            false => LOST_LINK_MIN,
        };
        let since = *self.tcp.as_mut()?.lost.since.get_or_insert(now);
        if now < since + self.lost_link_timeout(absence).max(least) {
            return None;
        }
        if self.expects_nothing() {
            self.forget_probes(now);
            self.end_outage();
            self.tcp_client_mut()?.is_dormant = true;
            return None;
        }
        Some(absence)
    }

    /// Returns when a server fails the connection of a client whose link has ended.
    pub(super) fn client_gone_at(&self) -> Option<Time> {
        let lost = &self.tcp.as_ref().filter(|it| it.client.is_none())?.lost;
        let (since, mut timeout) = (lost.since?, self.lost_link_timeout(Absence::PortClosed));
        if !(lost.has_fin || timeout.is_zero() || self.is_loopback()) {
            // The client may have seen no reset, and needs time to come back after a block.
            timeout = timeout.saturating_add(REJECTED_DEFAULT);
        }
        (!self.expects_nothing()).then_some(since + timeout.max(LOST_LINK_MIN))
    }

    /// Returns how long the evidence must persist. It is zero where ICMP errors need no time.
    fn lost_link_timeout(&self, absence: Absence) -> Duration {
        let timeout = self.absence_timeout(absence);
        let has_fin = self.tcp.as_ref().is_some_and(|it| it.lost.has_fin);
        match has_fin || timeout.is_zero() || self.config.unreachable_timeout.is_some() {
            true => timeout,
            false => RESETS_DEFAULT,
        }
    }

    /// Returns whether the peer's end would go unnoticed over UDP too, until the next write.
    fn expects_nothing(&self) -> bool {
        self.recv_half.is_complete() && !self.has_data_outstanding()
    }
}
