//! One pacer for all connections to a peer.
//!
//! It is off until a round trip loses much of what many connections have sent. It then hands
//! out tickets, which are positions in the sum of all streams, and serves them in order at the rate
//! that [`RateFinder`] chooses. A ticket that is never used costs only its own bytes.

use std::time::Duration;

use super::rate_finder::{RateFinder, Sample};
use crate::congestion::{HOST_DELAY, float, whole};
use crate::recovery::RttEstimator;
use crate::time::Time;

/// With fewer senders, congestion control has room to back off, and the pacer stays off.
pub(crate) const SENDERS_MIN: u16 = 8;
/// The period over which senders are counted.
const CENSUS_PERIOD: Duration = Duration::from_secs(2);
/// The pacer forgets the path after a silence of this length plus four RTTs.
const SILENCE: Duration = Duration::from_secs(1);
/// The least bytes that a round must deliver, while the pacer is off and while it is on.
const ROUND_BYTES: [u64; 2] = [6_000, 24_000];
/// The shortest round while the pacer is on, so that delayed ACKs hardly distort it.
const ROUND_MIN: Duration = Duration::from_millis(100);
/// After this time a round ends with fewer bytes.
const ROUND_MAX: Duration = Duration::from_secs(3);
/// The least bytes that must be overdue to turn the pacer on.
const OVERDUE_MIN: u64 = 24_000;
/// A ticket is for what the pacer serves in this time, but at least for two packets. Then the
/// second usually reveals the loss of the first.
const QUANTUM_TIME: Duration = Duration::from_millis(2);
/// The longest wait for a ticket.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// A waiting connection checks its ticket at least this often, because the rate may have risen.
const RECHECK_MAX: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct SharedPacer {
    queue: Option<Queue>,
    round: Round,
    /// The bytes of the previous round that it did not deliver itself.
    due: u64,
    /// The lowest minimum RTT of the connections, and of those heard in this census period.
    min_rtt: Option<Duration>,
    sampled_min: Option<Duration>,
    latest_rtt: Duration,
    /// The last ACK, or the first packet after a silence.
    heard_at: Time,
    /// The current census period, and the senders of that period and of the one before.
    census: (u64, [u16; 2]),
}

/// The tickets of a pacer that is on.
#[derive(Debug)]
struct Queue {
    finder: RateFinder,
    /// The position of the next ticket, and the position up to which tickets may be used.
    issued: f64,
    served: f64,
    served_at: Time,
}

#[derive(Debug, Default)]
struct Round {
    began: Time,
    /// The time before the round began, and the bytes that were acknowledged in it.
    wait: Duration,
    acked_in_wait: u64,
    sent: u64,
    acked: u64,
    has_loss: bool,
    min_rtt: Option<Duration>,
}

/// A connection's place in the queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    position: f64,
    pub(crate) bytes: u64,
}

impl SharedPacer {
    pub(crate) fn is_on(&self) -> bool {
        self.queue.is_some()
    }

    /// Returns whether many connections send, and the RTT has doubled. This shows as early as in
    /// their handshakes.
    pub(crate) fn is_queuing(&self) -> bool {
        self.is_crowded() && self.min_rtt.is_some_and(|min| self.latest_rtt > min * 2)
    }

    fn is_crowded(&self) -> bool {
        self.census.1.iter().any(|it| *it >= SENDERS_MIN) && self.min_rtt >= Some(HOST_DELAY)
    }

    /// Counts a connection as a sender, unless `counted_in` is the current census period.
    pub(crate) fn count_sender(&mut self, now: Time, counted_in: &mut u64) {
        let period = (now - Time::ZERO).as_secs() / CENSUS_PERIOD.as_secs() + 1;
        let (current, senders) = &mut self.census;
        if period > *current {
            *senders = [0, senders[0] * u16::from(period == *current + 1)];
            *current = period;
            // The route may have become longer.
            self.min_rtt = self.min_rtt.max(self.sampled_min.take());
        }
        if std::mem::replace(counted_in, *current) != *current {
            senders[0] = senders[0].saturating_add(1);
        }
    }

    /// Starts a new round of measurement after an outage or an idle period. A round that included
    /// that time would underestimate the rate at which the peer serves packets.
    pub(crate) fn expire(&mut self, now: Time) {
        if now - self.heard_at > SILENCE + self.min_rtt.unwrap_or_default() * 4 {
            (self.queue, self.due, self.heard_at) = (None, 0, now);
            self.round = Round::starting(now);
        }
    }

