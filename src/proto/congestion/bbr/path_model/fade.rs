//! Recognizes heavy loss that the flow does not cause, so that the flow can undo its response.
//!
//! A *fade* is a run of round trips that all lose a similar, large share of their packets. At first it
//! looks like a policer or a crowded link, so the flow slows down. But loss from congestion falls with
//! the sending rate. There are two ways in which slowing down proves to have been in vain:
//!
//! * **The loss stays the same**, although the flow sends less than the path has delivered during the
//!   fade, and no queue stands. A policer would pass all of that. The loss is then random. If ACKs are
//!   lost as often as data, that shows it without any slowing down.
//! * **The loss ends**, and leaves the flow far below the rate that the path has delivered before.
//!
//! A policer that other flows keep overloading can cause either finding by chance, which costs the
//! waste of a Startup. Its loss keeps changing, so each change calls for stronger evidence. The
//! earlier rate also justifies only one Startup.
//!
//! Tests: `rate_returns_within_seconds_of_a_fade`, `rate_does_not_collapse_during_a_fade`,
//! `flows_behind_a_policer_send_little_more_than_it_passes`.

use std::mem::{replace, take};

use serde::{Deserialize, Serialize};

use super::random_loss::Round;
use super::tally::{MEMORY_PACKETS, Tally};
use crate::congestion::bbr::arithmetic::float;

/// A loss rate is measured over whole round trips, and at least this many packets.
const SAMPLE_PACKETS: f64 = 32.0;
/// The usual delivery rate is measured over at least this many seconds too.
const USUAL_SECONDS: f64 = 1.0;
/// Loss is light below the first rate, and a fade begins at the second. Known random loss adds to
/// that, up to as much again.
const LIGHT_MAX: f64 = 0.1;
const FADE_MIN: f64 = 0.15;
/// A sample belongs to the fade if its loss is within this many standard deviations. To show that
/// slowing down has not helped, it may fall short by only half as many.
const SIMILAR_DEVIATIONS: f64 = 3.0;
/// Only a fade that loses this much can prove random. Other evidence suffices for lighter loss.
const RANDOM_MIN: f64 = 0.3;
/// Slowing down is no evidence above this rate of loss. Flows that start together behind a narrow
/// policer lose more for seconds, however slowly each of them sends.
const SLOWED_MAX: f64 = 0.62;
/// The flow has slowed down enough when it sends one of these fractions of the fade's best delivery
/// rate. Each change of the loss moves on by one, and each second of light loss moves back by one.
const SLOWED: [f64; 4] = [0.5, 0.25, 0.125, 0.0625];
/// The index of a new flow, and the least index after loss has proved random. It can rise beyond
/// the last fraction, so that a policer's rare seconds of light loss do not lower it.
const FIRST_DOUBT: usize = 1;
const AFTER_FINDING: usize = 2;
const DOUBT_MAX: usize = 8;
/// Lost ACKs are evidence if they have this many gaps, and this fraction of the data's loss rate.
const ACK_GAPS_MIN: f64 = 4.0;
const ACK_LOSS_MIN: f64 = 0.7;
/// A fade has ended when this many of the losses that it predicts have not occurred. Each loss that
/// does occur counts against that with this weight.
const MISSING_LOSSES: f64 = 8.0;
const LOSS_WEIGHT: f64 = 3.0;
/// The same for lost ACKs. It is higher so that data, which also shows the flow's rate, decides first.
const MISSING_ACK_LOSSES: f64 = 4.0 * MISSING_LOSSES;
/// A fade has left the flow slow if it sends less than this fraction of the usual delivery rate.
const LEFT_SLOW: f64 = 0.6;

/// What has become known about a fade.
#[derive(Clone, Copy, Debug)]
pub(super) enum Finding {
    /// The fade's losses of data are random, and so are those of its ACKs if they are as many.
    Random { data: Tally, acks: Option<Tally> },
    /// A fade that was found random has ended, and the flow has kept most of its rate.
    Ended,
    /// The fade has ended, and has left the flow slow.
    EndedSlow,
}

/// Consecutive round trips.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Span {
    data: Tally,
    seconds: f64,
}

