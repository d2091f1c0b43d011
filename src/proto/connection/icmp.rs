//! ICMP errors and routing failures (docs/WIRE.md, "ICMP").

use super::{Absence, Connection, IcmpError, Phase};
use crate::error::Unreachable;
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
        match (self.phase, quoted) {
            (Phase::Opening, None) => self.on_syn_refused(now, Absence::Refused),
            (Phase::Open, Some(number)) => {
                self.on_absence_reported(now, number, Absence::PortClosed)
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
        match (self.phase, quoted) {
            // In a simultaneous open, the peer's NAT rejects SYNs until the peer has sent its own.
            (Phase::Opening, None) if self.rendezvous.is_none() => {
                self.on_syn_refused(now, Absence::Unreachable(error));
            }
            (Phase::Open, Some(number)) if self.is_outstanding(number) && !self.is_over_tcp() => {
                self.soft_error = Some(error);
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
}
