//! Chooses the number of repair packets for a block.

/// The accepted probability that a block needs a retransmission despite its repair packets.
const FAILURE_MAX: f64 = 0.001;
/// The highest loss rate at which FEC is used. Higher loss is unlikely to be random, and behind a
/// policer, redundancy would only increase it.
const LOSS_MAX: f64 = 0.15;

/// Returns the number of repair packets needed to protect a block. `packets` is the number of data
/// packets in the block, and `loss` is the path's loss rate.
pub(crate) fn repair_packets(packets: u16, loss: f64) -> u16 {
    if loss > LOSS_MAX {
        return 0;
    }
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
