//! What an endpoint knows about each peer process (RFC 9040): the RTT and loss of its path, the
//! state that its connections share, and the reports that it is gone.
//!
//! A process is known by its IP address, its INCARNATION and, in secure mode, its key. An address
//! alone may be many hosts behind a NAT or a balancer. So it only gives a hint for a handshake,
//! during which nothing else is known.

mod reports;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use self::reports::Reports;
use super::table::position;
use super::{Endpoint, Handle, after, since};
use crate::connection::{Absence, Connection, PeerId};
use crate::crypto::PeerKey;
use crate::handshake::PathMetrics;
use crate::limits::{PATH_CACHE_LIFE, PATH_CACHE_MAX};
use crate::recovery::{PacerLock, SharedPeer};
use crate::time::Time;
use crate::wire::Transport;

/// The most entries that are kept without an open connection.
/// A peer has one entry for its process, and one for the hint at its address.
const ENTRIES_MAX: usize = 2 * PATH_CACHE_MAX;
/// The minimum time between two scans of a driver's connections.
const SCAN_INTERVAL: Duration = Duration::from_millis(320);

type NewLock = fn() -> Box<dyn PacerLock>;

/// The table of an endpoint's peers.
#[derive(Debug, Default)]
pub struct Peers {
    /// An entry stays while `order` or `joined` holds its key.
    entries: BTreeMap<Arc<Key>, Entry>,
    /// The latest keys, in the order of their insertion.
    order: VecDeque<Arc<Key>>,
    /// The process of each open connection, by the index of its handle.
    joined: Vec<Option<Arc<Key>>>,
    new_lock: Option<NewLock>,
    next_scan: Time,
    has_pending: bool,
}

/// The place from which a connection sees its peer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Origin {
    /// The network namespace. In another, the same address may be another host.
    pub namespace: Option<u64>,
    /// The local address. A connect may be refused from only one.
    pub ip: Option<IpAddr>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Key {
    /// Holds the metrics of all processes at this address, and the shared state of the latest.
    Hint(IpAddr),
    /// The destination of connects.
    Port(SocketAddr, Origin),
    Process {
        ip: IpAddr,
        incarnation: u64,
        namespace: Option<u64>,
        key: Option<PeerKey>,
    },
}

#[derive(Debug, Default)]
struct Entry {
    /// The metrics, and when they were last updated.
    metrics: Option<(PathMetrics, Time)>,
    shared: Option<SharedPeer>,
    reports: Option<Box<Reports>>,
}

/// What a scan needs to know about one connection.
#[derive(Debug)]
pub struct Sighting {
    key: Key,
    peer: PeerId,
    heard_at: Option<Time>,
}

/// A report that the peer of another connection is absent.
#[derive(Clone, Copy, Debug)]
pub struct Report {
    peer: PeerId,
    absence: Absence,
    is_repeated: bool,
}

impl Peers {
    /// Returns the table of an endpoint.
    pub fn of(endpoint: &mut Endpoint) -> &mut Self {
        &mut endpoint.peers
    }

    /// Returns whether [`Peers::update`] has work to do for this connection.
    pub(crate) fn is_update_due(now: Time, connection: &Connection) -> bool {
        connection.has_peer_news(now)
    }

    /// Joins a connection that has opened or moved to its peer, and records what it has learned.
    pub(crate) fn update(
        &mut self,
        now: Time,
        (handle, connection): (Handle, &mut Connection),
        origin: Origin,
    ) {
        if let Some((peer, absence)) = connection.take_absence() {
            self.add_report(
                now,
                Key::of(peer, connection, origin),
                connection.remote().ip(),
                absence,
            );
        }
        let ip = connection.remote().ip().to_canonical();
        let process = Key::process(connection, origin);
        if connection.lacks_shared_peer() {
            let shared = self.join(handle, process.clone());
            self.entry(Key::Hint(ip)).shared = Some(shared.clone());
            connection.join(shared);
        }
        let metrics = connection.take_path_metrics(now);
        if let Some(metrics) = metrics.filter(|_| connection.transport() == Transport::Udp) {
            self.add_metrics(
                now,
                process,
                PathMetrics {
                    local: origin.ip,
                    ..metrics
                },
            );
        }
    }

