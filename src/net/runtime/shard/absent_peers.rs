//! Passes a report that a peer is absent on to the other connections to that peer.
//!
//! Linux sends about one ICMP error per second to each host, and an endpoint ten UNKNOWN packets.
//! A thousand connections could not each collect their own.
//!
//! Connections are not indexed by peer, which would cost every idle connection memory. Instead, one
//! scan of the table serves all the reports that have arrived since the previous scan.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::connection::{Absence, PeerId};
use aqueduct_proto::time::Time;

use super::{Shard, ShardState};
use crate::runtime::connection::SharedConnection;
use crate::runtime::sys::Namespace;

/// The most peers whose reports are kept. The connections to further peers rely on their own.
const PEERS_MAX: usize = 1_024;
/// The minimum time between two scans of the connection table.
const SCAN_INTERVAL: Duration = Duration::from_millis(320);
/// A peer's entry is dropped after this long without a report.
const ENTRY_LIFETIME: Duration = Duration::from_secs(20);
/// How long reports about a peer are not passed on, after it has proved to be alive.
const ALIVE_PAUSE: Duration = Duration::from_secs(2);

/// A peer as seen from one place. The same address may be another host in another namespace, and
/// may be refused from one local address only.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Key {
    peer: PeerId,
    namespace: Namespace,
    local: Option<IpAddr>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// The IP address at which the reporting connection began.
    first_ip: IpAddr,
    /// The time of the first report since a gap of `ALIVE_PAUSE`.
    first_at: Time,
    latest_at: Time,
    /// The report that the next scan passes on.
    pending: Option<Absence>,
    is_repeated: bool,
    is_alive: bool,
    /// Whether any report was an UNKNOWN packet.
    has_restarted: bool,
}

/// The recent reports of one shard.
#[derive(Debug, Default)]
pub(super) struct AbsentPeers {
    entries: HashMap<Key, Entry>,
    next_scan: Time,
    has_pending: bool,
}

/// A report for one connection, and whether it repeats an earlier one.
type Delivery = (Arc<SharedConnection>, PeerId, Absence, bool);

impl Key {
    fn of(conn: &SharedConnection, peer: PeerId) -> Self {
        Key {
            peer,
            namespace: conn.udp().options.namespace,
            local: matches!(peer, PeerId::Address(_)).then(|| conn.local.ip()),
        }
    }
}

impl AbsentPeers {
    /// Returns when the next scan is due.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.has_pending.then_some(self.next_scan)
    }

    /// Records a report about `conn`, for the next scan.
    pub(super) fn insert(&mut self, now: Time, conn: &SharedConnection, report: (PeerId, Absence)) {
        self.record(now, Key::of(conn, report.0), conn.peer.ip(), report.1);
    }

    fn record(&mut self, now: Time, key: Key, first_ip: IpAddr, absence: Absence) {
        let current = self.entries.get(&key).filter(|it| !it.has_expired(now));
        // The peer may have outlived a firewall's errors just before it restarted.
        let is_restart = absence == Absence::Forgotten;
        let entry = match current.filter(|it| it.has_restarted || !is_restart) {
            Some(entry) if entry.is_alive => return,
            // That the peer outlived earlier reports says nothing about these.
            Some(entry) if now >= entry.latest_at + ALIVE_PAUSE => Entry {
                first_at: now,
                ..*entry
            },
            Some(entry) => *entry,
            None => Entry {
                first_ip,
                first_at: now,
                latest_at: now,
                pending: None,
                is_repeated: false,
                is_alive: false,
                has_restarted: is_restart,
            },
        };
        if self.entries.len() < PEERS_MAX || self.entries.contains_key(&key) {
            let entry = Entry {
                latest_at: now,
                pending: Some(absence),
                ..entry
            };
            self.entries.insert(key, entry);
        }
        // A scan also frees the entries that have expired.
        (self.next_scan, self.has_pending) = (self.next_scan.max(now), true);
    }

    /// Returns the pending reports for each of `connections`. Leaves out the reports about a peer
    /// that has sent an authentic packet on any connection since the first of them.
    fn scan<'a>(
        &mut self,
        now: Time,
        connections: impl Iterator<Item = &'a Arc<SharedConnection>>,
    ) -> Vec<Delivery> {
        (self.next_scan, self.has_pending) = (now + SCAN_INTERVAL, false);
        self.entries.retain(|_, entry| !entry.has_expired(now));
        let pending = self.entries.values().filter(|it| it.pending.is_some());
        let ips: HashSet<IpAddr> = pending.map(|it| it.first_ip).collect();
        let mut affected = Vec::new();
        for conn in connections.filter(|conn| ips.contains(&conn.peer.ip())) {
            conn.inspect(|state| {
                let key = Key::of(conn, state.connection().peer_id()?);
                let entry = self.entries.get_mut(&key)?;
                entry.is_alive |= state.connection().has_heard_since(entry.first_at);
                affected.push((conn, key));
                Some(())
            });
        }
        let deliveries = affected.into_iter().filter_map(|(conn, key)| {
            let entry = self.entries.get(&key).filter(|it| !it.is_alive)?;
            Some((conn.clone(), key.peer, entry.pending?, entry.is_repeated))
        });
        let deliveries = deliveries.collect();
        for entry in self.entries.values_mut() {
            entry.is_repeated |= entry.pending.take().is_some();
        }
        deliveries
    }
}

