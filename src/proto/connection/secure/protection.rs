//! Encryption, key updates and replay protection after the handshake.
//!
//! The nonce is a counter of sealed datagrams. Unlike a packet number, it is never taken back when
//! a send fails. The counter also selects the key, so an update needs no signal and no response.

use std::collections::VecDeque;

use crate::crypto::{Key, Keys};
use crate::error::SecureError;
use crate::wire::{PacketNumber, sealed};

/// How many datagrams may overtake one that is still accepted. Older ones count as lost.
const REPLAY_WINDOW: u64 = 4_096;
const WORD_BITS: u64 = 64;
const WORDS: usize = 65;
/// Keys that are derived ahead, in case all packets of several keys were lost.
const KEYS_AHEAD_MAX: u64 = 8;
/// The lifetimes that a peer may announce, as logarithms.
const LIFE_LOG2: std::ops::RangeInclusive<u8> = 6..=30;

#[derive(Debug)]
pub(super) struct Protection {
    local: Box<dyn Key>,
    local_life_log2: u8,
    /// The number of datagrams sealed so far.
    sealed: u64,
    /// The keys from generation `oldest` on: the previous, the current, and any derived ahead.
    remote: VecDeque<Box<dyn Key>>,
    oldest: u64,
    remote_life_log2: u8,
    window: ReplayWindow,
    forgeries_left: u64,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Refusal {
    Replayed,
    Forged,
    /// So many were forged that another attempt might succeed.
    TooManyForged,
}

impl Protection {
    /// Takes the key lifetimes of this side and the peer.
    pub(super) fn new(keys: Keys, [local, remote]: [u8; 2]) -> Result<Self, SecureError> {
        let is_safe =
            |log2| LIFE_LOG2.contains(&log2) && (1 << log2) <= keys.local.confidentiality_limit();
        if !is_safe(local) || !is_safe(remote) {
            return Err(SecureError::Failed(
                "the key lifetime does not suit the cipher".into(),
            ));
        }
        Ok(Protection {
            forgeries_left: keys.remote.integrity_limit(),
            local: keys.local,
            local_life_log2: local,
            sealed: 0,
            remote: VecDeque::from([keys.remote]),
            oldest: 0,
            remote_life_log2: remote,
            window: ReplayWindow {
                next: 0,
                words: [0; WORDS],
            },
        })
    }

    /// Returns `None` if the datagram could not be encrypted, and must not be sent.
    pub(super) fn seal(&mut self, datagram: &mut [u8]) -> Option<()> {
        let counter = self.sealed;
        if counter > 0 && counter.trailing_zeros() >= self.local_life_log2.into() {
            self.local = self.local.next()?;
        }
        self.sealed = counter.checked_add(1)?;
        sealed::seal(datagram, &*self.local, counter).then_some(())
    }

    pub(super) fn open(&mut self, datagram: &mut [u8]) -> Result<(), Refusal> {
        let counter = sealed::counter(datagram).ok_or(Refusal::Forged)?;
        let counter = counter.expand(PacketNumber::new(self.window.next)).get();
        if !self.window.is_new(counter) {
            return Err(Refusal::Replayed);
        }
        let generation = counter >> self.remote_life_log2;
        if !sealed::open(datagram, self.remote_key(generation)?, counter) {
            self.forgeries_left = self.forgeries_left.saturating_sub(1);
            return Err(match self.forgeries_left {
                0 => Refusal::TooManyForged,
                _ => Refusal::Forged,
            });
        }
        self.window.insert(counter);
        while self.oldest + 1 < generation {
            self.remote.pop_front();
            self.oldest += 1;
        }
        Ok(())
    }

