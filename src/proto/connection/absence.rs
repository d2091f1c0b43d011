//! The calls that report an absent peer: ICMP errors, routing failures, and the reports of other
//! connections (docs/spec/WIRE.md, "ICMP").

use super::{Connection, IcmpError, Phase};
use crate::error::Unreachable;
use crate::handshake::Handshake;
use crate::reach::{Absence, PeerId};
use crate::time::Time;
use crate::wire::TruncatedNumber;

impl Connection {
    /// Handles an ICMP error that quotes the packet with this number, or a SYN if it is `None`.
    ///
    /// A port-unreachable error fails a connect at once. It ends an open connection only if it
    /// persists for [`Config::unreachable_timeout`](crate::Config::unreachable_timeout). If it comes
    /// from another address than the peer's, pass it to an open connection as `Unreachable`.
    /// [`IcmpError::Unreachable`] is handled as [`Unreachable::Host`].
    pub fn handle_icmp(&mut self, now: Time, error: IcmpError, quoted: Option<TruncatedNumber>) {
        if error == IcmpError::Unreachable {
            return self.handle_unreachable(now, Unreachable::Host, quoted);
        }
        self.advance(now);
        match (self.phase, quoted.map(|it| self.recovery.outstanding(it))) {
            (Phase::Opening, None) => {
                self.with_reach(now, |reach, cx| reach.on_syn_error(Absence::Refused, cx))
            }
            (Phase::Open, Some(Some(number))) => {
                let sent_at = self.recovery.sent_at(number);
                self.with_reach(now, |reach, cx| reach.on_icmp(None, number, cx));
                self.reach.withhold_late_report(now, sent_at);
            }
            _ => {}
        }
        self.close_if_finished(now);
    }

    /// Handles a routing error for the packet with this number, or for a SYN if it is `None`.
    ///
    /// As in Linux TCP, the error fails a connect at once. An open connection continues, and
    /// reports the error instead of `TimedOut` if its user timeout expires (RFC 1122 s4.2.3.9).
    pub fn handle_unreachable(
        &mut self,
        now: Time,
        error: Unreachable,
        quoted: Option<TruncatedNumber>,
    ) {
        self.advance(now);
        match (self.phase, quoted.map(|it| self.recovery.outstanding(it))) {
            // In a simultaneous open, the peer's NAT rejects SYNs until the peer has sent its own.
            (Phase::Opening, None) if !self.handshake_is(Handshake::is_simultaneous) => {
                self.with_reach(now, |reach, cx| {
                    reach.on_syn_error(Absence::Unreachable(error), cx)
                });
            }
            (Phase::Open, Some(Some(number))) => {
                self.with_reach(now, |reach, cx| reach.on_icmp(Some(error), number, cx));
            }
            _ => {}
        }
    }

    /// Returns the number of the last packet sent, or `None` if that was a SYN.
    ///
    /// If the OS reports an error without quoting a packet, a driver attributes it to this packet.
    pub fn last_sent(&self) -> Option<TruncatedNumber> {
        (self.phase != Phase::Opening).then(|| self.recovery.next_number().prev().truncate())
    }

    /// Makes port-unreachable errors end the connection within four RTTs, unless the application
    /// has set [`Config::with_unreachable_timeout`](crate::Config::with_unreachable_timeout). For
    /// layers that fail over to another peer.
    pub fn prefer_fast_failure(&mut self) {
        self.reach.prefer_fast_failure();
    }

    /// Takes the latest report about this connection, for [`Connection::handle_shared_absence`].
    #[inline]
    pub(crate) fn take_absence(&mut self) -> Option<(PeerId, Absence)> {
        let absence = self.reach.take_absence()?;
        let peer = match absence {
            Absence::PortClosed | Absence::Forgotten | Absence::Displaced => {
                self.ids.peer_process()?
            }
            Absence::Refused | Absence::Unreachable(_) => PeerId::Address(self.remote()),
        };
        Some((peer, absence))
    }

    /// Returns the endpoint whose absence would affect this connection.
    pub(crate) fn peer_id(&self) -> Option<PeerId> {
        match self.phase {
            // Each link brings its own reports, and those about UDP do not apply to it.
            _ if self.reach.routing.is_over_tcp() => None,
            Phase::Open => self.ids.peer_process(),
            Phase::Opening if self.handshake_is(|it| it.is_syn_sent() && !it.is_simultaneous()) => {
                Some(PeerId::Address(self.remote()))
            }
            _ => None,
        }
    }

    /// Returns when the last authentic packet arrived, if the connection is open.
    pub(crate) fn heard_at(&self) -> Option<Time> {
        (self.phase == Phase::Open).then_some(self.reach.progress().heard_at)
    }

    pub(crate) fn peer_incarnation(&self) -> Option<u64> {
        self.ids.peer_incarnation()
    }

    /// Handles a report about another connection with the same [`Connection::peer_id`]. An idle
    /// connection ignores it unless `is_repeated`, so that a single report causes few probes.
    pub(crate) fn handle_shared_absence(&mut self, now: Time, absence: Absence, is_repeated: bool) {
        self.with_reach(now, |reach, cx| {
            reach.on_shared_report(absence, is_repeated, cx)
        });
    }
}
