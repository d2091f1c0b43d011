//! Sends and retransmits a client's SYN.
//!
//! Retransmissions are small, because the first SYN may still be in the queue of a narrow link.
//!
//! Where only small UDP packets pass, a secure client should open over TCP, or its handshake would
//! stall for a second. So if the server has TCP, the SYNACK of an early retransmission does not open
//! the connection. It calls for a padded SYN, which races TCP.

use std::collections::VecDeque;
use std::time::Duration;

use super::tls::Hello;
use super::{CachedPath, Context, Local};
use crate::backoff::Backoff;
use crate::error::CloseReason;
use crate::limits::{DATAGRAM_MIN, SYN_BYTES};
use crate::time::{Time, Timer};
use crate::wire::{Batch, Kind, Options, PacketBuilder, Transport, TruncatedNumber};

/// The timeout of the first SYN. It is shorter than the 1 s of RFC 6298 s2.1, because a needless
/// retransmission is cheap: the server stores no state, and the client does not reduce its window.
const FIRST_WAIT: Duration = Duration::from_millis(200);
/// The maximum timeout of the first SYN. A cached RTT can raise the timeout up to this value.
const FIRST_WAIT_MAX: Duration = Duration::from_secs(1);
/// The number of recent SYNs to remember. A response to any of them is accepted, so they must cover
/// the longest RTT.
const SYNS_KEPT: usize = 32;
/// How many SYNs over UDP leave TCP time to win. The next leaves after about 1.4 s.
const EARLY_SYNS: u32 = 3;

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
    /// The timestamps of the recent SYNs, oldest first.
    sent: VecDeque<(u32, Proof)>,
    /// A small SYN was answered, and a padded one must follow now.
    is_padded_due: bool,
    has_sent_trial: bool,
    /// A SYN from a new port has taken the place of the next retransmission. Sending both would delay
    /// a connect whose SYNs are only waiting in the queue of a narrow link.
    is_replaced: bool,
    first_wait: Duration,
    backoff: Backoff,
    /// The TLS state of a fast handshake.
    hello: Option<Box<Hello>>,
}

/// What the response to a SYN shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Proof {
    /// The route is good enough.
    Route,
    /// Only that small packets pass.
    SmallPackets,
    /// Nothing new, because it is a duplicate of such a response.
    Nothing,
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
            sent: VecDeque::new(),
            is_padded_due: false,
            has_sent_trial: false,
            is_replaced: false,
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
    pub(super) fn keep_early_fragment(
        &mut self,
        now: Time,
        number: TruncatedNumber,
        id: u64,
        bytes: &[u8],
    ) {
        if let Some(hello) = &mut self.hello {
            hello.keep_fragment(now, number, id, bytes);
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
        if cx.is_over_tcp {
            return None;
        }
        if std::mem::take(&mut self.is_padded_due) {
            let (clock, hello) = (
                self.stamp(cx.now, Proof::Route),
                self.client_hello(local, cx),
            );
            return self.build(clock, Some(hello.unwrap_or_default()), local, batch, cx);
        }
        if !self.due {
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
        if std::mem::take(&mut self.is_replaced) {
            return None;
        }
        let hello = is_first.then(|| self.client_hello(local, cx)).flatten();
        let hello = hello.or_else(|| (is_first && prefers_tcp(cx)).then(Vec::new));
        self.build(clock, hello, local, batch, cx)
    }

    /// Builds a SYN for another route, and leaves the retransmission timer alone. Only the first over TCP
    /// has the ClientHello, because TCP retransmits it. Over UDP, a second server would sign in vain.
    pub(super) fn build_trial(
        &mut self,
        transport: Transport,
        local: &Local,
        batch: &mut Batch,
        cx: &Context<'_>,
    ) -> Option<()> {
        self.is_replaced |= transport == Transport::Udp;
        let is_first =
            transport == Transport::Tcp && !std::mem::replace(&mut self.has_sent_trial, true);
        let hello = is_first.then(|| self.client_hello(local, cx)).flatten();
        let clock = self.stamp(cx.now, Proof::Route);
        self.build(clock, hello, local, batch, cx)
    }

    /// Returns the ClientHello to put in a SYN, if this connection should send one.
    fn client_hello(&mut self, local: &Local, cx: &Context<'_>) -> Option<Vec<u8>> {
        if self.hello.is_none() && cx.config.fast_handshake() && local.token == 0 {
            self.hello = Hello::new(local, cx).map(Box::new);
        }
        self.hello.as_ref()?.bytes()
    }

    /// Builds a small SYN, or with `hello` one of the base size. `hello` may be empty.
    fn build(
        &self,
        clock: u32,
        hello: Option<Vec<u8>>,
        local: &Local,
        batch: &mut Batch,
        cx: &Context<'_>,
    ) -> Option<()> {
        let size = match hello.is_some() {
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
        let proof = match (1..EARLY_SYNS).contains(&self.attempts) {
            true => Proof::SmallPackets,
            false => Proof::Route,
        };
        let clock = self.stamp(now, proof);
        self.due = false;
        self.backoff.set_jitter(jitter);
        let wait = self.backoff.wait(self.first_wait);
        self.backoff.on_timeout();
        self.attempts += 1;
        (clock, now + wait)
    }

    /// Records a first SYN that another copy will follow, and returns its timestamp.
    fn on_copy_sent(&mut self, now: Time) -> u32 {
        let clock = self.stamp(now, Proof::Route);
        (self.copies, self.due) = (self.copies + 1, false);
        clock
    }

    /// Records a SYN that leaves the retransmission timer alone, and returns its timestamp.
    fn stamp(&mut self, now: Time, proof: Proof) -> u32 {
        if self.sent.len() == SYNS_KEPT {
            self.sent.pop_front();
        }
        self.sent.push_back((timestamp_of(now), proof));
        timestamp_of(now)
    }

    /// Returns whether a SYNACK that echoes `echo` opens the connection. If not, a padded SYN may be due.
    pub(super) fn accepts(&mut self, echo: u32, peer_has_tcp: bool, cx: &Context<'_>) -> bool {
        if !peer_has_tcp || !prefers_tcp(cx) || self.sent.contains(&(echo, Proof::Route)) {
            return true;
        }
        for (_, proof) in self.sent.iter_mut().filter(|it| it.0 == echo) {
            self.is_padded_due |= std::mem::replace(proof, Proof::Nothing) == Proof::SmallPackets;
        }
        false
    }

    /// Returns the RTT, if the SYNACK echoes the timestamp of a SYN that was sent.
    pub(super) fn round_trip(&self, now: Time, echo: u32) -> Option<Duration> {
        let sent = self.sent.iter().any(|it| it.0 == echo);
        let micros = timestamp_of(now).wrapping_sub(echo);
        sent.then(|| Duration::from_micros(u64::from(micros)))
    }
}

/// Returns whether the client would rather use TCP than a path for small UDP packets.
fn prefers_tcp(cx: &Context<'_>) -> bool {
    cx.config.is_secure() && cx.may_fall_back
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
    fn only_recent_syns_are_remembered() {
        let mut syn = SynSent::new(Time::ZERO, None);
        let clocks = Vec::from_iter((0..100).map(|it| syn.on_sent(Time::from_millis(it), 0).0));
        let is_known = |it: &&u32| syn.round_trip(Time::from_millis(100), **it).is_some();
        assert!(
            clocks
                .iter()
                .filter(is_known)
                .eq(&clocks[100 - SYNS_KEPT..])
        );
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
