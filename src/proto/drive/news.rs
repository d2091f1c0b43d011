//! Carries a connection's rare events to its endpoint. That is a step of its own, because a driver
//! may have to release the connection's lock before it can take the endpoint's.

use crate::connection::{CloseRecord, Connection, Readiness};
use crate::endpoint::peers::{Origin, Peers};
use crate::endpoint::{Endpoint, Handle};
use crate::error::CloseReason;
use crate::time::Time;
use crate::wire::ConnectionId;

/// What has happened to a connection since its last flush.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct News {
    /// The handshake has completed, and this is the peer's ID.
    pub opened: Option<ConnectionId>,
    /// The connection has failed.
    pub failure: Option<CloseReason>,
    /// The connection has ended, so the driver routes no more packets to it.
    pub closed: Option<CloseRecord>,
    stalled_since: Option<Time>,
    concerns_peer: bool,
}

impl News {
    /// Takes the pending events, and adds the operations that they let continue to `ready`.
    pub(super) fn take(
        connection: &mut Connection,
        now: Time,
        ready: &mut Readiness,
    ) -> Option<Box<Self>> {
        let concerns_peer = Peers::is_update_due(now, connection);
        let events = connection.take_rare_events();
        let news = News {
            opened: events.opened,
            failure: events.failed,
            closed: events.closed,
            stalled_since: events.stalled,
            concerns_peer,
        };
        ready.writable |= news.opened.is_some();
        if news.failure.is_some() || news.closed.is_some() {
            *ready = Readiness {
                readable: true,
                writable: true,
                delivered: true,
            };
        }
        (news != News::default()).then(|| Box::new(news))
    }

    /// Updates the endpoint's tables. That may change its deadline, but needs no further flush.
    pub fn apply(
        &self,
        now: Time,
        endpoint: &mut Endpoint,
        (handle, connection): (Handle, &mut Connection),
        origin: Origin,
    ) {
        if let Some(peer_cid) = self.opened {
            endpoint.on_opened(handle, peer_cid);
        }
        if let Some(since) = self.stalled_since {
            endpoint.on_stalled(handle, since);
        }
        if self.concerns_peer {
            Peers::of(endpoint).update(now, (handle, connection), origin);
        }
        if let Some(record) = self.closed {
            endpoint.remove(now, handle, record);
            if let Some(ack) = connection.take_sealed_ack() {
                endpoint.set_sealed_ack(connection.local_cid(), ack);
            }
        }
    }
}
