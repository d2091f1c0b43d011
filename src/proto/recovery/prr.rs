//! Proportional rate reduction, or PRR (RFC 9937).
//!
//! Cutting the window at once would stall the sender until enough ACKs arrive, and then release a
//! burst. With PRR, each ACK releases a share of the bytes that it delivered. After one round trip
//! the flight matches the controller's window, and the ACK clock never stops.
//!
//! Invariant: the bytes sent never exceed the bytes delivered plus one datagram per safe ACK (RFC
//! 9937 s5, the conservative and slow-start reduction bounds).

use serde::{Deserialize, Serialize};

/// The state of one window reduction. Sizes are in bytes, and the names in parentheses are from RFC
/// 9937 s6.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Reduction {
    /// The bytes in flight to reach by the end (`ssthresh`).
    target: u64,
    /// The bytes in flight just before the reduction (`RecoverFS`).
    flight: u64,
    /// Bytes delivered since the reduction (`prr_delivered`).
    delivered: u64,
    /// Bytes sent since the reduction (`prr_out`).
    sent: u64,
    /// Bytes that may be sent now (`sndcnt`, minus the bytes sent since it was computed).
    allowance: u64,
}

/// The inputs to PRR from one ACK.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    /// Bytes newly delivered (`DeliveredData`).
    pub bytes: u64,
    /// Bytes in flight after the ACK and the losses that it revealed.
    pub inflight: u64,
    /// Whether the ACK covers a packet sent since the reduction and reveals no loss (`SafeACK`).
    pub is_safe: bool,
    /// The maximum datagram size (`SMSS`).
    pub mtu: u64,
}

impl Reduction {
    /// Starts a reduction from `flight` to `target` bytes in flight. One datagram is allowed at
    /// once, so that the first retransmission does not wait.
    pub(super) fn new(target: u64, flight: u64, mtu: u64) -> Self {
        Reduction {
            target,
            flight: flight.max(1),
            delivered: 0,
            sent: 0,
            allowance: mtu,
        }
    }

    /// Returns the bytes that may be sent now.
    pub(super) fn allowance(&self) -> u64 {
        self.allowance
    }

    /// Returns whether `inflight` plus the bytes that may be sent now reaches the reduced
    /// congestion window.
    pub(super) fn is_complete(&self, inflight: u64) -> bool {
        inflight.saturating_add(self.allowance) >= self.target
    }

    /// Records a sent packet, whether it is new data, a retransmission or a probe.
    pub(super) fn on_sent(&mut self, size: u64) {
        self.sent = self.sent.saturating_add(size);
        self.allowance = self.allowance.saturating_sub(size);
    }

    /// Recomputes the allowance for an ACK, including the ACK that started recovery.
    pub(super) fn on_delivered(&mut self, progress: Progress) {
        if progress.bytes == 0 {
            return;
        }
        self.delivered = self.delivered.saturating_add(progress.bytes);
        let allowed = if progress.inflight > self.target {
            self.proportional()
        } else {
            self.bounded(progress)
        };
        // Allow the first retransmission even if this ACK releases less than a datagram.
        let least = if self.sent == 0 { progress.mtu } else { 0 };
        self.allowance = allowed.max(least);
    }

    /// Returns how many bytes may be sent now to keep `sent / delivered` equal to `target /
    /// flight`.
    fn proportional(&self) -> u64 {
        let share = u128::from(self.delivered) * u128::from(self.target);
        let share = share.div_ceil(u128::from(self.flight));
        u64::try_from(share)
            .unwrap_or(u64::MAX)
            .saturating_sub(self.sent)
    }