    /// Records sent bytes, of which no ticket has covered `unpaid`.
    pub(crate) fn on_sent(&mut self, now: Time, bytes: u64, unpaid: u64) {
        if now >= self.round.began {
            self.round.sent += bytes;
        }
        if let Some(queue) = &mut self.queue {
            queue.issue(now, unpaid);
        }
    }

    /// Records a sign of loss. Without one, overdue bytes may only be held by a link that pauses.
    ///
    /// Test: `batches_of_acks_are_not_taken_for_an_overload`.
    pub(crate) fn on_loss(&mut self) {
        self.round.has_loss = true;
    }

    /// Records acknowledged bytes, and the RTT of their connection.
    pub(crate) fn on_acked(&mut self, now: Time, bytes: u64, rtt: &RttEstimator) {
        let (Some(own_min), Some(rtt)) = (rtt.min_rtt(), rtt.latest()) else {
            return;
        };
        let min_rtt = lower(&mut self.min_rtt, own_min);
        lower(&mut self.sampled_min, own_min);
        if min_rtt < HOST_DELAY {
            // A burst of handshakes on a busy host had made the path seem longer.
            self.queue = None;
        }
        self.latest_rtt = rtt;
        self.heard_at = self.heard_at.max(now);
        if now <= self.round.began {
            return self.on_acked_in_wait(now, bytes);
        }
        if bytes == 0 {
            return;
        }
        let (is_on, round) = (self.is_on(), &mut self.round);
        round.acked += bytes;
        lower(&mut round.min_rtt, rtt);
        let length = (min_rtt * 3 / 2).max(ROUND_MIN * u32::from(is_on));
        let (elapsed, bytes) = (now - round.began, round.acked);
        if elapsed >= length && (bytes >= ROUND_BYTES[usize::from(is_on)] || elapsed >= ROUND_MAX) {
            self.end_round(now, min_rtt);
        }
    }

    /// Restarts a finder whose rate is under half of what the path delivers. A round whose ACKs were
    /// held up gives such a rate, and the rounds that follow would take seconds each.
    fn on_acked_in_wait(&mut self, now: Time, bytes: u64) {
        let round = &mut self.round;
        round.acked_in_wait += bytes;
        let least = float(round.acked_in_wait) / round.wait.max(ROUND_MIN).as_secs_f64() / 2.0;
        if let Some(queue) = self.queue.as_mut().filter(|it| it.finder.rate() < least) {
            queue.advance(now);
            queue.finder = RateFinder::new(least);
        }
    }

    fn end_round(&mut self, now: Time, min_rtt: Duration) {
        let round = std::mem::replace(&mut self.round, Round::starting(now));
        let seconds = (now - round.began).as_secs_f64();
        let sample = Sample {
            sent: float(round.sent) / seconds,
            delivered: float(round.acked) / seconds,
            has_queue: round.min_rtt > Some(min_rtt * 9 / 8),
        };
        let overdue = self.due.saturating_sub(round.acked);
        // Random loss leaves the RTT alone. So does a policer, but it drops more.
        let is_overloaded = round.has_loss
            && overdue >= OVERDUE_MIN
            && overdue > round.acked / 3 * if sample.has_queue { 1 } else { 9 };
        self.due = round
            .sent
            .saturating_sub(round.acked.saturating_sub(self.due));
        let is_crowded = self.is_crowded();
        self.queue = match self.queue.take().filter(|_| is_crowded) {
            Some(mut queue) => {
                queue.advance(now);
                queue.finder.on_sample(sample).then_some(queue)
            }
            None => (is_crowded && is_overloaded).then(|| Queue::new(now, sample.delivered)),
        };
        if self.is_on() {
            // The new rate shows in the ACKs only after a round trip.
            self.round.wait = round.min_rtt.unwrap_or(min_rtt);
            (self.round.began, self.due) = (now + self.round.wait, 0);
        }
    }

    /// Returns the next ticket, or `None` if the pacer is off.
    pub(crate) fn take_ticket(&mut self, now: Time, mtu: u16) -> Option<Ticket> {
        let queue = self.queue.as_mut()?;
        let bytes = whole(queue.finder.rate() * QUANTUM_TIME.as_secs_f64());
        let bytes = (bytes / u64::from(mtu)).max(2) * u64::from(mtu);
        let position = queue.issue(now, bytes);
        Some(Ticket { position, bytes })
    }