impl Span {
    fn add(&mut self, round: &Round) {
        self.data = self.data.blend(1.0, round.tally);
        self.seconds += round.seconds;
    }

    fn sending_rate(&self) -> f64 {
        self.data.all / self.seconds
    }

    fn delivery_rate(&self) -> f64 {
        (self.data.all - self.data.lost) / self.seconds
    }
}

/// The current fade.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Fade {
    data: Tally,
    acks: Tally,
    /// The highest delivery rate of any sample, in bytes per second.
    best_rate: f64,
    /// The predicted losses that have not occurred lately, in packets (a CUSUM test).
    missing: f64,
    /// The same for ACKs. They show the end of a fade even if a policer then drops as much data.
    ///
    /// Test: `policer_behind_a_fade_is_respected_once_the_fade_ends`.
    missing_acks: f64,
    /// The round trips in which the losses of data did not occur.
    relief: Span,
    /// Whether something other than loss set the rate in one of them.
    has_paused: bool,
    /// Whether the latest sample did not belong to the fade.
    has_outlier: bool,
}

impl Fade {
    /// Records a round trip, and returns whether the fade has ended.
    fn has_ended(&mut self, round: &Round, is_held_back: bool, mtu: f64) -> bool {
        self.missing = (self.missing + missing_losses(self.data, round.tally) / mtu).max(0.0);
        self.missing_acks = (self.missing_acks + missing_losses(self.acks, round.acks)).max(0.0);
        self.relief.add(round);
        self.has_paused |= !is_held_back;
        if self.missing <= 0.0 {
            (self.relief, self.has_paused) = Default::default();
        }
        self.missing > MISSING_LOSSES * burstiness(self.data, mtu)
            || self.loses_as_many_acks()
                && self.missing_acks > MISSING_ACK_LOSSES * burstiness(self.acks, 1.0)
    }

    /// Returns by how many standard deviations the loss rate of `sample` exceeds that of the fade.
    fn excess(&self, sample: Tally, mtu: f64) -> f64 {
        let loss = self.data.rate();
        let variance = loss * (1.0 - loss) * mtu * (1.0 / sample.all + 1.0 / self.data.all);
        (sample.rate() - loss) / variance.sqrt()
    }

    /// Returns whether the fade outlasts a sample that does not belong to it. A long fade outlasts one,
    /// because a flow that slows down abruptly detects the losses of its earlier flight late.
    fn excuses(&mut self, sample: Tally) -> bool {
        !replace(&mut self.has_outlier, true) && self.data.all > 2.0 * sample.all
    }

    fn loses_as_many_acks(&self) -> bool {
        self.acks.bursts >= ACK_GAPS_MIN && self.acks.rate() >= ACK_LOSS_MIN * self.data.rate()
    }
}

/// Watches the round trips for fades.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct FadeDetector {
    /// The round trips toward the next loss rate, and their ACKs.
    sample: Span,
    sample_acks: Tally,
    /// The round trips toward the next `usual_rate`.
    usual: Span,
    /// The delivery rate before the fade, in bytes per second, or 0 if it is unknown.
    usual_rate: f64,
    /// The index into [`SLOWED`], which may exceed its end.
    doubt: usize,
    /// Whether loss was found random since a fade last ended.
    was_random: bool,
    fade: Option<Box<Fade>>,
}

impl FadeDetector {
    pub(super) fn new() -> Self {
        FadeDetector {
            sample: Span::default(),
            sample_acks: Tally::default(),
            usual: Span::default(),
            usual_rate: 0.0,
            doubt: FIRST_DOUBT,
            was_random: false,
            fade: None,
        }
    }

