//! [`Race`]: connects to the first of several addresses that responds (Happy Eyeballs, RFC 8305).
//!
//! ```text
//! resolver:   a6  b6  c4  d4          interleaved: a6  c4  b6  d4
//!
//! 0           250 ms      500 ms
//! a6 -------------------------------- no response
//!             c4 --x                  refused: the next attempt starts at once
//!                   b6 ---- open      the other attempts are aborted
//! ```
//!
//! It does no I/O and reads no clock. The caller starts the attempts and reports their failures.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use aqueduct_proto::time::Time;

/// The delay between the starts of two attempts (RFC 8305 s5, Connection Attempt Delay).
pub(super) const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The most addresses that are tried for one name. Any others are ignored.
const ADDRESSES_MAX: usize = 64;
/// The most concurrent attempts, each with its own socket. At this limit, the next attempt starts
/// only when a running one fails.
const RUNNING_MAX: usize = 16;

/// Decides which address is tried next, and when.
#[derive(Debug)]
pub(super) struct Race<T = SocketAddr> {
    /// All addresses, in the order in which they are tried.
    addresses: Vec<T>,
    begun: usize,
    running: usize,
    /// The earliest time at which the next connection attempt may start while others are running.
    next_at: Time,
    delay: Duration,
}

/// What the caller must do next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step<T = SocketAddr> {
    /// Start connecting to this address.
    Begin(T),
    /// Wait for a running attempt to finish, at most until this time.
    Wait(Option<Time>),
    /// All attempts have failed.
    AllFailed,
}

impl Race {
    /// Creates a race, ignoring duplicate addresses. The address families alternate, starting with
    /// that of the first address (RFC 8305 s4).
    pub(super) fn new(addrs: impl IntoIterator<Item = SocketAddr>) -> Self {
        let mut known: Vec<SocketAddr> = Vec::new();
        for addr in addrs {
            if known.len() < ADDRESSES_MAX && !known.contains(&addr) {
                known.push(addr);
            }
        }
        let begins_with_v6 = known.first().is_some_and(SocketAddr::is_ipv6);
        let (first, second): (VecDeque<_>, VecDeque<_>) = known
            .into_iter()
            .partition(|addr| addr.is_ipv6() == begins_with_v6);
        Race::in_order(interleave(first, second), ATTEMPT_DELAY)
    }
}

impl<T: Copy> Race<T> {
    /// Creates a race that tries `addresses` in the given order, `delay` apart.
    pub(super) fn in_order(addresses: Vec<T>, delay: Duration) -> Self {
        Race {
            addresses,
            begun: 0,
            running: 0,
            next_at: Time::ZERO,
            delay,
        }
    }

    /// Returns all addresses, whether or not they have been tried.
    pub(super) fn addresses(&self) -> &[T] {
        &self.addresses
    }

    /// Returns the next action. Call it again after each [`Step::Begin`].
    pub(super) fn step(&mut self, now: Time) -> Step<T> {
        let may_begin = self.running < RUNNING_MAX && (self.running == 0 || now >= self.next_at);
        let next = self.addresses.get(self.begun).copied();
        if let Some(addr) = next.filter(|_| may_begin) {
            self.begun += 1;
            self.running += 1;
            self.next_at = now + self.delay;
            return Step::Begin(addr);
        }
        if self.running == 0 {
            return Step::AllFailed;
        }
        let is_next = next.is_some() && self.running < RUNNING_MAX;
        Step::Wait(is_next.then_some(self.next_at))
    }

    /// Records that an attempt failed or could not start. The next one starts at once (RFC 8305
    /// s5).
    pub(super) fn on_failed(&mut self, now: Time) {
        self.running = self.running.saturating_sub(1);
        self.next_at = now;
    }
}

/// Alternates between the two lists, then appends the rest of the longer one.
fn interleave(
    mut first: VecDeque<SocketAddr>,
    mut second: VecDeque<SocketAddr>,
) -> Vec<SocketAddr> {
    let mut all = Vec::with_capacity(first.len() + second.len());
    while !(first.is_empty() && second.is_empty()) {
        all.extend(first.pop_front());
        all.extend(second.pop_front());
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: Time = Time::from_millis(1_000);

    fn v4(number: u16) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, 1], number))
    }

    fn v6(number: u16) -> SocketAddr {
        SocketAddr::from(([0x2001, 0xdb8, 0, 0, 0, 0, 0, 1], number))
    }

    /// Returns the order in which the addresses are tried if each attempt fails at once.
    fn order(addrs: &[SocketAddr]) -> Vec<SocketAddr> {
        let mut race = Race::new(addrs.iter().copied());
        let mut begun = Vec::new();
        while let Step::Begin(addr) = race.step(AT) {
            begun.push(addr);
            race.on_failed(AT);
        }
        assert_eq!(race.step(AT), Step::AllFailed);
        begun
    }

    #[test]
    fn address_families_alternate_in_resolver_order() {
        let (a, b, c, d) = (v6(1), v6(2), v4(3), v4(4));
        assert_eq!(order(&[a, b, c, d]), [a, c, b, d]);
        assert_eq!(order(&[c, a, b]), [c, a, b]);
        assert_eq!(order(&[a, a, c, a, c]), [a, c]);
        assert_eq!(order(&[c, d]), [c, d]);
        assert_eq!(order(&[]), []);
    }

    #[test]
    fn next_attempt_starts_after_delay_or_failure() {
        let mut race = Race::new([v4(1), v4(2), v4(3), v4(4)]);
        let quarter = AT + ATTEMPT_DELAY;
        assert_eq!(race.step(AT), Step::Begin(v4(1)));
        assert_eq!(race.step(AT), Step::Wait(Some(quarter)));
        assert_eq!(
            race.step(quarter - Duration::from_nanos(1)),
            Step::Wait(Some(quarter))
        );
        assert_eq!(race.step(quarter), Step::Begin(v4(2)));
        let soon = quarter + Duration::from_millis(10);
        race.on_failed(soon);
        assert_eq!(race.step(soon), Step::Begin(v4(3)));
        assert_eq!(race.step(soon), Step::Wait(Some(soon + ATTEMPT_DELAY)));
        assert_eq!(race.step(soon + ATTEMPT_DELAY), Step::Begin(v4(4)));
        assert_eq!(
            race.step(soon + ATTEMPT_DELAY),
            Step::Wait(None),
            "no address is left"
        );
        for _ in 0..3 {
            race.on_failed(soon);
        }
        assert_eq!(race.step(soon), Step::AllFailed);
    }

    #[test]
    fn attempts_to_unresponsive_addresses_are_bounded() {
        let mut race = Race::new((0..10_000).map(v4));
        let (mut now, mut begun) = (AT, 0);
        loop {
            match race.step(now) {
                Step::Begin(_) => begun += 1,
                Step::Wait(Some(at)) => now = at,
                Step::Wait(None) => break,
                Step::AllFailed => panic!("no attempt has failed"),
            }
        }
        assert_eq!(begun, RUNNING_MAX);
        // Each failure lets one more attempt start.
        while begun < ADDRESSES_MAX {
            race.on_failed(now);
            assert!(matches!(race.step(now), Step::Begin(_)));
            begun += 1;
            assert_eq!(race.step(now), Step::Wait(None));
        }
        for _ in 0..RUNNING_MAX {
            race.on_failed(now);
        }
        assert_eq!(race.step(now), Step::AllFailed);
    }
}
