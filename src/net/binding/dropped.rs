//! Addresses whose listener or endpoint was dropped while its socket is still open.
//!
//! Accepted streams share the listener's socket, and closed streams need it a little longer. TCP
//! lets the address be bound again meanwhile, so a new binding takes over such a socket or closes
//! it.
//!
//! A dropped binding is *expendable* when it has no streams and nothing left to deliver.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use aqueduct_proto::config::EndpointConfig;

use crate::runtime::sys::{Mutex, Namespace, lock};
use crate::runtime::{Shard, Udp, lingering_max};

/// The number of file descriptors per shard: its socket, epoll instance with two duplicates, waker
/// and timer, and two for the offer to other processes.
const DESCRIPTORS_PER_SHARD: usize = 8;
/// The average number of bindings with streams that one call of [`close_excess`] examines.
const SCANNED_PER_CALL: usize = 32;

/// The dropped bindings. Take this lock before any shard's lock.
#[cfg(not(model))]
static DROPPED: Mutex<List> = Mutex::new(List::EMPTY);
#[cfg(model)]
shuttle::lazy_static! {
    static ref DROPPED: Mutex<List> = Mutex::new(List::EMPTY);
}

/// The shards of one address, each with its socket.
pub(crate) type Parts = Vec<(Arc<Shard>, Arc<Udp>)>;

struct List {
    /// The oldest is first.
    all: Vec<Dropped>,
    scans: Scans,
}

impl List {
    const EMPTY: List = List {
        all: Vec::new(),
        scans: Scans { unpaid: 0 },
    };
}

/// Spreads the cost of a scan over later calls. Each call stands for one binding, so the skipped
/// calls leave open at most a small share of those that the application has kept open itself.
struct Scans {
    /// The bindings with streams in the last scan, less those that skipped calls have made up for.
    unpaid: usize,
}

impl Scans {
    fn skips(&mut self) -> bool {
        self.unpaid = self.unpaid.saturating_sub(SCANNED_PER_CALL);
        self.unpaid > 0
    }
}

struct Dropped {
    local: SocketAddr,
    namespace: Namespace,
    parts: Vec<(Weak<Shard>, Arc<Udp>)>,
}

impl Dropped {
    fn shards(&self) -> Vec<Arc<Shard>> {
        let shards = self.parts.iter().filter_map(|(shard, _)| shard.upgrade());
        shards.filter(|shard| !shard.is_inherited()).collect()
    }

    /// Whether binding `local` on the calling thread would conflict with exactly this address.
    fn is_at(&self, local: SocketAddr) -> bool {
        self.local == local && self.namespace.is_current()
    }

    fn is_open(&self) -> bool {
        !self.shards().is_empty() && self.parts.iter().any(|(_, udp)| udp.is_open())
    }

    fn has_streams(&self) -> bool {
        self.shards().iter().any(|shard| shard.has_streams())
    }

    fn has_connections(&self) -> bool {
        self.shards().iter().any(|shard| shard.has_connections())
    }

    /// Whether the sockets can close without loss, because they only wait for peers to finish
    /// closing.
    fn is_expendable(&self) -> bool {
        !self.has_streams() && !self.shards().iter().any(|shard| shard.is_delivering())
    }

    fn close(&self) {
        self.shards().iter().for_each(Shard::close_now);
    }
}

/// Records a dropped binding. The caller must already have called [`Shard::disown`] on its shards.
pub(super) fn remember(parts: &Parts) {
    let Some((_, udp)) = parts.iter().find(|(_, udp)| udp.is_open()) else {
        return;
    };
    let downgrade = |(shard, udp): &(Arc<Shard>, Arc<Udp>)| (Arc::downgrade(shard), udp.clone());
    lock(&DROPPED).all.push(Dropped {
        local: udp.local,
        namespace: udp.options.namespace,
        parts: parts.iter().map(downgrade).collect(),
    });
    close_excess();
    for (shard, _) in parts {
        shard.notify_when_expendable(close_excess);
    }
}