    /// Returns when [`Peers::scan`] has work to do.
    pub fn scan_deadline(endpoint: &Endpoint) -> Option<Time> {
        endpoint.peers.deadline()
    }

    fn deadline(&self) -> Option<Time> {
        self.has_pending.then_some(self.next_scan)
    }

    /// Returns the pending reports for `connections`, each of which comes with the IP address at
    /// which it began. A packet on any connection refutes the earlier reports about its peer.
    ///
    /// An index by peer would cost every idle connection memory. Instead, one scan serves all the
    /// reports since the previous one.
    pub fn scan<T>(
        &mut self,
        now: Time,
        connections: impl Iterator<Item = (IpAddr, T)>,
        inspect: impl Fn(&T) -> Option<Sighting>,
    ) -> Vec<(T, Report)> {
        if self.deadline().is_none_or(|due| now < due) {
            return Vec::new();
        }
        (self.next_scan, self.has_pending) = (after(now, SCAN_INTERVAL), false);
        let ips: BTreeSet<IpAddr> = self
            .all_reports()
            .filter_map(|it| it.pending_ip())
            .collect();
        let mut affected = Vec::new();
        for (_, connection) in connections.filter(|(ip, _)| ips.contains(ip)) {
            let Some(seen) = inspect(&connection) else {
                continue;
            };
            if let Some(reports) = self.reports(&seen.key) {
                reports.refute(seen.heard_at);
                affected.push((connection, seen));
            }
        }
        let deliveries =
            affected
                .into_iter()
                .filter_map(|(connection, Sighting { key, peer, .. })| {
                    let (absence, is_repeated) = self.reports(&key)?.pending()?;
                    Some((
                        connection,
                        Report {
                            peer,
                            absence,
                            is_repeated,
                        },
                    ))
                });
        let deliveries = deliveries.collect();
        self.all_reports().for_each(Reports::on_passed_on);
        deliveries
    }

    /// Returns what a new connection may assume about its peer. A server knows the `incarnation`.
    /// A saved window is given out only once, and not for another process.
    pub(super) fn hint(
        &mut self,
        now: Time,
        ip: IpAddr,
        incarnation: Option<u64>,
    ) -> Option<(PathMetrics, Option<&SharedPeer>)> {
        let ip = ip.to_canonical();
        let window = (self.entries.get_mut(&Key::Hint(ip)))
            .and_then(|it| it.metrics.as_mut())
            .filter(|(it, _)| incarnation.is_none() || incarnation == it.incarnation)
            .and_then(|(it, _)| it.window.take());
        let process = incarnation.and_then(|incarnation| {
            let first = Key::Process { ip, incarnation, namespace: None, key: None };
            let (key, entry) = self.entries.range(first..).next()?;
            matches!(&**key, Key::Process { ip: at, incarnation: of, .. } if (*at, *of) == (ip, incarnation)).then_some(entry)
        });
        let entry = process.or_else(|| self.entries.get(&Key::Hint(ip)))?;
        let metrics = PathMetrics {
            window,
            ..entry.metrics(now)?
        };
        Some((metrics, entry.shared.as_ref()))
    }

    /// Keeps the entry of a process for as long as this connection uses it.
    fn join(&mut self, handle: Handle, process: Key) -> SharedPeer {
        let shared = self.share(process.clone());
        let key = self.entries.get_key_value(&process).map(|it| it.0.clone());
        self.leave(handle);
        let index = position(handle.index);
        self.joined
            .resize(self.joined.len().max(index.saturating_add(1)), None);
        if let Some(slot) = self.joined.get_mut(index) {
            *slot = key;
        }
        shared
    }

    /// Records that a connection no longer uses its entry.
    pub(super) fn leave(&mut self, handle: Handle) {
        let key = self
            .joined
            .get_mut(position(handle.index))
            .and_then(Option::take);
        self.release(key);
    }

    /// Drops a key, and its entry if the map has the only other reference.
    fn release(&mut self, key: Option<Arc<Key>>) {
        if let Some(key) = key.filter(|it| Arc::strong_count(it) == 2) {
            self.entries.remove(&key);
        }
    }

