//! Chooses how much repair a block gets.

use super::sparse::{CELLS_MAX, ELIMINATED_MAX, PEELING_PERCENT, SYMBOL_BYTES};
use crate::congestion::{float, whole};
use crate::wire::len_u64;

/// The accepted probability that a block needs a retransmission despite its repair packets.
const FAILURE_MAX: f64 = 0.001;
/// The highest loss rate at which FEC is used without evidence that the loss is random. Behind a
/// policer, redundancy would only increase it.
const UNEXPLAINED_LOSS_MAX: f64 = 0.15;
/// The highest loss rate at which FEC is used at all. A packet then needs eight repair packets.
const LOSS_MAX: f64 = 0.45;
/// The longest block, in packets, for which the distribution of its losses is summed.
const SUMMED_PACKETS_MAX: u16 = 1_024;
/// The loss rate was measured over about this many packets.
const MEASURED_PACKETS: f64 = 750.0;
/// With as many cells as missing symbols, some cells would depend on the others.
const EXTRA_CELLS: usize = 4;

/// Returns the rate `loss` if repair can help at it. Up to the rate `random`, loss is known to be random.
pub(crate) fn repairable(loss: f64, random: f64) -> Option<f64> {
    (loss <= random.clamp(UNEXPLAINED_LOSS_MAX, LOSS_MAX)).then_some(loss)
}

/// Returns the number of repair packets needed to protect a block. `packets` is the number of data
/// packets in the block, and `loss` is the path's loss rate, which must be [`repairable`].
pub(crate) fn repair_packets(packets: u16, loss: f64) -> u16 {
    // The number of packets lost before enough have arrived to decode the block has a negative
    // binomial distribution. The variable `exactly` is the probability that this number equals
    // `repairs`.
    let mut exactly = (0..packets).fold(1.0, |all, _| all * (1.0 - loss));
    let (mut repairs, mut at_most) = (0, exactly);
    while at_most < 1.0 - FAILURE_MAX {
        exactly *= loss * f64::from(packets + repairs) / f64::from(repairs + 1);
        at_most += exactly;
        repairs += 1;
    }
    repairs
}

/// Returns the number of cells of the sparse code for a block of `len` bytes in packets of `room`
/// bytes. It is 0 if the block needs none, and may exceed what one block can have.
pub(super) fn sparse_cells(len: usize, room: usize, loss: f64) -> usize {
    // Packet and symbol boundaries need not align, so a lost packet can cost one extra symbol.
    let (packets, symbols) = (len.div_ceil(room), room.div_ceil(SYMBOL_BYTES) + 1);
    if let Ok(packets @ ..=SUMMED_PACKETS_MAX) = u16::try_from(packets) {
        match usize::from(repair_packets(packets, loss)) * symbols {
            0 => return 0,
            missing @ ..=ELIMINATED_MAX => return missing + EXTRA_CELLS,
            _ => {}
        }
    }
    // Two standard deviations cover chance, and the error of the loss rate.
    let packets = float(len_u64(packets));
    let variance = packets * loss * (1.0 + packets / MEASURED_PACKETS);
    let lost = (packets * loss + 2.0 * variance.sqrt()) / (1.0 - loss);
    let lost = usize::try_from(whole(lost.ceil())).unwrap_or(CELLS_MAX);
    (lost * symbols * PEELING_PERCENT / 100).max(ELIMINATED_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redundancy_grows_with_loss_and_block_size() {
        for (packets, loss, repairs) in [
            (1, 0.0, 0),
            (30, 0.0, 0),
            (1, 0.0005, 0),
            (1, 0.01, 1),
            (1, 0.05, 2),
            (1, 0.15, 3),
            (1, 0.3, 5),
            (1, 0.45, 8),
            (15, 0.01, 2),
            (15, 0.05, 5),
        ] {
            assert_eq!(repair_packets(packets, loss), repairs, "{packets}, {loss}");
        }
    }

    #[test]
    fn cells_grow_with_the_block_and_cost_less_per_byte() {
        let cells =
            [2_000, 20_000, 100_000, 1_000_000, 20_000_000].map(|it| sparse_cells(it, 1_440, 0.02));
        assert_eq!(cells, [52, 76, 148, 900, 15_624]);
    }

    #[test]
    fn heavy_loss_is_repairable_only_as_far_as_it_is_random() {
        let cases = [
            (0.15, 0.0),
            (0.16, 0.0),
            (0.3, 0.3),
            (0.3, 0.29),
            (0.46, 1.0),
        ];
        let losses = cases.map(|(loss, random)| repairable(loss, random));
        assert_eq!(losses, [Some(0.15), None, Some(0.3), None, None]);
    }
}
