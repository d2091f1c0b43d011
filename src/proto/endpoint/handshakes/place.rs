//! What the endpoint knows of one handshake, and the memory that it charges for it.
//!
//! A TLS library does not report its allocations, so the charges are upper estimates for rustls.
//! `tests/memory/secure/handshakes.rs` compares them with the heap.

use std::time::Duration;

use super::pool::Member;
use crate::endpoint::network::Network;
use crate::endpoint::{Handle, after};
use crate::handshake::FragmentSet;
use crate::time::Time;

/// In this time, a client retransmits at least three times.
pub(super) const GRACE: Duration = Duration::from_secs(8);

/// A connection with a new TLS session, and its entries in the tables of the endpoint and the driver.
pub(super) const CONNECTION_BYTES: usize = 8_500;
/// The keys and secrets that a session has after its signature.
const KEYS_BYTES: usize = 2_200;
/// A fragment that the session has read. Its buffer and its transcript each grow by doubling.
const READ_BYTES: usize = 2_000;
/// A fragment behind a gap.
const BUFFERED_BYTES: usize = 500;
/// The memory of a fragment that the server has sent. The server keeps one copy to retransmit, and
/// TLS keeps another in its transcript.
const SENT_BYTES: usize = 1_400;

#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) stage: Stage,
    /// When the stage began.
    pub(super) since: Time,
    pub(super) network: Network,
    /// The handshake began with a SYN, whose source may be forged.
    pub(super) is_fast: bool,
    /// When new bytes were last sent, received or acknowledged.
    progress_at: Time,
    heard_at: Time,
    pub(super) received: FragmentSet,
    pub(super) sent: FragmentSet,
    pub(super) acked: FragmentSet,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// The server has not signed yet, so it can begin again without harm to the client.
    Waiting,
    /// The server may have sent its flight, so the client's `connect` may have returned.
    Signed,
    /// The connection is kept only to repeat its alert.
    Refused,
}

impl Place {
    pub(super) fn new(now: Time, network: Network, is_fast: bool) -> Self {
        Place {
            stage: Stage::Waiting,
            since: now,
            network,
            is_fast,
            progress_at: now,
            heard_at: now,
            // The endpoint does not see the fragments of the packet that creates a connection.
            received: FragmentSet::first(if is_fast { 2 } else { 1 }),
            sent: FragmentSet::default(),
            acked: FragmentSet::default(),
        }
    }

    pub(super) fn enter(&mut self, now: Time, stage: Stage) {
        (self.stage, self.since) = (stage, now);
        (self.progress_at, self.heard_at) = (now, now);
    }

    /// Records a packet, after which the sets of fragments are these.
    pub(super) fn on_packet(&mut self, now: Time, received: FragmentSet, acked: FragmentSet) {
        if (received, acked) != (self.received, self.acked) {
            (self.received, self.acked, self.progress_at) = (received, acked, now);
        }
        self.heard_at = now;
    }

    /// Returns when the handshake may be evicted for any other.
    ///
    /// Only new bytes are progress. But on a congested link, a client may have to ask for the
    /// server's flight many times, and its `connect` returns as soon as one copy arrives. So packets
    /// without progress can add one more [`GRACE`].
    fn stalls_at(&self) -> Time {
        after(self.heard_at.min(after(self.progress_at, GRACE)), GRACE)
    }

    pub(super) fn bytes(&self) -> usize {
        let read = self.received.len_in_order();
        let counts = [
            (read, READ_BYTES),
            (self.received.len().saturating_sub(read), BUFFERED_BYTES),
            (self.sent.len(), SENT_BYTES),
        ];
        let fragments = counts.map(|(count, each)| count.saturating_mul(each));
        let fragments: usize = fragments.iter().sum();
        CONNECTION_BYTES.saturating_add(match self.stage {
            Stage::Waiting => fragments,
            Stage::Signed => fragments.saturating_add(KEYS_BYTES),
            Stage::Refused => 0,
        })
    }

    pub(super) fn member(&self, handle: Handle) -> Member {
        Member {
            handle,
            network: self.network,
            since: self.since,
            stalls_at: (self.stage != Stage::Refused).then(|| self.stalls_at()),
            bytes: self.bytes(),
        }
    }
}
