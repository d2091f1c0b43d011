//! The long-term bound on the bytes in flight (sections 5.3.3.5 and 5.5.10.2). The bound is set
//! when a bandwidth probe loses too many packets, and raised by probes without excess loss.

use serde::{Deserialize, Serialize};

use super::arithmetic::{UNBOUNDED, percent};

/// The percentage of the long-term bound on bytes in flight that a flow leaves to other flows while
/// it is not probing (`Headroom`).
pub(super) const HEADROOM: u64 = 15;
/// During a bandwidth probe, the long-term bound's growth per round trip doubles at most this many
/// times.
const DOUBLINGS_MAX: u32 = 30;

/// The long-term bound in bytes, and the state of its growth during a probe.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LongTerm {
    /// The bound on the bytes in flight, which is `UNBOUNDED` until a bandwidth probe loses too
    /// many packets.
    pub(super) inflight_longterm: u64,
    /// The bytes that must be acknowledged to raise the bound by one datagram.
    probe_up_acked_per_inc: u64,
    /// Acknowledged bytes that have not raised the bound yet.
    bw_probe_up_acked: u64,
    /// The number of round trips of the current bandwidth probe in which the bound has grown.
    bw_probe_up_rounds: u32,
}

impl LongTerm {
    /// Creates the state with no bound set.
    pub(super) fn new() -> Self {
        LongTerm {
            inflight_longterm: UNBOUNDED,
            probe_up_acked_per_inc: UNBOUNDED,
            bw_probe_up_acked: 0,
            bw_probe_up_rounds: 0,
        }
    }

    /// Returns whether the bound is set.
    pub(super) fn is_bounded(&self) -> bool {
        self.inflight_longterm != UNBOUNDED
    }

    /// Returns the bound minus the headroom for other flows (`InflightWithHeadroom`).
    pub(super) fn with_headroom(&self, mtu: u64, min_pipe_cwnd: u64) -> u64 {
        if !self.is_bounded() {
            return UNBOUNDED;
        }
        let headroom = percent(self.inflight_longterm, HEADROOM).max(mtu);
        self.inflight_longterm
            .saturating_sub(headroom)
            .max(min_pipe_cwnd)
    }

    /// Resets the bound's growth to its smallest step before a bandwidth probe.
    pub(super) fn prepare_growth(&mut self) {
        self.bw_probe_up_rounds = 0;
        self.bw_probe_up_acked = 0;
    }

    /// Stops the bound's growth at the end of a bandwidth probe.
    pub(super) fn stop_growth(&mut self) {
        self.probe_up_acked_per_inc = UNBOUNDED;
    }

    /// Doubles the number of datagrams by which the bound grows per round
    /// (`RaiseInflightLongtermSlope`).
    pub(super) fn raise_slope(&mut self, cwnd: u64, mtu: u64) {
        self.probe_up_acked_per_inc = (cwnd >> self.bw_probe_up_rounds).max(mtu);
        self.bw_probe_up_rounds = (self.bw_probe_up_rounds + 1).min(DOUBLINGS_MAX);
    }

    /// Raises the bound for `newly_acked` bytes, acknowledged while the bound was limiting a probe.
    /// The bound grows in whole datagrams, and leftover bytes carry over to the next call.
    pub(super) fn grow(&mut self, newly_acked: u64, mtu: u64) {
        self.bw_probe_up_acked = self.bw_probe_up_acked.saturating_add(newly_acked);
        let steps = self.bw_probe_up_acked / self.probe_up_acked_per_inc;
        self.bw_probe_up_acked -= steps * self.probe_up_acked_per_inc;
        self.inflight_longterm = self
            .inflight_longterm
            .saturating_add(steps.saturating_mul(mtu));
    }

    /// Raises the bound to at least `tx_in_flight`, a number of bytes in flight that the path
    /// carried without excess loss. An unset bound stays unset.
    pub(super) fn raise_to(&mut self, tx_in_flight: u64) {
        if self.is_bounded() {
            self.inflight_longterm = self.inflight_longterm.max(tx_in_flight);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MTU: u64 = 1_000;

    #[test]
    fn long_term_bound_growth_doubles_each_round() {
        let mut bound = LongTerm::new();
        bound.inflight_longterm = 100_000;
        bound.prepare_growth();
        let mut growth = Vec::new();
        for _round in 0..5 {
            let before = bound.inflight_longterm;
            bound.raise_slope(100_000, MTU);
            // No growth step is a multiple of this ACK size, so leftover bytes must carry over.
            (0..33).for_each(|_| bound.grow(3_031, MTU));
            growth.push((bound.inflight_longterm - before) / MTU);
        }
        assert_eq!(growth, [1, 2, 4, 8, 16]);
    }

    /// In quiche #2308, an ACK worth several growth steps had only one step deducted from the byte
    /// counter, so the remaining bytes were counted again.
    #[test]
    fn acked_bytes_count_once_toward_inflight_bound_growth() {
        let mut bound = LongTerm::new();
        bound.inflight_longterm = 100_000;
        bound.prepare_growth();
        bound.raise_slope(10_000, MTU);
        for (acked, raised) in [(35_000, 103_000), (5_000, 104_000), (5_000, 104_000)] {
            bound.grow(acked, MTU);
            assert_eq!(bound.inflight_longterm, raised);
        }
    }

    #[test]
    fn headroom_is_at_least_one_datagram_but_preserves_minimum_cwnd() {
        let mut bound = LongTerm::new();
        assert_eq!(bound.with_headroom(MTU, 4 * MTU), UNBOUNDED);
        bound.inflight_longterm = 100_000;
        assert_eq!(bound.with_headroom(MTU, 4 * MTU), 85_000);
        bound.inflight_longterm = 5_500;
        assert_eq!(bound.with_headroom(MTU, 4 * MTU), 4_500);
        bound.inflight_longterm = 4_500;
        assert_eq!(bound.with_headroom(MTU, 4 * MTU), 4_000);
    }

    #[test]
    fn unset_long_term_bound_is_never_raised() {
        let mut bound = LongTerm::new();
        bound.raise_to(50_000);
        bound.grow(u64::MAX, MTU);
        bound.grow(u64::MAX, MTU);
        assert!(!bound.is_bounded());
    }
}