impl Entry {
    fn has_expired(&self, now: Time) -> bool {
        let lifetime = match self.is_alive {
            true => ALIVE_PAUSE,
            false => ENTRY_LIFETIME,
        };
        now >= self.latest_at + lifetime
    }
}

impl ShardState {
    /// Scans the connections if that is due. Pass the result to [`Shard::share_absences`].
    pub(super) fn scan_for_absent_peers(&mut self, now: Time) -> Vec<Delivery> {
        match self.absent_peers.deadline() {
            Some(due) if due <= now => {
                let connections = self.connections.iter().flatten();
                self.absent_peers.scan(now, connections)
            }
            _ => Vec::new(),
        }
    }
}

impl Shard {
    /// Passes reports to their connections. The shard must not be locked.
    pub(super) fn share_absences(&self, now: Time, deliveries: Vec<Delivery>) {
        for (conn, peer, absence, is_repeated) in deliveries {
            let mut state = conn.lock();
            let now = state.now(now);
            let connection = state.connection();
            // The handshake may have completed since the scan.
            if connection.peer_id() == Some(peer) {
                connection.handle_shared_absence(now, absence, is_repeated);
            }
            self.flush(&conn, state, now, usize::MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_packets_refute_a_report() {
        let (mut peers, ip) = (AbsentPeers::default(), IpAddr::from([192, 0, 2, 1]));
        let key = Key {
            peer: PeerId::Incarnation(ip, 1),
            namespace: Namespace::current(),
            local: None,
        };
        let (closed, forgotten) = (Absence::PortClosed, Absence::Forgotten);
        for (at, absence, first_at) in [
            (0, closed, 0),
            (1_500, closed, 0),
            (3_500, closed, 3_500),
            (3_600, forgotten, 3_600),
            (3_700, closed, 3_600),
            (3_800, forgotten, 3_600),
        ] {
            peers.record(Time::from_millis(at), key, ip, absence);
            assert_eq!(peers.entries[&key].first_at, Time::from_millis(first_at));
        }
    }

    #[test]
    fn table_is_bounded_and_expired_entries_make_room() {
        let (mut peers, ip) = (AbsentPeers::default(), IpAddr::from([192, 0, 2, 1]));
        let key = |incarnation| Key {
            peer: PeerId::Incarnation(ip, incarnation),
            namespace: Namespace::current(),
            local: None,
        };
        for incarnation in 0..5_000 {
            peers.record(Time::ZERO, key(incarnation), ip, Absence::PortClosed);
        }
        assert_eq!(peers.entries.len(), PEERS_MAX);
        let later = Time::ZERO + ENTRY_LIFETIME;
        peers.scan(later, [].into_iter());
        assert_eq!((peers.entries.len(), peers.deadline()), (0, None));
        peers.record(later, key(0), ip, Absence::PortClosed);
        assert_eq!(peers.deadline(), Some(later + SCAN_INTERVAL));
    }
}
