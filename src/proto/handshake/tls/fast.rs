//! The fast handshake: the first SYN carries the ClientHello, which saves one round trip
//! (docs/spec/WIRE.md, "Fast handshake").
//!
//! ```text
//! SYN with ClientHello  ---->
//!                       <----  the server's TLS flight, then its SYNACK
//! Finished, data        ---->
//! ```
//!
//! The SYNACK comes last, so a client that has it but no flight knows at once that it must send the
//! ClientHello again. Nothing is negotiated.

use std::time::Duration;

use super::exchange::Exchange;
use super::flight::Flight;
use super::fragment::FRAGMENT_BYTES;
use super::new_exchange;
use crate::crypto::{Side, TAG_BYTES};
use crate::handshake::{Context, Local, Parameters};
use crate::limits::SYN_BYTES;
use crate::time::Time;
use crate::wire::{BASE_LEN, PacketNumber, TruncatedNumber};

/// The longest ClientHello in a SYN. Post-quantum key shares exceed it.
pub(crate) const HELLO_BYTES_MAX: usize = 2 * FRAGMENT_BYTES;
/// The most fragments that a client keeps before the SYNACK. A flight that fits the server's
/// amplification limit has at most four.
const FRAGMENTS_MAX: usize = 4;
/// If all SYNs arrived within this time, they are copies rather than retransmissions, and the
/// client's response still gives an RTT sample.
const COPIES_SPAN_MAX: Duration = Duration::from_millis(50);

/// A client's TLS state before the SYNACK.
#[derive(Debug)]
pub(in crate::handshake) struct Hello {
    exchange: Exchange,
    /// The server's latest fragments, oldest first.
    fragments: Vec<Early>,
}

/// A fragment that has arrived before the SYNACK.
#[derive(Debug)]
struct Early {
    at: Time,
    number: TruncatedNumber,
    id: u64,
    bytes: Box<[u8]>,
}

/// A server's state until the client proves that it receives packets at its address.
#[derive(Debug)]
pub(super) struct Unvalidated {
    cookie: Box<[u8]>,
    /// The bytes that may still be sent, after the space reserved for a SYNACK.
    credit: usize,
    /// The timestamp of the SYN that the next SYNACK echoes.
    syn_ack_due: Option<u32>,
    /// When the first SYN arrived, or `None` if a retransmission may have got the flight.
    syn_at: Option<Time>,
    is_retransmitted: bool,
    /// The session has yet to read the ClientHello.
    is_queued: bool,
    /// The timestamp and the length of a SYN whose response waits for that.
    unanswered: Option<(u32, usize)>,
}

/// The ID and the bytes of each fragment that has arrived before the SYNACK.
pub(super) type EarlyFragments = Vec<(u64, Box<[u8]>)>;

impl Hello {
    /// Returns `None` in plaintext, and after an error. That occurs again after the SYNACK, and is
    /// reported then.
    pub(in crate::handshake) fn new(local: &Local, cx: &Context<'_>) -> Option<Self> {
        Some(Hello {
            exchange: new_exchange(Side::Client, local, cx)?.ok()?,
            fragments: Vec::new(),
        })
    }

    /// Returns the ClientHello, if it fits a SYN.
    pub(in crate::handshake) fn bytes(&self) -> Option<Vec<u8>> {
        let fragments = self.exchange.flight.fragments();
        let hello = Vec::from_iter(fragments.flat_map(|(_, bytes)| bytes).copied());
        (hello.len() <= HELLO_BYTES_MAX).then_some(hello)
    }

    pub(in crate::handshake) fn keep_fragment(
        &mut self,
        at: Time,
        number: TruncatedNumber,
        id: u64,
        bytes: &[u8],
    ) {
        if bytes.len() > FRAGMENT_BYTES + TAG_BYTES {
            return;
        }
        self.fragments.retain(|it| it.id != id);
        if self.fragments.len() == FRAGMENTS_MAX {
            self.fragments.remove(0);
        }
        let bytes = bytes.into();
        self.fragments.push(Early {
            at,
            number,
            id,
            bytes,
        });
    }

