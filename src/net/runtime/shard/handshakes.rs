//! The incoming secure connections whose peers are not authenticated yet.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use aqueduct_proto::endpoint::Handle;
use aqueduct_proto::limits::TLS_HANDSHAKES_MAX;
use aqueduct_proto::time::Time;

/// When the table is full, a handshake of this age is evicted in favor of a new one.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// The handshakes in progress, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Handshakes(VecDeque<Entry>);

#[derive(Debug)]
struct Entry {
    handle: Handle,
    ip: IpAddr,
    began: Time,
}

/// Whether another handshake may begin.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    Free,
    /// This handshake was evicted to make space, and the caller must abort it.
    Evicted(Handle),
    /// The table is full. The client will retransmit.
    Full,
}

impl Handshakes {
    /// Finds space for a handshake. If the table is full, evicts the oldest handshake, provided
    /// that it has stalled or that its IP address holds more than half of the table.
    pub(crate) fn reserve(&mut self, now: Time, ip: IpAddr) -> Admission {
        if self.0.len() < TLS_HANDSHAKES_MAX {
            return Admission::Free;
        }
        let oldest = &self.0[0];
        let is_greedy = || {
            let count = self.0.iter().filter(|it| it.ip == oldest.ip).count();
            oldest.ip != ip && count > TLS_HANDSHAKES_MAX / 2
        };
        if now - oldest.began < STALLED_AFTER && !is_greedy() {
            return Admission::Full;
        }
        self.0
            .pop_front()
            .map_or(Admission::Free, |it| Admission::Evicted(it.handle))
    }

    pub(crate) fn insert(&mut self, now: Time, ip: IpAddr, handle: Handle) {
        self.0.push_back(Entry {
            handle,
            ip,
            began: now,
        });
    }

    /// Removes a connection, and returns whether it was in the table.
    pub(crate) fn remove(&mut self, handle: Handle) -> bool {
        let position = self.0.iter().rposition(|it| it.handle == handle);
        position.and_then(|at| self.0.remove(at)).is_some()
    }

    pub(crate) fn take_all(&mut self) -> Vec<Handle> {
        std::mem::take(&mut self.0)
            .into_iter()
            .map(|it| it.handle)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_table_evicts_stalled_or_busiest_hosts_handshakes() {
        let [greedy, other] = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
        let (mut table, handle) = (Handshakes::default(), |index| Handle {
            index,
            generation: 0,
        });
        for index in (0..).take(TLS_HANDSHAKES_MAX) {
            assert_eq!(table.reserve(Time::ZERO, greedy), Admission::Free);
            table.insert(Time::ZERO, greedy, handle(index));
        }
        assert_eq!(table.reserve(Time::ZERO, greedy), Admission::Full);
        assert_eq!(
            table.reserve(Time::ZERO, other),
            Admission::Evicted(handle(0))
        );
        table.insert(Time::ZERO, other, handle(5_000));
        let later = Time::ZERO + STALLED_AFTER;
        assert_eq!(table.reserve(later, greedy), Admission::Evicted(handle(1)));
        assert!(table.remove(handle(2)) && !table.remove(handle(1)));
    }
}
