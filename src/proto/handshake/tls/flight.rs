//! Decides which of this side's TLS fragments to send (docs/spec/WIRE.md, "Retransmitting
//! fragments").
//!
//! Only the client has a timer. A few fragments are simply repeated. More, or any after a long RTT,
//! are repeated only once they are known to be lost, because they may still be in a queue:
//!
//! ```text
//! status, round 0                         ---->      after a timeout
//!                                         <----      status, round 0
//! lost fragments; status, round 1, loss   ---->
//!                                         <----      lost fragments; status, round 1
//! ```
//!
//! A status follows the fragments of its round. So once the server has echoed the round, whatever
//! is still missing in either direction is lost.

use std::borrow::Cow;

use super::fragment::{ENCRYPTED, FragmentId, Status};
use crate::crypto::Side;

/// The most fragments that are repeated without proof of their loss. They are one full packet's worth.
const UNPROVEN_MAX: usize = 3;
/// The most lost fragments that are retransmitted in one round trip.
const ROUND_MAX: usize = 4;
/// The most times that the peer can make this side retransmit a fragment.
const RESPONSES_MAX: u8 = 32;

#[derive(Debug)]
pub(super) struct Flight {
    side: Side,
    fragments: Vec<Outgoing>,
    /// The positions in `fragments` of the current transmission, of which `sent` have left.
    burst: Vec<usize>,
    sent: usize,
    /// The most fragments that this flight repeats without proof of their loss.
    unproven_max: usize,
    is_status_due: bool,
    reports_loss: bool,
    round: u8,
    /// A client starts another round only after progress or a timeout.
    may_start_round: bool,
}

#[derive(Debug)]
struct Outgoing {
    id: FragmentId,
    bytes: Box<[u8]>,
    is_acked: bool,
    responses: u8,
}

impl Flight {
    pub(super) fn new(side: Side) -> Self {
        Flight {
            side,
            fragments: Vec::new(),
            burst: Vec::new(),
            sent: 0,
            unproven_max: UNPROVEN_MAX,
            is_status_due: false,
            reports_loss: false,
            round: 0,
            may_start_round: true,
        }
    }

    pub(super) fn repeat_only_lost(&mut self) {
        self.unproven_max = 0;
    }

    pub(super) fn fragments(&self) -> impl Iterator<Item = (FragmentId, &[u8])> {
        self.fragments.iter().map(|it| (it.id, &*it.bytes))
    }

    /// Adds a fragment, which is due at once.
    pub(super) fn push(&mut self, (id, bytes): (FragmentId, Box<[u8]>)) {
        self.fragments.push(Outgoing {
            id,
            bytes,
            is_acked: false,
            responses: 0,
        });
        self.send([self.fragments.len() - 1]);
        self.is_status_due |= self.fragments.len() > UNPROVEN_MAX;
    }

    /// Drops all fragments, because the peer has shown that it has read them.
    pub(super) fn clear(&mut self) {
        (self.fragments, self.burst, self.sent, self.is_status_due) = Default::default();
    }

    /// Begins a client's round, so that it ignores each status that was sent earlier.
    pub(super) fn start_round(&mut self) {
        self.round = self.round.wrapping_add(1);
    }

    /// Returns the length of the payload that [`Flight::take_next`] would return.
    pub(super) fn next_len(&self) -> Option<usize> {
        let fragment = self
            .burst
            .get(self.sent)
            .map(|at| self.fragments[*at].bytes.len());
        fragment.or(self.is_status_due.then_some(Status::BYTES))
    }

    /// Returns the ID and the payload of the next packet. `held` is for a status.
    pub(super) fn take_next(&mut self, held: u128) -> Option<(u64, Cow<'_, [u8]>)> {
        self.next_len()?;
        if let Some(at) = self.burst.get(self.sent) {
            let fragment = &self.fragments[*at];
            self.sent += 1;
            return Some((fragment.id.to_wire(), Cow::Borrowed(&fragment.bytes)));
        }
        self.is_status_due = false;
        let status = Status {
            round: self.round,
            reports_loss: std::mem::take(&mut self.reports_loss),
            sent: u8::try_from(self.fragments.len()).unwrap_or(u8::MAX),
            held,
        };
        Some((Status::ID, status.encode().into()))
    }

    /// Sends the current transmission once more, and returns true, if all its fragments have left.
    pub(super) fn copy_burst(&mut self) -> bool {
        let is_sent = self.sent == self.burst.len();
        if is_sent {
            self.sent = 0;
        }
        is_sent
    }

    pub(super) fn send_all(&mut self) {
        self.send(0..self.fragments.len());
        (self.is_status_due, self.may_start_round) = (self.needs_status(), true);
    }

    /// Returns whether the fragments that are due would complete the peer's copy.
    pub(super) fn is_rest_due(&self) -> bool {
        self.missing()
            .all(|it| self.burst[self.sent..].contains(&it))
    }

    /// Records a new fragment from the peer.
    pub(super) fn on_progress(&mut self) {
        self.may_start_round = true;
    }

