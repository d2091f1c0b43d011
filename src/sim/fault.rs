//! Network faults: loss models, corruption, ECN faults and filter decisions.

use std::net::SocketAddr;
use std::time::Duration;

use aqueduct_proto::time::Time;
use aqueduct_proto::wire::{self, Ecn, Packet};

use super::{HostId, Rng};

/// Where an ICMP error comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Rejecter {
    /// A router on the path.
    Router,
    /// The destination host, as if its port were closed.
    Host,
}

/// The loss model of a link.
#[derive(Clone, Debug, PartialEq)]
pub enum Loss {
    /// No loss.
    None,
    /// Independent (Bernoulli) loss with this probability.
    Random(f64),
    /// Gilbert-Elliott burst loss. The link may switch between a good and a bad state before each
    /// datagram.
    Bursts {
        /// Probability that a good link turns bad before a datagram.
        to_bad: f64,
        /// Probability that a bad link turns good before a datagram. This is the reciprocal of the
        /// mean length of a bad period.
        to_good: f64,
        /// Probability of loss while the link is in the good state.
        loss_in_good: f64,
        /// Probability of loss while the link is in the bad state.
        loss_in_bad: f64,
    },
    /// Loss of the datagrams with these indexes, counted from 0 in each direction.
    Numbered(Vec<u64>),
    /// Loss of every nth datagram, counting from 1.
    EveryNth(u64),
}

impl Loss {
    /// Creates a model that drops each datagram independently with this probability.
    pub fn random(probability: f64) -> Self {
        Loss::Random(probability)
    }

    /// Creates a model with burst loss. `mean` is the fraction of all datagrams that is lost, and
    /// `length` is the mean number of datagrams in a burst.
    pub fn bursts(mean: f64, length: f64) -> Self {
        let to_good = 1.0 / length.max(1.0);
        let to_bad = to_good * mean / (1.0 - mean).max(f64::EPSILON);
        Loss::Bursts {
            to_bad: to_bad.min(1.0),
            to_good,
            loss_in_good: 0.0,
            loss_in_bad: 1.0,
        }
    }

    /// Returns the long-run loss rate, or `None` if the model is a list of datagram indexes.
    pub fn mean(&self) -> Option<f64> {
        match *self {
            Loss::None => Some(0.0),
            Loss::Random(probability) => Some(probability),
            Loss::Bursts {
                to_bad,
                to_good,
                loss_in_good,
                loss_in_bad,
            } => {
                let bad = to_bad / (to_bad + to_good);
                Some(bad * loss_in_bad + (1.0 - bad) * loss_in_good)
            }
            Loss::EveryNth(_) | Loss::Numbered(_) => None,
        }
    }
}

/// The runtime state of a loss model.
#[derive(Debug, Default)]
pub(super) struct LossState {
    seen: u64,
    is_bad: bool,
}

impl LossState {
    /// Advances the model by one datagram, and returns whether that datagram is lost.
    pub(super) fn is_lost(&mut self, loss: &Loss, rng: &mut Rng) -> bool {
        let number = self.seen;
        self.seen += 1;
        match loss {
            Loss::None => false,
            Loss::Random(probability) => rng.chance(*probability),
            Loss::Bursts {
                to_bad,
                to_good,
                loss_in_good,
                loss_in_bad,
            } => {
                let switch = if self.is_bad { *to_good } else { *to_bad };
                self.is_bad ^= rng.chance(switch);
                rng.chance(if self.is_bad {
                    *loss_in_bad
                } else {
                    *loss_in_good
                })
            }
            Loss::Numbered(numbers) => numbers.contains(&number),
            Loss::EveryNth(n) => *n > 0 && self.seen.is_multiple_of(*n),
        }
    }
}

/// A way of corrupting a datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Corruption {
    /// Flips this many random bits. The same bit may be chosen more than once.
    FlipBits(u32),
    /// Truncates the datagram to a random length.
    Truncate,
    /// Appends 1 to 64 random bytes.
    Extend,
    /// Removes all bytes.
    Empty,
    /// Swaps the two halves of the datagram.
    SwapHalves,
}

impl Corruption {
    /// Picks a random kind of corruption, most often bit flips.
    pub fn random(rng: &mut Rng) -> Self {
        match rng.below(10) {
            0 => Corruption::Truncate,
            1 => Corruption::Extend,
            2 => Corruption::Empty,
            3 => Corruption::SwapHalves,
            _ => Corruption::FlipBits(rng.pick(&[1, 1, 1, 2, 3, 8])),
        }
    }

    /// Corrupts `bytes`. An empty datagram is left unchanged.
    pub fn apply(self, rng: &mut Rng, bytes: &mut Vec<u8>) {
        if bytes.is_empty() {
            return;
        }
        match self {
            Corruption::FlipBits(count) => {
                for _ in 0..count {
                    let at = rng.index(bytes.len());
                    bytes[at] ^= 1 << rng.below(8);
                }
            }
            Corruption::Truncate => bytes.truncate(rng.index(bytes.len())),
            Corruption::Extend => {
                let more = rng.between(1, 64);
                bytes.extend((0..more).map(|_| rng.next_u64().to_le_bytes()[0]));
            }
            Corruption::Empty => bytes.clear(),
            Corruption::SwapHalves => {
                let half = bytes.len() / 2;
                bytes.rotate_left(half);
            }
        }
    }
}