/// Closes the oldest expendable bindings (no streams, nothing left to deliver), until the rest use
/// only a small share of the process's descriptor limit.
pub(super) fn close_excess() {
    let mut dropped = lock(&DROPPED);
    if dropped.scans.skips() {
        return;
    }
    dropped.all.retain(Dropped::is_open);
    let lingering = dropped.all.iter().filter(|it| !it.has_streams()).count();
    dropped.scans.unpaid = dropped.all.len() - lingering;
    let excess = lingering.saturating_sub(lingering_max() / DESCRIPTORS_PER_SHARD);
    // A peer notices if its half-closed connection disappears, so close the bindings without
    // connections first.
    let mut closing = take_expendable(&mut dropped.all, excess, |it| !it.has_connections());
    let left = excess - closing.len();
    closing.extend(take_expendable(&mut dropped.all, left, |_| true));
    drop(dropped);
    closing.iter().for_each(Dropped::close);
}

/// Closes the dropped bindings of `port` in the caller's network namespace that have no streams and
/// nothing left to deliver.
pub(super) fn close_port(port: u16) {
    close_where(|it| it.local.port() == port && it.namespace.is_current());
}

/// Closes the dropped binding of `local` in the caller's network namespace, if it has no streams
/// and nothing left to deliver.
#[cfg(feature = "tokio")]
pub(super) fn close_at(local: SocketAddr) {
    close_where(|it| it.is_at(local));
}

/// Closes all dropped bindings that have no streams and nothing left to deliver.
pub(super) fn close_all() {
    close_where(|_| true);
}

fn close_where(matches: impl Fn(&Dropped) -> bool) {
    let closing = take_expendable(&mut lock(&DROPPED).all, usize::MAX, matches);
    closing.iter().for_each(Dropped::close);
}

/// Removes and returns the matching bindings that can close without loss, oldest first. The
/// parameter `most` limits their number.
fn take_expendable(
    all: &mut Vec<Dropped>,
    most: usize,
    matches: impl Fn(&Dropped) -> bool,
) -> Vec<Dropped> {
    let mut taken = Vec::new();
    for dropped in std::mem::take(all) {
        if taken.len() < most && matches(&dropped) && dropped.is_expendable() {
            taken.push(dropped);
        } else {
            all.push(dropped);
        }
    }
    taken
}

/// Whether a dropped binding of `local` still has connections, including half-closed ones.
pub(super) fn has_connections(local: SocketAddr) -> bool {
    let dropped = lock(&DROPPED);
    dropped
        .all
        .iter()
        .any(|it| it.is_at(local) && it.has_connections())
}

/// Takes over the sockets of a dropped binding of `local`, if it has as many shards as `config`
/// asks for and has not been handed over.
pub(super) fn reclaim(local: SocketAddr, config: &Arc<EndpointConfig>) -> Option<Parts> {
    let mut list = lock(&DROPPED);
    let all = &mut list.all;
    all.retain(Dropped::is_open);
    let is_match = |it: &Dropped| it.is_at(local) && it.parts.len() == config.shards();
    let withdraw = |it: &Dropped| it.shards().first().is_some_and(|it| it.withdraw_port());
    let index = all.iter().position(|it| is_match(it) && withdraw(it))?;
    let dropped = all.remove(index);
    drop(list);
    let reclaim = |(shard, udp): &(Weak<Shard>, Arc<Udp>)| {
        let shard = shard.upgrade().filter(|shard| shard.reclaim(udp, config))?;
        Some((shard, udp.clone()))
    };
    let parts: Parts = dropped.parts.iter().filter_map(reclaim).collect();
    if parts.len() == dropped.parts.len() {
        return Some(parts);
    }
    // Some of this binding's shards have already closed, so it has no connections.
    for shard in dropped.shards() {
        shard.disown();
        shard.close_now();
    }
    None
}

/// Returns the address of a dropped binding that still uses this port.
pub(super) fn user_of(port: u16) -> Option<SocketAddr> {
    let dropped = lock(&DROPPED);
    let is_local = |it: &&Dropped| it.is_open() && it.namespace.is_current();
    let mut open = dropped.all.iter().filter(is_local);
    open.find_map(|dropped| (dropped.local.port() == port).then_some(dropped.local))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scans_take_linear_time_and_are_skipped_only_briefly() {
        let (mut scans, mut examined, mut last) = (List::EMPTY.scans, 0, 0);
        for with_streams in 1..=2_000 {
            if !scans.skips() {
                (scans.unpaid, last) = (with_streams, with_streams);
                examined += with_streams;
            }
            assert!(with_streams - last <= last / SCANNED_PER_CALL);
        }
        assert!(examined <= 2_000 * (SCANNED_PER_CALL + 1));
    }
}
