//! Encryption, key updates and replay protection after the handshake.
//!
//! The nonce is a counter of encrypted datagrams. Unlike a packet number, a counter value is never
//! reused after a failed send. The counter also selects the key, so a key update needs no signal to
//! the peer and no response.
//!
//! Each key is assigned a fixed range of counter values, called its *span*. The receiver derives a
//! few keys in advance, and a span is so long that no outage uses up all of those keys.
//!
//! A key's *lifetime* is the number of datagrams after which the sender wants a new key. If the
//! lifetime is shorter than the span, the sender changes keys by skipping the rest of the span. It
//! skips only once the peer has acknowledged a packet encrypted with the current key (RFC 9001
//! s6.1).

use std::collections::VecDeque;

use crate::crypto::{Key, Keys};
use crate::error::SecureError;
use crate::wire::{PacketNumber, sealed};

/// A datagram is accepted only if its nonce counter is within this distance of the highest counter
/// accepted so far. Older datagrams count as lost.
const REPLAY_WINDOW: u64 = 4_096;
const WORD_BITS: u64 = 64;
const WORDS: usize = 65;
/// The most keys that a receiver derives beyond its current key. It needs them if all packets
/// encrypted with several consecutive keys were lost.
const KEYS_AHEAD_MAX: u64 = 8;
/// The valid range of two settings, both given as base-2 logarithms:
///
/// - A key's lifetime: the number of datagrams after which a key update is due.
/// - A key's span: the number of nonce counter values reserved for the key. It is at least as large
///   as the lifetime.
const LIFE_LOG2: std::ops::RangeInclusive<u8> = 6..=30;
/// This side reserves at least 2^20 nonce counter values for each key, and announces the number to
/// the peer. The peer can then still derive the right key after 2^23 consecutive datagrams are
/// lost. The number is safe, because every cipher in RFC 9001 s6.6 allows 2^23 packets per key.
const SPAN_LOG2_MIN: u8 = 20;

#[derive(Debug)]
pub(super) struct Protection {
    local: Box<dyn Key>,
    /// The base-2 logarithm of the number of datagrams after which a key update is due.
    local_life_log2: u8,
    /// The nonce counter of the next datagram to encrypt.
    sealed: u64,
    /// The first packet number sent with the current key. It becomes `None` once the peer
    /// acknowledges any packet sent with that key.
    unacked_from: Option<PacketNumber>,
    /// The keys that decrypt the peer's packets: the previous key, the current key, and any keys
    /// derived in advance. Keys are numbered consecutively, and `oldest` is the number of the first
    /// entry.
    remote: VecDeque<Box<dyn Key>>,
    oldest: u64,
    remote_span_log2: u8,
    window: ReplayWindow,
    /// The replay window for the peer's previous key. It is separate from `window`, because a key
    /// update may skip many nonce counter values. Late packets with the previous key would then be
    /// too old for `window`.
    previous_window: Option<Box<ReplayWindow>>,
    forgeries_left: u64,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Refusal {
    Replayed,
    Forged,
    /// So many packets have failed authentication that the cipher's integrity limit is reached. A
    /// further forgery might succeed.
    TooManyForged,
}

/// Returns how many nonce counter values to reserve for each key, given the number of datagrams
/// after which a key update is due. The argument and the result are base-2 logarithms.
pub(crate) fn span_log2(life_log2: u8) -> u8 {
    life_log2.max(SPAN_LOG2_MIN)
}

impl Protection {
    /// Creates the state. `local` is the number of datagrams after which this side updates its key.
    /// `remote` is the number of nonce counter values that the peer reserves for each of its keys.
    /// Both are base-2 logarithms.
    pub(super) fn new(keys: Keys, [local, remote]: [u8; 2]) -> Result<Self, SecureError> {
        let is_safe =
            |log2| LIFE_LOG2.contains(&log2) && (1 << log2) <= keys.local.confidentiality_limit();
        if ![local, span_log2(local), remote].into_iter().all(is_safe) {
            return Err(SecureError::Failed(
                "the key lifetime does not suit the cipher".into(),
            ));
        }
        Ok(Protection {
            forgeries_left: keys.remote.integrity_limit(),
            local: keys.local,
            local_life_log2: local,
            sealed: 0,
            unacked_from: None,
            remote: VecDeque::from([keys.remote]),
            oldest: 0,
            remote_span_log2: remote,
            window: ReplayWindow {
                next: 0,
                words: [0; WORDS],
            },
            previous_window: None,
        })
    }

    /// Encrypts a datagram in place. Returns `None` if encryption failed, in which case the
    /// datagram must not be sent.
    ///
    /// `next_number` must be above the numbers of all packets encrypted so far.
    pub(super) fn seal(&mut self, datagram: &mut [u8], next_number: PacketNumber) -> Option<()> {
        if self.unacked_from.is_none() && self.used() >= self.life() {
            self.sealed = self.sealed.checked_next_multiple_of(self.span())?;
        }
        let counter = self.sealed;
        if self.used() == 0 {
            if counter > 0 {
                self.local = self.local.next()?;
            }
            self.unacked_from = Some(next_number);
        }
        self.sealed = counter.checked_add(1)?;
        sealed::seal(datagram, &*self.local, counter).then_some(())
    }

    /// Returns whether the peer has yet to acknowledge any packet encrypted with the current key.
    pub(super) fn awaits_ack(&self) -> bool {
        self.unacked_from.is_some()
    }

    /// Returns whether a key update is due but must wait for an ACK.
    ///
    /// So that the caller reacts only occasionally, this is true just once per key lifetime: when
    /// the number of datagrams encrypted with the current key is an exact multiple of the lifetime.
    pub(super) fn is_update_blocked(&self) -> bool {
        self.awaits_ack() && self.used() > 0 && self.used() & (self.life() - 1) == 0
    }

