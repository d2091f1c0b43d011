//! Switches `Congestion::Auto` from CUBIC to BBR when a low-RTT path keeps losing packets without a
//! queue.

use super::Recovery;
use crate::congestion::{Algorithm, Bbr, Congestion, LOCAL_RTT};

/// The random-loss score at which BBR replaces CUBIC. Each recovery period that starts without
/// queueing delay adds one to the score.
const SCORE_MAX: u8 = 16;
/// Subtracted from the random-loss score for each recovery period that starts with queueing delay,
/// which indicates real congestion.
const QUEUE_PENALTY: u8 = 4;

impl Recovery {
    /// Updates the random-loss score when a recovery period starts, and switches from CUBIC to BBR
    /// if the score reaches [`SCORE_MAX`].
    pub(super) fn reconsider_cubic(&mut self) {
        let is_chosen = matches!(
            (&self.choice, &self.controller),
            (Congestion::Auto, Algorithm::Cubic(_))
        );
        // A short queue is full only around a loss, so the smoothed RTT would hide it.
        let (true, Some(min_rtt), Some(rtt)) = (is_chosen, self.rtt.min_rtt(), self.rtt.latest())
        else {
            return;
        };
        // When many senders overload one link (incast), even the minimum RTT includes a full queue.
        // The RTT then cannot reveal the queue, so use the loss rate.
        let is_overloaded = self.counts.lost > self.counts.sent / 12;
        self.lossy_score =
            match min_rtt >= LOCAL_RTT.duration() && rtt < min_rtt * 6 / 5 && !is_overloaded {
                true => self.lossy_score + 1,
                false => self.lossy_score.saturating_sub(QUEUE_PENALTY),
            };
        if self.lossy_score == SCORE_MAX {
            self.controller = Algorithm::Bbr(Box::new(Bbr::adaptive(self.setup)));
            (self.lossy_score, self.reduction) = (0, None);
            self.ecn.stop();
        }
    }
}