/// A way in which a middlebox mishandles ECN-capable datagrams (RFC 9000 s13.4.2).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EcnFault {
    /// Leaves the ECN field unchanged.
    None,
    /// Clears the ECN field.
    Bleach,
    /// Turns ECT(0) into ECT(1).
    Ect1,
    /// Marks every datagram with CE, even without congestion.
    Ce,
    /// Drops the datagram.
    Drop,
}

/// A datagram presented to a filter.
#[derive(Clone, Copy, Debug)]
pub struct Passing<'d> {
    /// The current virtual time.
    pub now: Time,
    /// The sending host.
    pub sender: HostId,
    /// The receiving host.
    pub receiver: HostId,
    /// The sender's address.
    pub from: SocketAddr,
    /// The receiver's address.
    pub to: SocketAddr,
    /// The number of datagrams that this filter saw before this one.
    pub index: u64,
    /// The ECN codepoint, or `None` for Not-ECT.
    pub ecn: Option<Ecn>,
    /// The datagram.
    pub bytes: &'d [u8],
}

impl<'d> Passing<'d> {
    /// Decodes the datagram as an aqueduct packet, or returns `None` if it is not one.
    pub fn packet(&self) -> Option<Packet<'d>> {
        wire::decode(self.bytes).ok()
    }
}

/// A filter's decision about a datagram.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fate {
    /// Forwards the datagram.
    Pass,
    /// Drops the datagram.
    Drop,
    /// Forwards the datagram with this many extra copies.
    Copies(u32),
    /// Forwards the datagram after a delay.
    Delay(Duration),
    /// Forwards these bytes instead of the datagram.
    Replace(Vec<u8>),
    /// Forwards the datagram with this ECN field.
    Remark(Option<Ecn>),
    /// Forwards the datagram and these additional ones, with the same source and destination.
    Inject(Vec<Vec<u8>>),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share_lost(loss: &Loss, count: u32) -> f64 {
        let mut rng = Rng::new(11, "loss");
        let mut state = LossState::default();
        let lost = (0..count).filter(|_| state.is_lost(loss, &mut rng)).count();
        f64::from(u32::try_from(lost).unwrap()) / f64::from(count)
    }

    #[test]
    fn random_loss_matches_configured_rate() {
        for mean in [0.001, 0.01, 0.1, 0.5] {
            let share = share_lost(&Loss::random(mean), 1_000_000);
            assert!((share / mean - 1.0).abs() < 0.1, "{share} for {mean}");
        }
    }

    #[test]
    fn burst_loss_rate_matches_gilbert_elliott_model() {
        let models = [
            Loss::bursts(0.05, 10.0),
            Loss::bursts(0.1, 200.0),
            Loss::Bursts {
                to_bad: 0.01,
                to_good: 0.2,
                loss_in_good: 0.001,
                loss_in_bad: 0.6,
            },
        ];
        for loss in models {
            let mean = loss.mean().expect("a closed form");
            let share = share_lost(&loss, 3_000_000);
            assert!(
                (share / mean - 1.0).abs() < 0.12,
                "{share} for {mean}: {loss:?}"
            );
        }
        assert!((Loss::bursts(0.05, 10.0).mean().expect("a closed form") - 0.05).abs() < 1e-9);
    }

    #[test]
    fn loss_bursts_have_configured_mean_length() {
        let loss = Loss::bursts(0.05, 10.0);
        let (mut rng, mut state) = (Rng::new(5, "length"), LossState::default());
        let (mut lost, mut bursts, mut before) = (0_u32, 0_u32, false);
        for _ in 0..1_000_000 {
            let now = state.is_lost(&loss, &mut rng);
            lost += u32::from(now);
            bursts += u32::from(now && !before);
            before = now;
        }
        let length = f64::from(lost) / f64::from(bursts);
        assert!((length - 10.0).abs() < 0.3, "mean length {length}");
    }

    #[test]
    fn deterministic_loss_drops_only_selected_datagrams() {
        let mut rng = Rng::new(1, "named");
        let mut lost = |loss: Loss| -> Vec<u64> {
            let mut state = LossState::default();
            (0..10).filter(|_| state.is_lost(&loss, &mut rng)).collect()
        };
        assert_eq!(lost(Loss::Numbered(vec![0, 3, 9])), [0, 3, 9]);
        assert_eq!(lost(Loss::EveryNth(4)), [3, 7]);
        assert_eq!(lost(Loss::None), [0_u64; 0]);
    }

    #[test]
    fn each_corruption_kind_has_its_documented_effect() {
        let mut rng = Rng::new(2, "damage");
        let whole: Vec<u8> = (0..100).collect();
        for _ in 0..1_000 {
            let mut bytes = whole.clone();
            let kind = Corruption::random(&mut rng);
            kind.apply(&mut rng, &mut bytes);
            match kind {
                Corruption::FlipBits(_) => assert_eq!(bytes.len(), 100),
                Corruption::Truncate => assert!(bytes.len() < 100 && whole.starts_with(&bytes)),
                Corruption::Extend => assert!(bytes.len() > 100 && bytes.starts_with(&whole)),
                Corruption::Empty => assert!(bytes.is_empty()),
                Corruption::SwapHalves => assert_eq!(bytes[..50], whole[50..]),
            }
        }
    }
}