    pub(super) fn on_acked(&mut self, largest: PacketNumber) {
        self.unacked_from.take_if(|from| largest >= *from);
    }

    fn life(&self) -> u64 {
        1 << self.local_life_log2
    }

    fn span(&self) -> u64 {
        1 << span_log2(self.local_life_log2)
    }

    /// Returns how many nonce counter values have been used with the current key.
    fn used(&self) -> u64 {
        self.sealed & (self.span() - 1)
    }

    pub(super) fn open(&mut self, datagram: &mut [u8]) -> Result<(), Refusal> {
        let counter = sealed::counter(datagram).ok_or(Refusal::Forged)?;
        let counter = counter.expand(PacketNumber::new(self.window.next)).get();
        let generation = counter >> self.remote_span_log2;
        if !self.window_of(generation).is_new(counter) {
            return Err(Refusal::Replayed);
        }
        if !sealed::open(datagram, self.remote_key(generation)?, counter) {
            self.forgeries_left = self.forgeries_left.saturating_sub(1);
            return Err(match self.forgeries_left {
                0 => Refusal::TooManyForged,
                _ => Refusal::Forged,
            });
        }
        if generation > self.remote_generation() {
            self.previous_window = Some(Box::new(self.window.clone()));
        }
        self.window_of(generation).insert(counter);
        while self.oldest + 1 < generation {
            self.remote.pop_front();
            self.oldest += 1;
        }
        Ok(())
    }

    /// Returns the generation (sequence number) of the peer's current key. The highest nonce
    /// counter accepted from the peer determines it.
    fn remote_generation(&self) -> u64 {
        self.window.next.saturating_sub(1) >> self.remote_span_log2
    }

    fn window_of(&mut self, generation: u64) -> &mut ReplayWindow {
        let is_earlier = generation < self.remote_generation();
        match &mut self.previous_window {
            Some(previous) if is_earlier => previous,
            _ => &mut self.window,
        }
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

/// The nonce counters of recently accepted datagrams, kept to reject replays (RFC 6479).
#[derive(Clone, Debug)]
struct ReplayWindow {
    /// One more than the highest counter accepted.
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
    fn replay_window_matches_reference_set() {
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

    const SPAN: u64 = 1 << SPAN_LOG2_MIN;

    /// A fake key that uses its generation number as the authentication tag.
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
            SPAN
        }

        fn integrity_limit(&self) -> u64 {
            3
        }
    }

    fn protection(logarithms: [u8; 2]) -> Result<Protection, SecureError> {
        let (local, remote) = (Box::new(Numbered(0)), Box::new(Numbered(0)));
        Protection::new(Keys { local, remote }, logarithms)
    }

    /// Encrypts a packet with the packet number `number`. The last byte of the result is the
    /// generation number of the key that was used.
    fn seal(sender: &mut Protection, number: u64) -> [u8; 48] {
        let (mut datagram, next_number) = ([0; 48], PacketNumber::new(number + 1));
        sender.seal(&mut datagram, next_number).unwrap();
        datagram
    }

    #[test]
    fn keys_stay_within_the_limits_of_their_cipher() {
        for logarithms in [[21, 6], [6, 21], [5, 6], [6, 5]] {
            assert!(protection(logarithms).is_err(), "{logarithms:?}");
        }
        let mut sender = protection([6, 6]).unwrap();
        for number in 0..SPAN + 100 {
            assert_eq!(u64::from(seal(&mut sender, number)[47]), number / SPAN);
        }
    }

    #[test]
    fn early_key_update_waits_for_an_ack() {
        let mut sender = protection([6, 6]).unwrap();
        assert!((0..200).all(|number| seal(&mut sender, number)[47] == 0));
        sender.on_acked(PacketNumber::new(10));
        assert!((200..300).all(|number| seal(&mut sender, number)[47] == 1));
        sender.on_acked(PacketNumber::new(199));
        assert_eq!(seal(&mut sender, 300)[47], 1);
        sender.on_acked(PacketNumber::new(201));
        assert_eq!(seal(&mut sender, 301)[47], 2);
        sender.on_acked(PacketNumber::new(302));
        assert!((302..365).all(|number| seal(&mut sender, number)[47] == 2));
        assert_eq!(seal(&mut sender, 365)[47], 3);
    }

    #[test]
    fn packets_reordered_across_key_update_are_accepted_once() {
        let [mut sender, mut receiver] = [(); 2].map(|()| protection([6, SPAN_LOG2_MIN]).unwrap());
        let acked = |number| {
            sender.on_acked(PacketNumber::new(number));
            seal(&mut sender, number)
        };
        let datagrams: Vec<_> = (0..300).map(acked).collect();
        let mut open = |number: usize| receiver.open(&mut datagrams[number].clone());
        for fresh in [&[60, 64, 62, 66, 61][..], &[200, 130, 199]] {
            assert!(fresh.iter().all(|it| open(*it) == Ok(())));
            assert!(fresh.iter().all(|it| open(*it) == Err(Refusal::Replayed)));
        }
        assert_eq!(
            [open(66), open(67)],
            [(); 2].map(|()| Err(Refusal::Replayed))
        );
    }

    #[test]
    fn peer_may_announce_few_nonces_per_key() {
        let mut receiver = protection([6, 6]).unwrap();
        let mut datagrams = vec![[0; 48]; 2_000];
        for (counter, datagram) in (0..).zip(&mut datagrams) {
            let key = Numbered(u8::try_from(counter / 64).unwrap());
            assert!(sealed::seal(datagram, &key, counter));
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