    /// Returns when to check the ticket again, or `None` if it may be used now.
    pub(crate) fn recheck_at(&mut self, now: Time, ticket: Ticket) -> Option<Time> {
        let queue = self.queue.as_mut()?;
        queue.advance(now);
        // A position beyond `issued` is from an earlier queue.
        let ahead = Some(ticket.position - queue.served)
            .filter(|ahead| *ahead >= 1.0 && ticket.position <= queue.issued)?;
        let wait = (ahead / queue.finder.rate()).min(RECHECK_MAX.as_secs_f64());
        Some(now + Duration::from_secs_f64(wait) + Duration::from_micros(1))
    }
}

impl Queue {
    fn new(now: Time, delivered: f64) -> Self {
        Queue {
            finder: RateFinder::new(delivered),
            issued: 0.0,
            served: 0.0,
            served_at: now,
        }
    }

    fn advance(&mut self, now: Time) {
        let elapsed = now - self.served_at;
        self.served_at = self.served_at.max(now);
        self.served += self.finder.rate() * elapsed.as_secs_f64();
        // Unused time is not saved up.
        self.issued = self.issued.max(self.served);
    }

    /// Adds `bytes` to the queue, and returns their position.
    fn issue(&mut self, now: Time, bytes: u64) -> f64 {
        self.advance(now);
        let last = self.served + self.finder.rate() * WAIT_MAX.as_secs_f64();
        let position = self.issued.min(last);
        self.issued = self.issued.max(position + float(bytes));
        position
    }
}

impl Round {
    fn starting(began: Time) -> Self {
        Round {
            began,
            ..Round::default()
        }
    }
}

/// Lowers `least` to at most `rtt`, and returns it.
fn lower(least: &mut Option<Duration>, rtt: Duration) -> Duration {
    *least.insert(least.map_or(rtt, |it| it.min(rtt)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a pacer whose `senders` have sent 1 MB into a path of 100 kB/s, 500 ms later.
    fn after_burst(senders: u16) -> (SharedPacer, Time) {
        let (mut pacer, mut rtt) = (SharedPacer::default(), RttEstimator::default());
        (0..senders).for_each(|_| pacer.count_sender(Time::ZERO, &mut 0));
        pacer.on_sent(Time::ZERO, 1_000_000, 1_000_000);
        for millis in (20..=500).step_by(10) {
            rtt.sample(Duration::from_millis(millis), Duration::ZERO);
            pacer.on_loss();
            pacer.on_acked(Time::from_millis(millis), 1_000, &rtt);
        }
        (pacer, Time::from_millis(500))
    }

    #[test]
    fn only_many_senders_turn_the_pacer_on() {
        assert!(!after_burst(SENDERS_MIN - 1).0.is_on());
        assert!(after_burst(SENDERS_MIN).0.is_on());
    }

    /// The ACKs of a path of 300 kB/s wait behind handshakes on a narrow uplink.
    #[test]
    fn late_acks_correct_the_first_rate() {
        let (mut pacer, mut rtt) = (SharedPacer::default(), RttEstimator::default());
        (0..20).for_each(|_| pacer.count_sender(Time::ZERO, &mut 0));
        pacer.on_sent(Time::ZERO, 130_000, 130_000);
        rtt.sample(Duration::from_millis(50), Duration::ZERO);
        rtt.sample(Duration::from_millis(500), Duration::ZERO);
        for millis in [100].into_iter().chain((700..=1_100).step_by(20)) {
            pacer.on_loss();
            pacer.on_acked(Time::from_millis(millis), 6_000, &rtt);
        }
        let rate = pacer.queue.unwrap().finder.rate();
        assert!(rate > 100_000.0, "{rate}");
    }

    #[test]
    fn no_ticket_waits_longer_than_ten_seconds() {
        let (mut pacer, now) = after_burst(100);
        let tickets = (0..10_000).filter_map(|_| pacer.take_ticket(now, 1_200));
        let last = tickets.last().unwrap();
        assert!(pacer.recheck_at(now + WAIT_MAX / 2, last).is_some());
        assert_eq!(pacer.recheck_at(now + WAIT_MAX, last), None);
    }

    #[test]
    fn short_rtt_turns_the_pacer_off_at_once() {
        let ((mut pacer, now), mut rtt) = (after_burst(100), RttEstimator::default());
        rtt.sample(HOST_DELAY / 2, Duration::ZERO);
        pacer.on_acked(now, 1_000, &rtt);
        assert!(!pacer.is_on());
    }

    #[test]
    fn silence_turns_the_pacer_off() {
        let (mut pacer, now) = after_burst(100);
        pacer.expire(now + SILENCE);
        assert!(pacer.is_on());
        pacer.expire(now + SILENCE * 2);
        assert!(!pacer.is_on());
    }
}
