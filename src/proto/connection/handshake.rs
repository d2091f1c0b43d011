//! The opening of a connection, seen from the side that calls `connect`
//! (docs/WIRE.md, "Opening a connection"). The passive side keeps nothing before the third packet, so it has no
//! state here.
//!
//! ```text
//! SynSent --SYNACK--> Proving --anything else from the peer--> Done
//! ```
//! `connect` has succeeded from Proving on; until the peer is heard every packet carries the cookie.

pub(super) mod open;

use std::time::Duration;

use super::ActiveOpen;
use crate::limits::BACKOFF_MAX;
use crate::time::Time;

/// The wait for a response to the first SYN. It is shorter than the 1 s of RFC 6298 s2.1, because a
/// needless SYN costs the server no state and the client no window.
const FIRST_WAIT: Duration = Duration::from_millis(200);
/// A known RTT lengthens it up to this.
const FIRST_WAIT_MAX: Duration = Duration::from_secs(1);
/// SYNs whose clocks are remembered, so that an answer to any of them gives a round trip.
const CLOCKS: usize = 8;
/// The peer must be heard within this after its SYNACK.
pub(super) const PROVING_MAX: Duration = Duration::from_secs(30);

/// How far the opening has come.
#[derive(Debug, Default)]
pub(super) enum Handshake {
    /// A SYN has been sent, and no reply has arrived.
    SynSent(Box<SynSent>),
    /// The SYNACK is here; its cookie rides on every packet until the peer is heard.
    Proving {
        /// What the SYNACK gave us to return; empty in a simultaneous open.
        cookie: Box<[u8]>,
    },
    /// The peer was heard.
    #[default]
    Done,
}

/// A SYN under way.
#[derive(Debug)]
pub(super) struct SynSent {
    /// When `connect` was called.
    pub started: Time,
    /// SYNs sent.
    pub attempts: u32,
    /// Whether a SYN must leave now.
    pub due: bool,
    /// 0, or the rendezvous token.
    pub service: u64,
    /// This endpoint's incarnation.
    pub incarnation: u64,
    /// Whether the SYN carries the unknown option. Drawn once, so that all copies agree.
    pub grease: Option<bool>,
    clocks: [Option<u32>; CLOCKS],
    first_wait: Duration,
}

impl SynSent {
    /// The first SYN is due at once.
    pub(super) fn new(now: Time, open: &ActiveOpen) -> Self {
        let cached = open.cached_rtt.map(|rtt| rtt.saturating_mul(3));
        SynSent {
            started: now,
            attempts: 0,
            due: true,
            service: open.service,
            incarnation: open.incarnation,
            grease: None,
            clocks: [None; CLOCKS],
            first_wait: cached.map_or(FIRST_WAIT, |it| it.clamp(FIRST_WAIT, FIRST_WAIT_MAX)),
        }
    }

    /// A SYN leaves: its clock, and when the next one is due. `jitter` is a random 0..=255.
    pub(super) fn on_sent(&mut self, now: Time, jitter: u8) -> (u32, Time) {
        let clock = clock_of(now);
        let slot = usize::try_from(self.attempts)
            .unwrap_or(usize::MAX)
            .min(CLOCKS - 1);
        self.clocks[slot] = Some(clock);
        let doubled = self.first_wait.saturating_mul(1 << self.attempts.min(10));
        // Who waits for an hour is not to miss a host that comes back.
        let wait = doubled.min(BACKOFF_MAX.max(self.first_wait));
        self.attempts += 1;
        self.due = false;
        (clock, now + jittered(wait, jitter))
    }

    /// The round trip, if the SYNACK echoes the clock of a SYN that was sent.
    pub(super) fn round_trip(&self, now: Time, echo: u32) -> Option<Duration> {
        let sent = self.clocks.contains(&Some(echo));
        let micros = clock_of(now).wrapping_sub(echo);
        sent.then(|| Duration::from_micros(u64::from(micros)))
    }
}

/// The microsecond clock of a SYN: the low 32 bits, an hour and more before it wraps.
fn clock_of(now: Time) -> u32 {
    crate::wire::low_u32(now.as_micros())
}

/// `wait`, 10 % more or less.
pub(super) fn jittered(wait: Duration, jitter: u8) -> Duration {
    let tenth = wait / 10;
    wait - tenth + tenth * 2 * u32::from(jitter) / 255
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{ConnectionId, PacketNumber};

    fn open(remote: &str) -> ActiveOpen {
        ActiveOpen {
            remote: remote.parse().expect("an address"),
            local_cid: ConnectionId::new(1).expect("not 0"),
            local_first: PacketNumber::new(1),
            service: 0,
            incarnation: 0,
            cached_rtt: None,
        }
    }

    #[test]
    fn syns_back_off_from_200_ms_with_a_tenth_of_jitter() {
        for jitter in 0..=u8::MAX {
            let mut syn = SynSent::new(Time::ZERO, &open("192.0.2.1:1"));
            let mut now = Time::ZERO;
            for wait in [1u64, 2, 4, 8, 16] {
                let (_, next) = syn.on_sent(now, jitter);
                let millis = u64::try_from((next - now).as_millis()).expect("small");
                assert!(
                    (wait * 180..=wait * 220).contains(&millis),
                    "{wait} x 200 ms: {millis} ms"
                );
                now = next;
            }
        }
    }

    #[test]
    fn a_known_round_trip_lengthens_the_first_wait() {
        let wait = |open: &ActiveOpen| SynSent::new(Time::ZERO, open).first_wait;
        assert_eq!(wait(&open("192.0.2.1:1")), FIRST_WAIT);
        let known = |millis| ActiveOpen {
            cached_rtt: Some(Duration::from_millis(millis)),
            ..open("192.0.2.1:1")
        };
        assert_eq!(wait(&known(100)), Duration::from_millis(300));
        assert_eq!(wait(&known(1)), FIRST_WAIT);
        assert_eq!(wait(&known(5_000)), FIRST_WAIT_MAX);
    }

    #[test]
    fn an_echo_of_any_syn_gives_a_round_trip_and_no_other_does() {
        let mut syn = SynSent::new(Time::ZERO, &open("192.0.2.1:1"));
        let (first, _) = syn.on_sent(Time::from_millis(1), 0);
        let (second, _) = syn.on_sent(Time::from_millis(1_001), 0);
        let now = Time::from_millis(1_040);
        assert_eq!(syn.round_trip(now, second), Some(Duration::from_millis(39)));
        assert_eq!(
            syn.round_trip(now, first),
            Some(Duration::from_millis(1_039))
        );
        assert_eq!(syn.round_trip(now, second + 1), None);
    }

    #[test]
    fn the_clock_may_wrap_between_syn_and_answer() {
        let mut syn = SynSent::new(Time::ZERO, &open("192.0.2.1:1"));
        let before_wrap = Time::from_micros(u64::from(u32::MAX) - 5);
        let (clock, _) = syn.on_sent(before_wrap, 0);
        let rtt = syn.round_trip(before_wrap + Duration::from_micros(10), clock);
        assert_eq!(rtt, Some(Duration::from_micros(10)));
    }
}
