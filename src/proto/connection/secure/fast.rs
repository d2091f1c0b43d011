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
use super::fragment::{FRAGMENT_BYTES, FragmentId};
use crate::connection::Connection;
use crate::crypto::{Side, TAG_BYTES};
use crate::limits::SYN_BYTES;
use crate::time::Time;
use crate::wire::{BASE_LEN, Batch, Kind, Options, PacketBuilder, PacketNumber, TruncatedNumber};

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
pub(super) struct Hello {
    exchange: Exchange,
    /// The server's fragments, each with the number of its packet.
    fragments: Vec<(TruncatedNumber, u64, Box<[u8]>)>,
}

/// A server's state until the client proves that it receives packets at its address.
#[derive(Debug)]
pub(super) struct Unvalidated {
    cookie: Box<[u8]>,
    /// The bytes that may still be sent, after the space reserved for a SYNACK.
    credit: usize,
    /// The timestamp of the SYN that the next SYNACK echoes.
    syn_ack_due: Option<u32>,
    /// When the first SYN arrived, or `None` if the client has retransmitted it.
    syn_at: Option<Time>,
    /// The session has yet to read the ClientHello.
    is_queued: bool,
    /// The timestamp and the length of a SYN whose response waits for that.
    unanswered: Option<(u32, usize)>,
}

impl Unvalidated {
    /// Returns the RTT, when the client's response arrives with `cookie`. Another cookie is from a
    /// stateless SYNACK, whose SYN has overtaken the first.
    pub(super) fn round_trip(&self, now: Time, cookie: Option<&[u8]>) -> Option<Duration> {
        let sent_at = self.syn_at.filter(|_| cookie == Some(&self.cookie));
        sent_at.map(|at| now - at)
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

impl Connection {
    /// Returns the ClientHello to put in a SYN, if this connection should send one.
    pub(in crate::connection) fn client_hello(&mut self) -> Option<Vec<u8>> {
        if !self.config.fast_handshake() || self.rendezvous.is_some() {
            return None;
        }
        if self.secure.as_ref()?.hello.is_none() {
            // An error occurs again after the SYNACK, and is reported then.
            let exchange = self.new_exchange(Side::Client)?.ok()?;
            let fragments = Vec::new();
            self.secure.as_mut()?.hello = Some(Box::new(Hello {
                exchange,
                fragments,
            }));
        }
        let flight = &self.secure.as_ref()?.hello.as_ref()?.exchange.flight;
        let hello = Vec::from_iter(flight.fragments().flat_map(|(_, bytes)| bytes).copied());
        (hello.len() <= HELLO_BYTES_MAX).then_some(hello)
    }

    /// Drops the fragments whose SYNACK was lost. Their handshake may have timed out since.
    pub(in crate::connection) fn forget_early_fragments(&mut self) {
        if let Some(hello) = self.secure.as_mut().and_then(|it| it.hello.as_mut()) {
            hello.fragments.clear();
        }
    }

    /// Keeps a fragment that arrives before the SYNACK.
    pub(super) fn keep_early_fragment(&mut self, number: TruncatedNumber, id: u64, bytes: &[u8]) {
        if let Some(hello) = self.secure.as_mut().and_then(|it| it.hello.as_mut()) {
            let is_new = hello.fragments.iter().all(|it| it.1 != id);
            let fits = bytes.len() <= FRAGMENT_BYTES + TAG_BYTES;
            if is_new && fits && hello.fragments.len() < FRAGMENTS_MAX {
                hello.fragments.push((number, id, bytes.into()));
            }
        }
    }

    /// Continues the exchange that the SYN began, now that the SYNACK with the number `first` has
    /// arrived. Returns `None` if there is no such exchange.
    pub(super) fn resume_exchange(&mut self, now: Time, first: PacketNumber) -> Option<()> {
        let hello = self.secure.as_mut()?.hello.take()?;
        self.handshaking()?.set_exchange(hello.exchange);
        for (number, id, bytes) in hello.fragments {
            if is_from(first, number) {
                self.on_fragment(now, id, &bytes);
            }
        }
        Some(())
    }

    /// Starts the exchange of a server whose client has sent `hello` in its SYN. `cookie` is for
    /// the SYNACK. Pass the SYN to [`Connection::handle_packet`] next.
    pub(crate) fn accept_hello(
        &mut self,
        now: Time,
        hello: &[u8],
        cookie: Box<[u8]>,
    ) -> Option<()> {
        let exchange = self.handshaking()?.exchange.as_ref();
        let is_queued = exchange.is_some_and(Exchange::is_deferred);
        self.handshaking()?.unvalidated = Some(Unvalidated {
            cookie,
            credit: 0,
            syn_ack_due: None,
            syn_at: Some(now),
            is_queued,
            unanswered: None,
        });
        for (index, bytes) in (0..).zip(hello.chunks(FRAGMENT_BYTES)) {
            self.on_fragment(now, FragmentId::clear(index).to_wire(), bytes);
        }
        Some(())
    }

    /// Answers a SYN of `len` bytes with a SYNACK, and with the flight if that fits in `len` too.
    pub(super) fn on_fast_syn(&mut self, now: Time, clock: u32, len: usize) -> Option<()> {
        let handshaking = self.handshaking()?;
        let unvalidated = handshaking.unvalidated.as_mut()?;
        let exchange = handshaking.exchange.as_mut()?;
        unvalidated
            .syn_at
            .take_if(|first| now - *first > COPIES_SPAN_MAX);
        // A client that has retransmitted its SYN gets a SYNACK even while its signature waits.
        if unvalidated.is_queued && unvalidated.syn_at.is_some() {
            unvalidated.unanswered.get_or_insert((clock, len));
            return Some(());
        }
        (unvalidated.syn_ack_due, unvalidated.unanswered) = (Some(clock), None);
        unvalidated.credit = len.saturating_sub(SYN_BYTES);
        // Part of a flight is of no use: the client would repeat its ClientHello anyway.
        let packets = exchange
            .flight
            .fragments()
            .map(|(_, bytes)| BASE_LEN + bytes.len());
        match packets.sum::<usize>() <= unvalidated.credit {
            true => exchange.flight.send_all(),
            false => unvalidated.credit = 0,
        }
        Some(())
    }

    /// Answers the SYN of a deferred handshake, now that the session has read its ClientHello.
    pub(super) fn answer_queued_syn(&mut self, now: Time) -> Option<()> {
        let unvalidated = self.handshaking()?.unvalidated.as_mut()?;
        unvalidated.is_queued = false;
        let (clock, len) = unvalidated.unanswered?;
        self.on_fast_syn(now, clock, len)
    }

    /// Builds the SYNACK of a fast handshake.
    pub(super) fn build_fast_syn_ack(&mut self, batch: &mut Batch) -> Option<()> {
        let handshaking = self.handshaking()?;
        let (peer, unvalidated) = (handshaking.params.cid, handshaking.unvalidated.as_mut()?);
        let (clock, cookie) = (unvalidated.syn_ack_due.take()?, unvalidated.cookie.clone());
        let options = Options {
            cookie: Some(&cookie),
            ..self.opening_options(self.secure.as_ref()?.incarnation)
        };
        let room = batch.room(SYN_BYTES)?;
        let mut packet = PacketBuilder::new(room, Kind::SynAck, Some(peer), self.local_first);
        packet.opening(&self.opening(clock, 0));
        packet.options(&options);
        let len = packet.finish();
        batch.push(len);
        Some(())
    }
}
