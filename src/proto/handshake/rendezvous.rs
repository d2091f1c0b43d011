//! A simultaneous open, in which both sides connect and neither listens.

use super::{Action, Context, Local, Parameters};
use crate::limits::DATAGRAM_MIN;
use crate::wire::{Batch, ConnectionId, Opening, Packet};

/// What this side knows of the peer's SYNs.
#[derive(Debug, Default)]
pub(super) struct Rendezvous {
    /// The parameters in the latest SYN.
    peer: Option<Parameters>,
    /// The timestamp of that SYN, until a SYNACK has echoed it.
    syn_ack_due: Option<u32>,
    /// The peer's ID, once the connection has opened.
    established: Option<ConnectionId>,
}

impl Rendezvous {
    pub(super) fn peer(&self) -> Option<Parameters> {
        self.peer
    }

    pub(super) fn on_established(&mut self, peer: ConnectionId) {
        self.established = Some(peer);
    }

    /// Handles a SYN. It gets a response even if the connection is open, because this side's SYNACK
    /// may have been lost.
    pub(super) fn on_syn(
        &mut self,
        packet: &Packet<'_>,
        opening: &Opening,
        local: &Local,
        cx: &mut Context<'_>,
    ) {
        let is_too_small = usize::from(opening.max_datagram) < DATAGRAM_MIN;
        if opening.service != local.token || packet.options.unknown_critical || is_too_small {
            return;
        }
        if self.established.is_some_and(|peer| peer != opening.cid) {
            // The peer is connecting with a new connection ID, so it may have restarted. If so, it
            // responds to a PROBE with UNKNOWN. That closes this connection, and frees the token
            // for a new one (RFC 9293 s3.5.1).
            return cx.actions.push(Action::CheckPeer);
        }
        self.syn_ack_due = Some(opening.clock);
        self.peer = Some(Parameters::read(packet, opening, None));
    }

    /// Builds the SYNACK, if one is due.
    pub(super) fn poll(
        &mut self,
        local: &Local,
        batch: &mut Batch,
        cx: &Context<'_>,
    ) -> Option<()> {
        let clock = self.syn_ack_due.take()?;
        local.build_syn_ack((self.peer?.cid, clock), None, batch, cx)
    }
}
