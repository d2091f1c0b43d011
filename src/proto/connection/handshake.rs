//! The handshake state of the side that calls `connect` (docs/spec/WIRE.md, "Opening a
//! connection"). A server has no state here.
//!
//! ```text
//! SynSent --SYNACK--> Confirming --any other packet from the peer--> Done
//! ```
//! `connect` succeeds on entering `Confirming`. In that state, every packet carries the cookie.

pub(super) mod open;

use std::time::Duration;

use super::ActiveOpen;
use crate::backoff::Backoff;
use crate::time::Time;

/// The timeout of the first SYN. It is shorter than the 1 s of RFC 6298 s2.1, because a needless
/// retransmission is cheap: the server stores no state, and the client does not reduce its window.
const FIRST_WAIT: Duration = Duration::from_millis(200);
/// The maximum timeout of the first SYN. A cached RTT can raise the timeout up to this value.
const FIRST_WAIT_MAX: Duration = Duration::from_secs(1);
/// The number of SYN timestamps to remember, so that a response to any of them gives an RTT sample.
const SYN_TIMESTAMPS: usize = 8;
/// After the SYNACK, another packet from the peer must arrive within this time.
pub(super) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of the handshake.
#[derive(Debug, Default)]
pub(super) enum Handshake {
    /// A SYN has been sent, and no reply has arrived.
    SynSent(Box<SynSent>),
    /// The SYNACK has arrived. Every packet carries its cookie until the peer sends another packet.
    Confirming {
        /// The cookie from the SYNACK. It is empty in a simultaneous open.
        cookie: Box<[u8]>,
    },
    /// The peer is known to have completed the handshake.
    #[default]
    Done,
}

impl Handshake {
    /// Returns the cookie, while the server may still need it to create the connection.
    #[inline(always)]
    pub(super) fn cookie(&self) -> Option<&[u8]> {
        match self {
            Handshake::Confirming { cookie } if !cookie.is_empty() => Some(cookie),
            _ => None,
        }
    }
}

/// The state of a connect that is waiting for a SYNACK.
#[derive(Debug)]
pub(super) struct SynSent {
    /// When `connect` was called.
    pub started: Time,
    /// The number of SYNs sent, without the extra copies of the first.
    pub attempts: u32,
    /// The extra copies of the first SYN that have been sent.
    pub copies: u16,
    /// Whether a SYN must be sent now.
    pub due: bool,
    /// The token that both peers share in a simultaneous open, or 0 for an ordinary connect.
    pub service: u64,
    /// The random number that this endpoint chose at startup.
    pub incarnation: u64,
    /// Whether the SYN carries a deliberately unknown option. This is decided once, so that every
    /// retransmission of the SYN has the same options.
    pub grease: Option<bool>,
    timestamps: [Option<u32>; SYN_TIMESTAMPS],
    first_wait: Duration,
    backoff: Backoff,
}

impl SynSent {
    /// Creates the state with the first SYN due immediately.
    pub(super) fn new(now: Time, open: &ActiveOpen) -> Self {
        let cached = open.cached_rtt.map(|rtt| rtt.saturating_mul(3));
        SynSent {
            started: now,
            attempts: 0,
            copies: 0,
            due: true,
            service: open.service,
            incarnation: open.incarnation,
            grease: None,
            backoff: Backoff::default(),
            timestamps: [None; SYN_TIMESTAMPS],
            first_wait: cached.map_or(FIRST_WAIT, |it| it.clamp(FIRST_WAIT, FIRST_WAIT_MAX)),
        }
    }

    /// Records a SYN. Returns its timestamp, and when to retransmit it. `jitter` is a random byte.
    pub(super) fn on_sent(&mut self, now: Time, jitter: u8) -> (u32, Time) {
        let clock = self.stamp(now);
        self.due = false;
        self.backoff.set_jitter(jitter);
        let wait = self.backoff.wait(self.first_wait);
        self.backoff.on_timeout();
        self.attempts += 1;
        (clock, now + wait)
    }

    /// Records a first SYN that another copy will follow, and returns its timestamp.
    pub(super) fn on_copy_sent(&mut self, now: Time) -> u32 {
        let clock = self.stamp(now);
        (self.copies, self.due) = (self.copies + 1, false);
        clock
    }

    /// Records a SYN that leaves the retransmission timer alone, and returns its timestamp.
    pub(super) fn stamp(&mut self, now: Time) -> u32 {
        let clock = timestamp_of(now);
        let slot = self.timestamps.iter().position(Option::is_none);
        self.timestamps[slot.unwrap_or(SYN_TIMESTAMPS - 1)] = Some(clock);
        clock
    }

    /// Returns the RTT, if the SYNACK echoes the timestamp of a SYN that was sent.
    pub(super) fn round_trip(&self, now: Time, echo: u32) -> Option<Duration> {
        let sent = self.timestamps.contains(&Some(echo));
        let micros = timestamp_of(now).wrapping_sub(echo);
        sent.then(|| Duration::from_micros(u64::from(micros)))
    }
}

/// Returns the timestamp for a SYN: microseconds in 32 bits, which wrap after 71 minutes.
fn timestamp_of(now: Time) -> u32 {
    crate::wire::low_u32(now.as_micros())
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
    fn cached_rtt_lengthens_first_syn_timeout() {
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
    fn only_echoes_of_sent_syns_give_rtt_samples() {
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
    fn rtt_sample_survives_timestamp_wraparound() {
        let mut syn = SynSent::new(Time::ZERO, &open("192.0.2.1:1"));
        let before_wrap = Time::from_micros(u64::from(u32::MAX) - 5);
        let (clock, _) = syn.on_sent(before_wrap, 0);
        let rtt = syn.round_trip(before_wrap + Duration::from_micros(10), clock);
        assert_eq!(rtt, Some(Duration::from_micros(10)));
    }
}
