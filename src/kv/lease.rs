//! [`LeaseView`], with which a holder decides whether its lease is still valid.

use std::time::Duration;

use aqueduct_proto::time::Time;

/// A holder's conservative view of its lease.
///
/// The holder considers the lease valid for 90% of the TTL, counted from when it *sent* the
/// request. The view therefore expires before the leader's deadline, provided that each clock
/// drifts by at most 5%.
///
/// ```
/// # mod aqueduct { pub use aqueduct_proto as protocol; pub use {aqueduct_kv as kv, aqueduct_proto::*}; }
/// use aqueduct::kv::internal::LeaseView;
/// use aqueduct::protocol::time::Time;
/// use std::time::Duration;
///
/// let mut view = LeaseView::new(Duration::from_secs(10), Time::from_millis(0));
/// assert_eq!(view.renew_at(), Time::from_millis(3_000));
/// assert!(view.is_held(Time::from_millis(8_999)) && !view.is_held(Time::from_millis(9_000)));
/// view.on_renewed(Time::from_millis(3_040), Time::from_millis(3_000));
/// assert_eq!(view.lost_at(), Time::from_millis(12_000));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseView {
    ttl: Duration,
    /// The time at which the last confirmed grant or renewal request was sent.
    sent_at: Time,
    is_lost: bool,
}

impl LeaseView {
    /// Creates a view of a granted lease whose request was sent at `sent_at`.
    pub fn new(ttl: Duration, sent_at: Time) -> Self {
        LeaseView {
            ttl,
            sent_at,
            is_lost: false,
        }
    }

    /// Records a confirmed renewal that was sent at `sent_at`. It cannot revive a lease that has
    /// expired locally.
    pub fn on_renewed(&mut self, now: Time, sent_at: Time) {
        self.is_lost |= now >= self.lost_at();
        self.sent_at = self.sent_at.max(sent_at);
    }

    /// Records that the cluster reported the lease lost.
    pub fn on_lost(&mut self) {
        self.is_lost = true;
    }

    /// Returns whether the lease is held at `now`. A lost lease is never held again.
    pub fn is_held(&self, now: Time) -> bool {
        !self.is_lost && now < self.lost_at()
    }

    /// Returns when the lease expires locally unless it is renewed.
    pub fn lost_at(&self) -> Time {
        self.sent_at + self.ttl * 9 / 10
    }

    /// Returns when to renew: 30% of the TTL after the last confirmed request was sent.
    pub fn renew_at(&self) -> Time {
        self.sent_at + self.ttl * 3 / 10
    }
}