    fn share(&mut self, process: Key) -> SharedPeer {
        let new_lock = self.new_lock;
        let shared = &mut self.entry(process).shared;
        shared
            .get_or_insert_with(|| SharedPeer::new(new_lock.map(|it| it())))
            .clone()
    }

    fn add_metrics(&mut self, now: Time, process: Key, metrics: PathMetrics) {
        for key in [process, Key::Hint(metrics.peer)] {
            self.entry(key).add_metrics(now, metrics);
        }
    }

    fn add_report(&mut self, now: Time, key: Key, first_ip: IpAddr, absence: Absence) {
        let reports = &mut self.entry(key).reports;
        reports.take_if(|it| it.is_outdated_by(now, absence));
        let reports = reports.get_or_insert_with(|| Box::new(Reports::new(now, first_ip, absence)));
        if reports.add(now, absence) {
            (self.next_scan, self.has_pending) = (self.next_scan.max(now), true);
        }
    }

    fn reports(&mut self, key: &Key) -> Option<&mut Reports> {
        self.entries.get_mut(key)?.reports.as_deref_mut()
    }

    fn all_reports(&mut self) -> impl Iterator<Item = &mut Reports> {
        self.entries
            .values_mut()
            .filter_map(|it| it.reports.as_deref_mut())
    }

    fn entry(&mut self, key: Key) -> &mut Entry {
        let key = Arc::new(key);
        if !self.entries.contains_key(&key) {
            if self.order.len() == ENTRIES_MAX {
                let oldest = self.order.pop_front();
                self.release(oldest);
            }
            self.order.push_back(key.clone());
        }
        self.entries.entry(key).or_default()
    }
}

impl Key {
    fn of(peer: PeerId, connection: &Connection, origin: Origin) -> Self {
        match peer {
            PeerId::Address(address) => Key::Port(address, origin),
            PeerId::Incarnation(..) => Key::process(connection, origin),
        }
    }

    /// A peer without an INCARNATION shares nothing, because the connection's ID stands in for it.
    fn process(connection: &Connection, origin: Origin) -> Self {
        Key::Process {
            ip: connection.remote().ip().to_canonical(),
            incarnation: connection
                .peer_incarnation()
                .unwrap_or(connection.local_cid().get()),
            namespace: origin.namespace,
            key: connection.peer_key().cloned(),
        }
    }
}

impl Entry {
    fn metrics(&self, now: Time) -> Option<PathMetrics> {
        let (metrics, updated_at) = self.metrics?;
        (since(now, updated_at) < PATH_CACHE_LIFE).then_some(metrics)
    }

    /// Adds new measurements, or replaces the old ones if those are from another path.
    fn add_metrics(&mut self, now: Time, mut metrics: PathMetrics) {
        let is_same =
            |it: &PathMetrics| it.local == metrics.local && it.matches_rtt(metrics.min_rtt);
        if let Some(known) = self.metrics(now).filter(is_same) {
            metrics.min_rtt = metrics.min_rtt.min(known.min_rtt);
            metrics.loss = known.loss.merged(metrics.loss);
        }
        self.metrics = Some((metrics, now));
    }
}

impl Sighting {
    /// Returns `None` if no report can apply to the connection.
    pub fn of(connection: &Connection, origin: Origin) -> Option<Self> {
        let peer = connection.peer_id()?;
        Some(Sighting {
            key: Key::of(peer, connection, origin),
            peer,
            heard_at: connection.heard_at(),
        })
    }
}

impl Report {
    /// Passes the report to its connection, which the driver must then flush.
    pub fn deliver(self, now: Time, connection: &mut Connection) {
        // The handshake may have completed since the scan.
        if connection.peer_id() == Some(self.peer) {
            connection.handle_shared_absence(now, self.absence, self.is_repeated);
        }
    }
}

impl Endpoint {
    /// Lets later connections to one peer share a pacer, behind a lock from `new_lock`.
    pub fn share_pacers(&mut self, new_lock: NewLock) {
        self.peers.new_lock = Some(new_lock);
    }
}

#[cfg(test)]
mod tests;
