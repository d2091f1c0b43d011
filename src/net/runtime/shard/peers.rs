//! Connects a shard's connections with the endpoint's table of peers.

use std::sync::Arc;

use aqueduct_proto::drive::{Origin, Peers, Report, Sighting};
use aqueduct_proto::time::Time;

use super::{Shard, ShardState};
use crate::runtime::connection::SharedConnection;

type Deliveries = Vec<(Arc<SharedConnection>, Report)>;

impl ShardState {
    /// Scans the connections if that is due. Pass the result to [`Shard::share_absences`].
    pub(super) fn scan_for_absent_peers(&mut self, now: Time) -> Deliveries {
        let connections = self
            .connections
            .iter()
            .flatten()
            .map(|it| (it.peer.ip(), it));
        let reports = Peers::of(&mut self.endpoint).scan(now, connections, |conn| {
            conn.inspect(|state| Sighting::of(state.connection(), origin(conn)))
        });
        reports
            .into_iter()
            .map(|(conn, report)| (conn.clone(), report))
            .collect()
    }
}

impl Shard {
    /// Passes reports to their connections. The shard must not be locked.
    pub(super) fn share_absences(&self, now: Time, deliveries: Deliveries) {
        for (conn, report) in deliveries {
            let mut state = conn.lock();
            let now = state.now(now);
            report.deliver(now, state.connection());
            self.flush(&conn, state, now, usize::MAX);
        }
    }
}

pub(super) fn origin(conn: &SharedConnection) -> Origin {
    Origin {
        namespace: conn.udp().options.namespace.id(),
        ip: Some(conn.local.ip()),
    }
}