    /// Returns how many bytes may be sent when the bytes in flight are below the target: the bytes
    /// delivered, plus one datagram if the ACK is a `SafeACK` (RFC 9937). Bytes that were allowed
    /// earlier but still wait for the pacer stay allowed, whereas RFC 9937 assumes that they are
    /// sent at once.
    fn bounded(&self, progress: Progress) -> u64 {
        let conserved = self.delivered.saturating_sub(self.sent);
        let unspent = if self.sent == 0 { 0 } else { self.allowance };
        let delivered = unspent.saturating_add(progress.bytes);
        let extra = if progress.is_safe { progress.mtu } else { 0 };
        let limit = conserved.max(delivered).saturating_add(extra);
        limit.min(self.target - progress.inflight)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MTU: u64 = 1_000;

    /// A flow in recovery whose packets are acknowledged one at a time.
    struct Flow {
        reduction: Reduction,
        inflight: u64,
        sent: u64,
        delivered: u64,
    }

    impl Flow {
        fn new(target: u64, flight: u64, lost: u64) -> Self {
            Flow {
                reduction: Reduction::new(target * MTU, flight * MTU, MTU),
                inflight: (flight - lost) * MTU,
                sent: 0,
                delivered: 0,
            }
        }

        /// Acknowledges one packet and returns how many packets that releases.
        fn ack(&mut self, is_safe: bool) -> u64 {
            self.inflight -= MTU;
            self.delivered += MTU;
            self.reduction.on_delivered(Progress {
                bytes: MTU,
                inflight: self.inflight,
                is_safe,
                mtu: MTU,
            });
            let mut left = 0;
            while self.reduction.allowance() >= MTU {
                self.reduction.on_sent(MTU);
                self.inflight += MTU;
                self.sent += MTU;
                left += 1;
            }
            left
        }
    }

    #[test]
    fn first_retransmission_is_allowed_at_once() {
        let mut reduction = Reduction::new(5 * MTU, 10 * MTU, MTU);
        assert_eq!(reduction.allowance(), MTU);
        reduction.on_sent(MTU);
        assert_eq!(reduction.allowance(), 0);
        // One datagram is allowed even if the first ACK's proportional share is less than that.
        let mut reduction = Reduction::new(0, 10 * MTU, MTU);
        reduction.on_delivered(Progress {
            bytes: 1,
            inflight: 8 * MTU,
            is_safe: false,
            mtu: MTU,
        });
        assert_eq!(reduction.allowance(), MTU);
    }

    #[test]
    fn halving_the_window_sends_one_packet_per_two_acks() {
        let mut flow = Flow::new(50, 100, 1);
        for acked in 1..=99 {
            flow.ack(false);
            let share = (flow.delivered * 50).div_ceil(100);
            assert!(
                flow.sent <= share + MTU,
                "after {acked}: {} sent, the share is {share}",
                flow.sent
            );
        }
        assert_eq!(flow.inflight, 50 * MTU);
        assert_eq!(flow.sent, 50 * MTU);
    }

    #[test]
    fn flight_shrinks_smoothly_to_70_percent_target() {
        let mut flow = Flow::new(70, 100, 1);
        let left: Vec<u64> = (0..99).map(|_| flow.ack(false)).collect();
        assert!(left.iter().all(|&packets| packets <= 1), "{left:?}");
        assert_eq!(flow.inflight, 70 * MTU);
    }

    #[test]
    fn each_ack_allows_one_packet_while_flight_is_below_ssthresh() {
        let mut flow = Flow::new(50, 100, 80);
        for _ in 0..20 {
            assert_eq!(flow.ack(false), 1);
        }
        assert_eq!(flow.inflight, 20 * MTU, "conserved");
    }

    #[test]
    fn prr_slow_start_grows_flight_up_to_ssthresh() {
        let mut flow = Flow::new(50, 100, 80);
        for _ in 0..20 {
            assert_eq!(flow.ack(true), 2);
        }
        assert_eq!(flow.inflight, 40 * MTU);
        for _ in 0..20 {
            flow.ack(true);
        }
        assert_eq!(flow.inflight, 50 * MTU, "and no further");
    }

    #[test]
    fn paused_sender_catches_up_only_to_delivered_bytes() {
        let mut reduction = Reduction::new(50 * MTU, 100 * MTU, MTU);
        for acked in 1..=40 {
            reduction.on_delivered(Progress {
                bytes: MTU,
                inflight: (40 - acked) * MTU,
                is_safe: false,
                mtu: MTU,
            });
        }
        assert_eq!(reduction.allowance(), 40 * MTU);
        reduction.on_delivered(Progress {
            bytes: MTU,
            inflight: 20 * MTU,
            is_safe: true,
            mtu: MTU,
        });
        assert_eq!(reduction.allowance(), 30 * MTU, "the target bounds it");
    }

    #[test]
    fn duplicate_acks_release_nothing() {
        let mut reduction = Reduction::new(5 * MTU, 10 * MTU, MTU);
        reduction.on_sent(MTU);
        for _ in 0..1_400 {
            reduction.on_delivered(Progress {
                bytes: 0,
                inflight: 0,
                is_safe: true,
                mtu: MTU,
            });
        }
        assert_eq!(reduction.allowance(), 0);
    }

    #[test]
    fn one_byte_acks_lose_no_allowance_to_rounding() {
        let mut reduction = Reduction::new(7 * MTU, 10 * MTU, MTU);
        reduction.on_sent(MTU);
        // 9,000 one-byte ACKs allow 6,300 bytes, of which 1,000 were already sent.
        for _ in 0..9_000 {
            reduction.on_delivered(Progress {
                bytes: 1,
                inflight: 8 * MTU,
                is_safe: false,
                mtu: MTU,
            });
        }
        assert_eq!(reduction.allowance(), 5_300);
    }

    #[test]
    fn ten_terabyte_window_does_not_overflow_prr_arithmetic() {
        let huge = 10 << 40;
        let mut reduction = Reduction::new(huge, 2 * huge, MTU);
        reduction.on_delivered(Progress {
            bytes: huge,
            inflight: 2 * huge - 1,
            is_safe: false,
            mtu: MTU,
        });
        assert_eq!(reduction.allowance(), huge / 2);
        let mut extreme = Reduction::new(u64::MAX - 1, 0, MTU);
        extreme.on_delivered(Progress {
            bytes: u64::MAX,
            inflight: u64::MAX,
            is_safe: true,
            mtu: u64::MAX,
        });
        assert_eq!(extreme.allowance(), u64::MAX);
    }
}
