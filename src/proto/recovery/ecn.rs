//! Validates that a path carries ECN marks, using the peer's counts (RFC 9000 s13.4, RFC 3168).
//!
//! ```text
//!            start                      valid counts
//!   Off --------------------> Testing ------------------> Capable
//!                              |   ^                       |   |
//!    all ten test packets lost |   | ten lost in a row     |   | invalid counts
//!                              v   +-----------------------+   v
//!                            Failed <--------------------------+
//! ```
//!
//! A faulty path may clear the mark, change it, set CE on every packet, or drop marked packets. An
//! ACK's counts are checked only if it raises the largest acknowledged number and newly
//! acknowledges marked packets. Any other ACK may have been reordered, so its counts may be stale
//! (RFC 9000 s13.4.2.1).
//!
//! Invariant: whatever the peer reports, the CE count never exceeds the marked packets sent.

#![deny(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    clippy::as_conversions
)]

use serde::{Deserialize, Serialize};

use crate::wire::{EcnCounts, PacketNumber};

/// The number of packets marked ECT(0) to test a path. Losing this many in a row is not considered
/// chance (RFC 9000 A.4).
const TEST_PACKETS: u8 = 10;
/// ECN is disabled after this many consecutive CE marks at the minimum window, which takes about
/// thirty round trips. The sender cannot slow down further, so a router that is really this
/// congested must drop packets instead of marking them.
const CE_AT_MIN_WINDOW_MAX: u8 = 64;

/// The state of ECN validation on a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum EcnState {
    /// No packets are marked, because the peer reports no ECN counts or the controller ignores CE.
    #[default]
    Off,
    /// Ten packets are marked to test the path.
    Testing,
    /// The path carries ECN, so every numbered packet is marked.
    Capable,
    /// No more packets are marked, because the path clears or changes marks, sets CE on every
    /// packet, or drops marked packets.
    Failed,
}

/// The ECN information of one ACK.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EcnReport {
    /// The ACK's ECN counts, if it has any.
    pub counts: Option<EcnCounts>,
    /// How many marked packets on the current path the ACK newly acknowledges.
    pub newly_acked: u64,
    /// Whether the ACK raises the largest acknowledged packet number.
    pub is_newest: bool,
    /// The next packet number to be sent.
    pub next: PacketNumber,
}

/// The ECN validation state of a connection. Each new path is validated separately.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct EcnValidation {
    state: EcnState,
    /// Whether the peer reports ECN counts.
    is_peer_counting: bool,
    /// The peer's counts from the last ACK that was accepted.
    counted: EcnCounts,
    /// Marked packets sent on any path that the peer has not counted yet.
    uncounted: u64,
    /// Packets marked ECT(0) in the current test of whether the path carries ECN.
    tested: u8,
    /// The first packet of the current ECN test of the path. Losses of older packets are ignored.
    from: PacketNumber,
    /// Marked packets lost since a marked packet was last acknowledged.
    lost_in_row: u8,
    /// CE marks counted on this path, to detect a path that sets CE on every packet. The count is
    /// ignored once a packet has arrived with ECT(0).
    congested: u8,
    /// Whether any packet on this path arrived with ECT(0) intact.
    saw_ect0: bool,
    /// Consecutive CE marks received while the window was at its minimum.
    ce_at_min_window: u8,
    /// Total CE marks on all paths.
    ce: u64,
}

impl EcnValidation {
    /// Sets whether the peer reports ECN counts. No packet is marked unless it does.
    pub(crate) fn set_peer_counting(&mut self, is_counting: bool) {
        self.is_peer_counting = is_counting;
        if !is_counting {
            self.stop();
        }
    }

    /// Returns whether the peer reports ECN counts, but marking has not started.
    pub(crate) fn may_start(&self) -> bool {
        self.is_peer_counting && self.state == EcnState::Off
    }

    /// Starts testing the path at packet `next`, after ECN was negotiated or the path changed.
    /// Earlier results are discarded, and only the counts of all paths remain.
    pub(crate) fn start(&mut self, next: PacketNumber) {
        *self = EcnValidation {
            state: EcnState::Testing,
            from: next,
            is_peer_counting: self.is_peer_counting,
            counted: self.counted,
            uncounted: self.uncounted,
            ce: self.ce,
            ..EcnValidation::default()
        };
    }

    /// Stops marking packets until [`EcnValidation::start`] is called.
    pub(crate) fn stop(&mut self) {
        self.state = EcnState::Off;
    }

    /// Returns whether the next packet should be marked ECT(0).
    pub(crate) fn may_mark(&self) -> bool {
        match self.state {
            EcnState::Off | EcnState::Failed => false,
            EcnState::Testing => self.tested < TEST_PACKETS,
            EcnState::Capable => true,
        }
    }

    /// Records that a marked packet was sent.
    pub(crate) fn on_marked_sent(&mut self) {
        self.uncounted = self.uncounted.saturating_add(1);
        self.tested = self.tested.saturating_add(1);
    }