    /// Records a round trip. `is_held_back` says whether loss has set its sending rate, rather than the
    /// application or the Startup that follows a finding.
    pub(super) fn on_round(
        &mut self,
        round: &Round,
        is_held_back: bool,
        mtu: u64,
    ) -> Option<Finding> {
        let mtu = float(mtu);
        self.measure_usual_rate(round, mtu);
        if let Some(fade) = self
            .fade
            .take_if(|it| it.has_ended(round, is_held_back, mtu))
        {
            return self.end(&fade);
        }
        self.sample.add(round);
        self.sample_acks = self.sample_acks.blend(1.0, round.acks);
        if self.sample.data.all < SAMPLE_PACKETS * mtu {
            return None;
        }
        let (sample, acks) = (take(&mut self.sample), take(&mut self.sample_acks));
        let excess = self.fade.as_ref().map(|it| it.excess(sample.data, mtu));
        let is_similar = excess.is_some_and(|it| it.abs() <= SIMILAR_DEVIATIONS);
        if !is_similar {
            self.doubt = (self.doubt + usize::from(excess.is_some())).min(DOUBT_MAX);
            // Lighter loss may be the end of the fade, which must still be found.
            let is_outlier = (self.fade.as_mut()).is_some_and(|it| it.excuses(sample.data));
            if is_outlier || sample.data.rate() < FADE_MIN + round.random_loss.min(FADE_MIN) {
                return None;
            }
            self.fade = None;
        }
        let fade = self.fade.get_or_insert_default();
        fade.has_outlier = false;
        fade.data.add(sample.data, MEMORY_PACKETS * mtu);
        fade.acks.add(acks, MEMORY_PACKETS);
        fade.best_rate = fade.best_rate.max(sample.delivery_rate());

        let loss = fade.data.rate();
        let has_slowed_in_vain = is_held_back
            && sample.sending_rate() < slowed(self.doubt) * fade.best_rate
            && excess > Some(-SIMILAR_DEVIATIONS / 2.0)
            && loss <= SLOWED_MAX;
        let is_shown_by_acks = !round.is_explained(loss) && fade.loses_as_many_acks();
        if loss < RANDOM_MIN
            || round.has_standing_queue
            || !(has_slowed_in_vain || is_shown_by_acks)
        {
            return None;
        }
        (self.doubt, self.was_random) = (self.doubt.max(AFTER_FINDING), true);
        Some(Finding::Random {
            data: fade.data,
            acks: fade.loses_as_many_acks().then_some(fade.acks),
        })
    }

    fn measure_usual_rate(&mut self, round: &Round, mtu: f64) {
        self.usual.add(round);
        if self.usual.seconds < USUAL_SECONDS || self.usual.data.all < SAMPLE_PACKETS * mtu {
            return;
        }
        let usual = take(&mut self.usual);
        if usual.data.rate() < LIGHT_MAX {
            self.doubt = self.doubt.saturating_sub(1);
        }
        if usual.data.rate() < FADE_MIN && self.fade.is_none() {
            self.usual_rate = usual.delivery_rate();
        }
    }

    fn end(&mut self, fade: &Fade) -> Option<Finding> {
        let slow = (LEFT_SLOW * self.usual_rate).max(slowed(self.doubt) * fade.best_rate);
        // A policer's bucket fills while the application pauses, which also ends the loss.
        // Test: `policer_that_lets_a_queue_build_is_not_taken_for_heavier_random_loss`.
        let is_slow = fade.missing > 0.0 && fade.relief.sending_rate() < slow && !fade.has_paused;
        let was_random = self.was_random;
        *self = FadeDetector {
            usual_rate: if is_slow { 0.0 } else { self.usual_rate },
            doubt: (self.doubt + 1).min(DOUBT_MAX),
            ..FadeDetector::new()
        };
        match is_slow {
            true => Some(Finding::EndedSlow),
            // A long burst ends in the same way, and the evidence of its path's random loss still holds.
            false => was_random.then_some(Finding::Ended),
        }
    }
}

/// Returns the fraction of a fade's best delivery rate below which the flow has slowed down.
fn slowed(doubt: usize) -> f64 {
    SLOWED[doubt.min(SLOWED.len() - 1)]
}

/// Returns the losses that the rate of `fade` predicts for `round`, less those that count against it.
fn missing_losses(fade: Tally, round: Tally) -> f64 {
    fade.rate() * round.all - LOSS_WEIGHT * round.lost
}

/// Returns how many times longer the bursts are than those of independent losses, but at least 1.
fn burstiness(tally: Tally, packet_size: f64) -> f64 {
    let loss = tally.rate();
    (tally.burst() / packet_size * (1.0 - loss) / (1.0 + loss)).max(1.0)
}