    fn remote_key(&mut self, generation: u64) -> Result<&dyn Key, Refusal> {
        let position = generation
            .checked_sub(self.oldest)
            .ok_or(Refusal::Replayed)?;
        let position = usize::try_from(position)
            .ok()
            .filter(|_| position <= 1 + KEYS_AHEAD_MAX);
        let position = position.ok_or(Refusal::Forged)?;
        while self.remote.len() <= position {
            let next = self.remote.back().and_then(|key| key.next());
            self.remote.push_back(next.ok_or(Refusal::Forged)?);
        }
        Ok(&*self.remote[position])
    }
}

/// The counters that were accepted recently (RFC 6479).
#[derive(Debug)]
struct ReplayWindow {
    /// One more than the highest.
    next: u64,
    words: [u64; WORDS],
}

impl ReplayWindow {
    fn is_new(&self, counter: u64) -> bool {
        let is_unset = || self.words[slot(counter / WORD_BITS)] >> (counter % WORD_BITS) & 1 == 0;
        counter >= self.next || (self.next - counter <= REPLAY_WINDOW && is_unset())
    }

    fn insert(&mut self, counter: u64) {
        let entered = self.next.div_ceil(WORD_BITS)..=counter / WORD_BITS;
        entered
            .take(WORDS)
            .for_each(|word| self.words[slot(word)] = 0);
        self.words[slot(counter / WORD_BITS)] |= 1 << (counter % WORD_BITS);
        self.next = self.next.max(counter + 1);
    }
}

fn slot(word: u64) -> usize {
    usize::try_from(word % (REPLAY_WINDOW / WORD_BITS + 1)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use aqueduct_testkit::random::Random;

    use super::*;

    #[test]
    fn the_replay_window_agrees_with_a_set_of_all_counters() {
        let mut random = Random::new(1);
        let (mut window, mut seen) = (
            ReplayWindow {
                next: 0,
                words: [0; WORDS],
            },
            BTreeSet::new(),
        );
        for _ in 0..200_000 {
            let reach = [8, 8, 8, 300, 5_000][random.below(5)];
            let ahead = if random.happens(0.02) { reach } else { 3 };
            let counter = (window.next + ahead).saturating_sub(random.next() % (2 * reach));
            let is_new = !seen.contains(&counter) && counter + REPLAY_WINDOW >= window.next;
            assert_eq!(
                window.is_new(counter),
                is_new,
                "{counter} before {}",
                window.next
            );
            if is_new {
                window.insert(counter);
                seen.insert(counter);
            }
        }
    }

    /// Its tag is its generation.
    #[derive(Debug)]
    struct Numbered(u8);

    impl Key for Numbered {
        fn seal(&self, _: u64, _: &[u8], body: &mut [u8]) -> bool {
            body.fill(self.0);
            true
        }

        fn open(&self, _: u64, _: &[u8], body: &mut [u8]) -> bool {
            body[0] == self.0
        }

        fn next(&self) -> Option<Box<dyn Key>> {
            Some(Box::new(Numbered(self.0 + 1)))
        }

        fn confidentiality_limit(&self) -> u64 {
            64
        }

        fn integrity_limit(&self) -> u64 {
            3
        }
    }

    fn protection(life_log2: u8) -> Result<Protection, SecureError> {
        let (local, remote) = (Box::new(Numbered(0)), Box::new(Numbered(0)));
        Protection::new(Keys { local, remote }, [life_log2; 2])
    }

    #[test]
    fn keys_stay_within_the_limits_of_their_cipher() {
        assert!(protection(7).is_err());
        let (mut sender, mut receiver) = (protection(6).unwrap(), protection(6).unwrap());
        let mut datagrams = vec![[0; 48]; 2_000];
        for (counter, datagram) in datagrams.iter_mut().enumerate() {
            sender.seal(datagram).unwrap();
            assert_eq!(usize::from(datagram[47]), counter / 64);
        }
        let mut open = |counter: usize| receiver.open(&mut datagrams[counter].clone());
        assert_eq!([open(300), open(200), open(301)], [Ok(()), Ok(()), Ok(())]);
        assert_eq!(
            [open(300), open(100)],
            [Err(Refusal::Replayed), Err(Refusal::Replayed)]
        );
        assert_eq!(open(1_999), Err(Refusal::Forged));
        assert_eq!(receiver.remote.len(), 2);

        datagrams[400][32] ^= 1;
        let refusals = [(); 3].map(|()| receiver.open(&mut datagrams[400]).unwrap_err());
        assert_eq!(
            refusals,
            [Refusal::Forged, Refusal::Forged, Refusal::TooManyForged]
        );
    }
}