    /// Records that a marked packet was declared lost.
    ///
    /// Losing all ten packets of a test means that the path drops marked packets. Ten consecutive
    /// losses on a validated path may be an outage or a route change, so the path is tested again.
    pub(crate) fn on_marked_lost(&mut self, number: PacketNumber, next: PacketNumber) {
        if number < self.from {
            return;
        }
        self.lost_in_row = self.lost_in_row.saturating_add(1);
        if self.lost_in_row < TEST_PACKETS {
            return;
        }
        match self.state {
            EcnState::Testing => self.fail("marked packets are dropped"),
            EcnState::Capable => self.start(next),
            EcnState::Off | EcnState::Failed => {}
        }
    }

    /// Processes an ACK and returns how many CE marks it newly reports.
    #[inline(always)]
    pub(crate) fn on_ack(&mut self, report: &EcnReport) -> u64 {
        // The peer may omit counts that are all zero.
        let counts = report.counts.unwrap_or_default();
        match self.state {
            EcnState::Off | EcnState::Failed => {
                if report.is_newest {
                    self.store_counts(counts);
                }
                0
            }
            EcnState::Testing | EcnState::Capable if report.newly_acked == 0 => 0,
            EcnState::Testing if !report.is_newest => {
                // Marked packets are getting through, but this ACK may be reordered and its counts
                // stale. Repeat the test with new packets.
                self.start(report.next);
                0
            }
            EcnState::Testing | EcnState::Capable => {
                self.lost_in_row = 0;
                if report.is_newest {
                    self.compare(counts, report.newly_acked)
                } else {
                    0
                }
            }
        }
    }

    /// Checks the counts against the packets sent. Returns the increase in CE, or 0 if the counts
    /// are invalid.
    #[inline(always)]
    fn compare(&mut self, counts: EcnCounts, newly_acked: u64) -> u64 {
        let before = self.counted;
        let uncounted = self.uncounted;
        let increase = self.store_counts(counts);
        if counts.ect1 != before.ect1 {
            self.fail("marks are changed to ECT(1)");
        } else if increase > uncounted {
            // This also catches a count that decreased, which is a large increase modulo 2^32.
            self.fail("more marks are counted than were sent");
        } else if increase < newly_acked {
            self.fail("marks are cleared");
        } else {
            self.state = EcnState::Capable;
            let ce = distance(before.ce, counts.ce);
            self.ce = self.ce.saturating_add(ce);
            self.check_all_marked(ce, counts.ect0 != before.ect0);
            return ce;
        }
        0
    }

    /// Fails validation if the first ten packets all arrive with CE, which indicates a middlebox
    /// that marks everything.
    #[inline]
    fn check_all_marked(&mut self, ce: u64, saw_ect0: bool) {
        if saw_ect0 {
            (self.saw_ect0, self.ce_at_min_window) = (true, 0);
            return;
        }
        let ce = u8::try_from(ce).unwrap_or(u8::MAX);
        self.ce_at_min_window = self.ce_at_min_window.saturating_add(ce);
        self.congested = self.congested.saturating_add(ce);
        if !self.saw_ect0 && self.congested >= TEST_PACKETS {
            self.fail("everything is marked");
        }
    }

    /// Records whether the congestion window is at its minimum, and disables ECN if CE marks
    /// persist there.
    ///
    /// A middlebox that starts marking every packet mid-transfer would otherwise pin the window at
    /// its minimum. A sender that cannot slow down further must let the path signal congestion by
    /// dropping packets (RFC 3168 s6.1.2, RFC 9000 s13.4.2).
    #[inline]
    pub(crate) fn on_window(&mut self, is_minimum: bool) {
        if !is_minimum {
            self.ce_at_min_window = 0;
        } else if self.ce_at_min_window >= CE_AT_MIN_WINDOW_MAX && self.may_mark() {
            self.fail("everything is marked, however little is sent");
        }
    }

    /// Stores the peer's counts and returns the increase in ECT(0) plus CE.
    fn store_counts(&mut self, counts: EcnCounts) -> u64 {
        let ect0 = distance(self.counted.ect0, counts.ect0);
        let increase = ect0.saturating_add(distance(self.counted.ce, counts.ce));
        self.counted = counts;
        self.uncounted = self.uncounted.saturating_sub(increase);
        increase
    }

    #[cold]
    fn fail(&mut self, why: &'static str) {
        crate::log!(DEBUG, why, "this path does not carry ECN marks");
        self.state = EcnState::Failed;
    }

    /// Returns the validation state of the current path.
    pub(crate) fn state(&self) -> EcnState {
        self.state
    }

    /// Returns the total number of CE marks reported.
    pub(crate) fn ce(&self) -> u64 {
        self.ce
    }
}

/// Returns the increase of a counter, modulo 2^32.
fn distance(before: u32, now: u32) -> u64 {
    u64::from(now.wrapping_sub(before))
}

#[cfg(test)]
#[expect(clippy::arithmetic_side_effects, reason = "a test may panic")]
mod tests;