    /// Handles the timer of a client.
    pub(super) fn on_timeout(&mut self) {
        self.send(self.unproven());
        (self.is_status_due, self.may_start_round) = (self.needs_status(), true);
    }

    /// Answers a client that has repeated its first fragment.
    pub(super) fn on_repetition(&mut self) {
        self.respond(self.unproven());
        self.is_status_due |= self.needs_status();
    }

    /// Handles the peer's status, while this side has received `held`. Returns true if a client
    /// has started another round.
    pub(super) fn on_status(&mut self, status: Status, held: u128) -> bool {
        if self.side == Side::Client && status.round != self.round {
            return false;
        }
        for fragment in &mut self.fragments {
            let was_acked =
                std::mem::replace(&mut fragment.is_acked, status.held & fragment.id.bit() != 0);
            self.may_start_round |= fragment.is_acked && !was_acked;
        }
        let lost = Vec::from_iter(self.missing().take(ROUND_MAX));
        if self.side == Side::Server {
            self.respond(if status.reports_loss {
                lost
            } else {
                self.unproven()
            });
            (self.round, self.is_status_due) = (status.round, true);
            return false;
        }
        let has_loss = !lost.is_empty() || held.count_ones() < status.sent.into();
        let starts = has_loss && std::mem::take(&mut self.may_start_round);
        if starts {
            self.start_round();
            self.respond(lost);
            (self.is_status_due, self.reports_loss) = (true, true);
        }
        starts
    }

    /// Returns false if a small flight is due as a whole, and so gets a response by itself.
    fn needs_status(&self) -> bool {
        let count = self.fragments.len();
        let is_whole = (1..=UNPROVEN_MAX).contains(&count) && self.burst.len() - self.sent == count;
        // A client that still expects fragments needs the server to know its round.
        let is_last = self
            .fragments
            .last()
            .is_some_and(|it| it.id.level() == ENCRYPTED);
        !(is_whole && (self.round == 0 || is_last))
    }

    fn missing(&self) -> impl Iterator<Item = usize> {
        (0..self.fragments.len()).filter(|at| !self.fragments[*at].is_acked)
    }

    /// Returns the fragments to repeat while it is not known whether they are lost.
    fn unproven(&self) -> Vec<usize> {
        let repeats = self.missing().count() <= self.unproven_max;
        self.missing().filter(|_| repeats).collect()
    }

    /// Sends fragments at the peer's request.
    fn respond(&mut self, mut positions: Vec<usize>) {
        positions.retain(|at| {
            let responses = &mut self.fragments[*at].responses;
            *responses = responses.saturating_add(1);
            *responses <= RESPONSES_MAX
        });
        self.send(positions);
    }

    fn send(&mut self, positions: impl IntoIterator<Item = usize>) {
        self.burst.drain(..std::mem::take(&mut self.sent));
        self.burst.extend(positions);
        self.burst.sort_unstable();
        self.burst.dedup();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a flight of ten fragments that have been sent once.
    fn flight(side: Side) -> Flight {
        let mut flight = Flight::new(side);
        (0..10).for_each(|it| flight.push((FragmentId::clear(it), [it].into())));
        assert_eq!(sent(&mut flight).len(), 11);
        flight
    }

    fn sent(flight: &mut Flight) -> Vec<u64> {
        std::iter::from_fn(|| Some(flight.take_next(0)?.0)).collect()
    }

    fn answer(flight: &mut Flight, round: u8, held: u128) -> Vec<u64> {
        flight.on_status(
            Status {
                round,
                reports_loss: true,
                sent: 0,
                held,
            },
            0,
        );
        sent(flight)
    }

    #[test]
    fn client_retransmits_only_what_is_known_to_be_lost() {
        let mut client = flight(Side::Client);
        client.on_timeout();
        assert_eq!(sent(&mut client), [Status::ID]);
        assert_eq!(answer(&mut client, 0, 0b101), [1, 3, 4, 5, Status::ID]);
        assert!(
            answer(&mut client, 0, 0b101).is_empty(),
            "the status is old"
        );
        assert!(
            answer(&mut client, 1, 0b101).is_empty(),
            "the round has delivered nothing"
        );
        assert_eq!(answer(&mut client, 1, 0xff), [8, 9, Status::ID]);
    }

    #[test]
    fn forged_status_is_corrected_after_a_timeout() {
        let mut client = flight(Side::Client);
        assert!(answer(&mut client, 0, u128::MAX).is_empty());
        client.on_timeout();
        assert_eq!(sent(&mut client), [Status::ID]);
        assert_eq!(answer(&mut client, 0, 0x1ff), [9, Status::ID]);
    }

    #[test]
    fn peer_can_request_each_fragment_only_32_times() {
        let mut server = flight(Side::Server);
        let responses = (0..1_000).flat_map(|_| answer(&mut server, 0, 0));
        assert_eq!(responses.filter(|it| *it == 0).count(), 32);
    }
}
