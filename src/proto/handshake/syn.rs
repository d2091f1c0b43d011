//! Sends and retransmits a client's SYN.

use std::time::Duration;

use super::tls::Hello;
use super::{CachedPath, Context, Local};
use crate::backoff::Backoff;
use crate::error::CloseReason;
use crate::limits::{DATAGRAM_MIN, SYN_BYTES};
use crate::time::{Time, Timer};
use crate::wire::{Batch, Kind, Options, PacketBuilder, TruncatedNumber};

/// The timeout of the first SYN. It is shorter than the 1 s of RFC 6298 s2.1, because a needless
/// retransmission is cheap: the server stores no state, and the client does not reduce its window.
const FIRST_WAIT: Duration = Duration::from_millis(200);
/// The maximum timeout of the first SYN. A cached RTT can raise the timeout up to this value.
const FIRST_WAIT_MAX: Duration = Duration::from_secs(1);
/// The number of SYN timestamps to remember, so that a response to any of them gives an RTT sample.
const SYN_TIMESTAMPS: usize = 8;
/// How many SYNs over UDP have the base size, if TCP may work instead. The next leaves after about
/// 1.4 s.
const PADDED_SYNS: u32 = 3;

/// The state of a connect that is waiting for a SYNACK.
#[derive(Debug)]
pub(super) struct SynSent {
    /// When `connect` was called.
    started: Time,
    /// The number of SYNs sent, without the extra copies of the first.
    attempts: u32,
    /// The extra copies of the first SYN that have been sent.
    copies: u16,
    /// Whether a SYN must be sent now.
    due: bool,
    /// Whether the SYN carries a deliberately unknown option. This is decided once, so that every
    /// retransmission of the SYN has the same options.
    grease: Option<bool>,
    timestamps: [Option<u32>; SYN_TIMESTAMPS],
    first_wait: Duration,
    backoff: Backoff,
    /// The TLS state of a fast handshake.
    hello: Option<Box<Hello>>,
}

impl SynSent {
    /// Creates the state with the first SYN due immediately.
    pub(super) fn new(now: Time, cached_rtt: Option<Duration>) -> Self {
        let cached = cached_rtt.map(|rtt| rtt.saturating_mul(3));
        SynSent {
            started: now,
            attempts: 0,
            copies: 0,
            due: true,
            grease: None,
            backoff: Backoff::default(),
            timestamps: [None; SYN_TIMESTAMPS],
            first_wait: cached.map_or(FIRST_WAIT, |it| it.clamp(FIRST_WAIT, FIRST_WAIT_MAX)),
            hello: None,
        }
    }

    pub(super) fn on_timeout(&mut self) {
        self.due = true;
    }

    pub(super) fn on_link_attempt(&mut self) {
        self.attempts += 1;
    }

    pub(super) fn timeout_error(&self, now: Time) -> CloseReason {
        CloseReason::ConnectTimedOut {
            attempts: self.attempts,
            after: now - self.started,
        }
    }

    /// Keeps a fragment of a fast handshake, which arrives before the SYNACK.
    pub(super) fn keep_early_fragment(&mut self, number: TruncatedNumber, id: u64, bytes: &[u8]) {
        if let Some(hello) = &mut self.hello {
            hello.keep_fragment(number, id, bytes);
        }
    }

    pub(super) fn into_hello(self) -> Option<Box<Hello>> {
        self.hello
    }

    /// Builds the SYN over UDP, if one is due.
    pub(super) fn poll(
        &mut self,
        local: &Local,
        cached: Option<&CachedPath>,
        batch: &mut Batch,
        cx: &mut Context<'_>,
    ) -> Option<()> {
        if !self.due || cx.is_over_tcp {
            return None;
        }
        let [jitter, grease, ..] = cx.random.next().to_be_bytes();
        let is_first = self.attempts == 0;
        let (clock, next) = match cached.filter(|it| is_first && self.copies < it.copies()) {
            Some(path) => (self.on_copy_sent(cx.now), cx.now + path.copy_spacing()),
            None => self.on_sent(cx.now, jitter),
        };
        // One connection in sixteen sends an unknown option, so that peers keep ignoring unknown
        // options.
        self.grease.get_or_insert(grease < 16);
        cx.timers.set(Timer::Syn, next);
        if let Some(hello) = self.hello.as_mut().filter(|_| !is_first) {
            hello.forget_fragments();
        }
        // A retransmitted SYN is small, in case the path is too narrow for the first.
        let hello = is_first.then(|| self.client_hello(local, cx)).flatten();
        self.build(clock, hello, local, batch, cx)
    }