    /// Returns the exchange, and the fragments from the server whose SYNACK has arrived `now`.
    ///
    /// A fragment that is older than the echoed SYN is dropped, because its handshake may have timed
    /// out since.
    pub(super) fn resume(self, now: Time, peer: &Parameters) -> (Exchange, EarlyFragments) {
        let is_current =
            |it: &Early| is_from(peer.first, it.number) && Some(now - it.at) <= peer.rtt;
        let fragments = self.fragments.into_iter().filter(is_current);
        (
            self.exchange,
            fragments.map(|it| (it.id, it.bytes)).collect(),
        )
    }
}

impl Unvalidated {
    /// Creates the state at the first SYN. `cookie` is for the SYNACK.
    pub(super) fn new(now: Time, cookie: Box<[u8]>) -> Self {
        Unvalidated {
            cookie,
            credit: 0,
            syn_ack_due: None,
            syn_at: Some(now),
            is_retransmitted: false,
            is_queued: true,
            unanswered: None,
        }
    }

    /// Answers a SYN of `len` bytes with a SYNACK, and with the flight if that fits in `len` too.
    pub(super) fn on_syn(&mut self, now: Time, clock: u32, len: usize, flight: &mut Flight) {
        self.is_retransmitted |= self
            .syn_at
            .is_some_and(|first| now - first > COPIES_SPAN_MAX);
        self.syn_at
            .take_if(|_| self.is_retransmitted && (self.is_queued || len > SYN_BYTES));
        // A client that has retransmitted its SYN gets a SYNACK even while its signature waits.
        if self.is_queued && self.syn_at.is_some() {
            self.unanswered.get_or_insert((clock, len));
            return;
        }
        (self.syn_ack_due, self.unanswered) = (Some(clock), None);
        self.credit = len.saturating_sub(SYN_BYTES);
        // Part of a flight is of no use: the client would repeat its ClientHello anyway.
        let packets = flight.fragments().map(|(_, bytes)| BASE_LEN + bytes.len());
        match packets.sum::<usize>() <= self.credit {
            true => flight.send_all(),
            false => self.credit = 0,
        }
    }

    /// Answers the SYN that has waited, now that the session has read its ClientHello.
    pub(super) fn on_signed(&mut self, now: Time, flight: &mut Flight) {
        self.is_queued = false;
        if let Some((clock, len)) = self.unanswered {
            self.on_syn(now, clock, len, flight);
        }
    }

    /// Takes the timestamp and the cookie of a SYNACK that is due.
    pub(super) fn take_syn_ack(&mut self) -> Option<(u32, &[u8])> {
        Some((self.syn_ack_due.take()?, &self.cookie))
    }

    /// Returns the RTT, when the client's response arrives with `cookie`. Another cookie is from a
    /// stateless SYNACK, whose SYN has overtaken the first.
    ///
    /// A small retransmitted SYN gets no flight. So a client that `has_flight` responds to the first.
    pub(super) fn round_trip(
        &self,
        now: Time,
        cookie: Option<&[u8]>,
        has_flight: bool,
    ) -> Option<Duration> {
        let is_to_first = cookie == Some(&self.cookie) && (has_flight || !self.is_retransmitted);
        self.syn_at.filter(|_| is_to_first).map(|at| now - at)
    }

    /// Takes the credit for a fragment of `len` bytes, or returns false.
    pub(super) fn spend(&mut self, len: usize) -> bool {
        let rest = self.credit.checked_sub(len + BASE_LEN);
        self.credit = rest.unwrap_or(self.credit);
        rest.is_some()
    }
}

/// Returns whether a fragment in the packet `number` is from the server whose initial number is
/// `first`. A retransmitted SYN can reach another server, or create a second connection there.
pub(super) fn is_from(first: PacketNumber, number: TruncatedNumber) -> bool {
    [first, first.plus(1)]
        .map(PacketNumber::truncate)
        .contains(&number)
}
