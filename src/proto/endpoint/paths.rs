//! A bounded cache of the RTT and loss per peer IP address, for new connections (RFC 9040).

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

use super::{Endpoint, since};
use crate::connection::{Connection, PathMetrics};
use crate::limits::{PATH_CACHE_LIFE, PATH_CACHE_MAX};
use crate::recovery::{PacerLock, PeerLoad};
use crate::time::Time;

type NewLock = fn() -> Box<dyn PacerLock>;

#[derive(Debug, Default)]
pub(super) struct PathCache {
    /// The metrics of each peer, and when they were last updated.
    entries: BTreeMap<IpAddr, (PathMetrics, Time)>,
    /// The peers in the order of their insertion. The first makes room for a new one.
    order: VecDeque<IpAddr>,
    loads: BTreeMap<IpAddr, PeerLoad>,
    new_lock: Option<NewLock>,
}

impl PathCache {
    pub(super) fn get(&self, now: Time, peer: IpAddr) -> Option<PathMetrics> {
        let (metrics, updated_at) = self.entries.get(&peer.to_canonical())?;
        (since(now, *updated_at) < PATH_CACHE_LIFE).then_some(*metrics)
    }

    /// Lets a new connection share a [`PeerLoad`] with the others to its peer.
    pub(super) fn share_load(&mut self, connection: &mut Connection) {
        if let Some(new_lock) = self.new_lock {
            connection.set_peer_load(self.load(connection.remote().ip(), new_lock));
        }
    }

    fn load(&mut self, peer: IpAddr, new_lock: NewLock) -> PeerLoad {
        // Open connections keep their loads, and only those that start together need to share one.
        if self.loads.len() >= PATH_CACHE_MAX {
            self.loads.clear();
        }
        let load = self.loads.entry(peer.to_canonical());
        load.or_insert_with(|| PeerLoad::new(new_lock())).clone()
    }

    /// Adds new measurements to a peer's entry, or replaces it if they are from another path.
    fn add(&mut self, now: Time, mut metrics: PathMetrics) {
        let known = self.get(now, metrics.peer);
        let is_same =
            |it: &PathMetrics| it.local == metrics.local && it.matches_rtt(metrics.min_rtt);
        if let Some(known) = known.filter(is_same) {
            metrics.min_rtt = metrics.min_rtt.min(known.min_rtt);
            metrics.loss = known.loss.merged(metrics.loss);
        }
        if self.entries.insert(metrics.peer, (metrics, now)).is_none() {
            self.order.push_back(metrics.peer);
        }
        if self.order.len() > PATH_CACHE_MAX {
            let oldest = self.order.pop_front();
            oldest.and_then(|peer| self.entries.remove(&peer));
        }
    }
}

impl Endpoint {
    /// Lets later connections to one peer share a pacer, behind a lock from `new_lock`.
    #[doc(hidden)]
    pub fn share_pacers(&mut self, new_lock: NewLock) {
        self.paths.new_lock = Some(new_lock);
    }

    /// Stores the result of
    /// [`Connection::take_path_metrics`](crate::connection::Connection::take_path_metrics).
    #[doc(hidden)]
    pub fn add_path_metrics(&mut self, now: Time, metrics: PathMetrics) {
        self.paths.add(now, metrics);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::recovery::LossCounts;

    fn metrics(peer: u32, rtt_millis: u64, lost: u16) -> PathMetrics {
        PathMetrics {
            peer: IpAddr::from(peer.to_be_bytes()),
            local: None,
            min_rtt: Duration::from_millis(rtt_millis),
            loss: LossCounts { lost, packets: 100 },
        }
    }

    #[derive(Debug)]
    struct Unshared;

    impl PacerLock for Unshared {
        fn with(&self, act: &mut dyn FnMut(&mut crate::recovery::PeerPacer)) {
            act(&mut Default::default());
        }
    }

    #[test]
    fn path_cache_is_bounded_in_size_and_age() {
        let mut cache = PathCache::default();
        for peer in 0..5_000 {
            cache.add(Time::ZERO, metrics(peer, 80, 5));
            cache.load(IpAddr::from(peer.to_be_bytes()), || Box::new(Unshared));
            assert!(cache.loads.len() <= PATH_CACHE_MAX);
        }
        assert_eq!(
            [cache.entries.len(), cache.order.len()],
            [PATH_CACHE_MAX; 2]
        );
        let last = metrics(4_999, 80, 5);
        assert_eq!(cache.get(Time::ZERO, last.peer), Some(last));
        assert_eq!(cache.get(Time::ZERO + PATH_CACHE_LIFE, last.peer), None);
    }

    #[test]
    fn metrics_add_up_only_on_the_same_path() {
        let (mut cache, first) = (PathCache::default(), metrics(1, 80, 10));
        let mut rate_after = |metrics| {
            cache.add(Time::ZERO, metrics);
            cache.get(Time::ZERO, first.peer).unwrap().loss.rate()
        };
        assert_eq!(rate_after(first), 0.1);
        assert_eq!(rate_after(metrics(1, 90, 0)), 0.05);
        assert_eq!(rate_after(metrics(1, 10, 0)), 0.0);
        let local = Some(first.peer);
        assert_eq!(
            rate_after(PathMetrics {
                local,
                ..metrics(1, 10, 8)
            }),
            0.08
        );
    }
}