    /// Builds a SYN for another route, and leaves the retransmission timer alone.
    pub(super) fn build_trial(
        &mut self,
        local: &Local,
        batch: &mut Batch,
        cx: &Context<'_>,
    ) -> Option<()> {
        let (clock, hello) = (self.stamp(cx.now), self.client_hello(local, cx));
        self.build(clock, hello, local, batch, cx)
    }

    /// Returns the ClientHello to put in a SYN, if this connection should send one.
    fn client_hello(&mut self, local: &Local, cx: &Context<'_>) -> Option<Vec<u8>> {
        if self.hello.is_none() && cx.config.fast_handshake() && local.token == 0 {
            self.hello = Hello::new(local, cx).map(Box::new);
        }
        self.hello.as_ref()?.bytes()
    }

    fn build(
        &self,
        clock: u32,
        hello: Option<Vec<u8>>,
        local: &Local,
        batch: &mut Batch,
        cx: &Context<'_>,
    ) -> Option<()> {
        // Where only small UDP packets pass, TCP must win the race, or TLS would stall for a second.
        let is_padded = self.attempts <= PADDED_SYNS && cx.config.is_secure() && cx.may_fall_back;
        let size = match hello.is_some() || is_padded {
            true => DATAGRAM_MIN,
            false => SYN_BYTES,
        };
        let mut packet = PacketBuilder::new(batch.room(size)?, Kind::Syn, None, local.first);
        packet.opening(&local.opening(clock, cx));
        packet.options(&Options {
            grease: self.grease.unwrap_or(false),
            ..local.options(cx)
        });
        packet.payload(&hello.unwrap_or_default());
        packet.pad_to(size);
        let len = packet.finish();
        batch.push(len);
        Some(())
    }

    /// Records a SYN. Returns its timestamp, and when to retransmit it. `jitter` is a random byte.
    fn on_sent(&mut self, now: Time, jitter: u8) -> (u32, Time) {
        let clock = self.stamp(now);
        self.due = false;
        self.backoff.set_jitter(jitter);
        let wait = self.backoff.wait(self.first_wait);
        self.backoff.on_timeout();
        self.attempts += 1;
        (clock, now + wait)
    }

    /// Records a first SYN that another copy will follow, and returns its timestamp.
    fn on_copy_sent(&mut self, now: Time) -> u32 {
        let clock = self.stamp(now);
        (self.copies, self.due) = (self.copies + 1, false);
        clock
    }

    /// Records a SYN that leaves the retransmission timer alone, and returns its timestamp.
    fn stamp(&mut self, now: Time) -> u32 {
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

    #[test]
    fn cached_rtt_lengthens_first_syn_timeout() {
        let wait = |millis: Option<u64>| {
            SynSent::new(Time::ZERO, millis.map(Duration::from_millis)).first_wait
        };
        assert_eq!(wait(None), FIRST_WAIT);
        assert_eq!(wait(Some(100)), Duration::from_millis(300));
        assert_eq!(wait(Some(1)), FIRST_WAIT);
        assert_eq!(wait(Some(5_000)), FIRST_WAIT_MAX);
    }

    #[test]
    fn only_echoes_of_sent_syns_give_rtt_samples() {
        let mut syn = SynSent::new(Time::ZERO, None);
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
        let mut syn = SynSent::new(Time::ZERO, None);
        let before_wrap = Time::from_micros(u64::from(u32::MAX) - 5);
        let (clock, _) = syn.on_sent(before_wrap, 0);
        let rtt = syn.round_trip(before_wrap + Duration::from_micros(10), clock);
        assert_eq!(rtt, Some(Duration::from_micros(10)));
    }
}
