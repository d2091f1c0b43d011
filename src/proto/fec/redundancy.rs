//! Chooses the number of repair packets for a block.

/// The accepted probability that a block needs a retransmission despite its repair packets.
const FAILURE_MAX: f64 = 0.001;
/// More loss is unlikely to be random. Behind a policer, redundancy would only raise it.
const LOSS_MAX: f64 = 0.15;

/// Returns how many repair packets protect `packets` packets if each is lost with probability `loss`.
pub(crate) fn repair_packets(packets: u16, loss: f64) -> u16 {
    if loss > LOSS_MAX {
        return 0;
    }
    // The negative binomial distribution of the losses before `packets` packets have arrived.
    let mut exactly = (0..packets).fold(1.0, |all, _| all * (1.0 - loss));
    let (mut repairs, mut at_most) = (0, exactly);
    while at_most < 1.0 - FAILURE_MAX {
        exactly *= loss * f64::from(packets + repairs) / f64::from(repairs + 1);
        at_most += exactly;
        repairs += 1;
    }
    repairs
}
