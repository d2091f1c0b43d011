//! ICMP errors and routing failures (docs/WIRE.md, "ICMP").

use std::time::Duration;

use super::{Connection, IcmpError, Phase};
use crate::error::{CloseReason, Unreachable};
use crate::time::{Time, Timer};
use crate::wire::TruncatedNumber;

/// This many port-unreachable errors in a row prove that the peer's process is gone. At most one
/// error is counted per probe.
const UNREACHABLES_MAX: u8 = 4;
/// The minimum time between the probes that confirm a port-unreachable error. The error may only
/// mean that the peer's NAT port has changed. In that case the peer sends a probe from its new port
/// after this long without data, and the interval lets that probe arrive before repeated errors
/// fail the connection.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(10);
/// The minimum time, in secure mode, between the probes that confirm a port-unreachable error. It
/// is longer than in plain mode, because forged errors must not close a connection whose peer is
/// only slow.
const SECURE_LIVENESS_INTERVAL: Duration = Duration::from_millis(300);

impl Connection {
    /// Handles an ICMP error that quotes the packet with this number, or a SYN if it is `None`.
    ///
    /// A port-unreachable error fails a connect at once. It ends an open connection only if it
    /// recurs.
    /// [`IcmpError::Unreachable`] is handled as [`Unreachable::Host`].
    pub fn handle_icmp(&mut self, now: Time, error: IcmpError, quoted: Option<TruncatedNumber>) {
        if error == IcmpError::Unreachable {
            return self.handle_unreachable(now, Unreachable::Host, quoted);
        }
        self.advance(now);
        match (self.phase, quoted) {
            (Phase::Opening, None) => self.fail(CloseReason::Refused),
            (Phase::Open, Some(number)) => self.on_absence_reported(now, number, CloseReason::Gone),
            _ => {}
        }
        self.close_if_finished(now);
    }

    /// Counts an unauthenticated report that the peer has no such connection, such as an ICMP
    /// error. Schedules a probe to confirm the report, or fails the connection after enough
    /// reports.
    pub(super) fn on_absence_reported(
        &mut self,
        now: Time,
        number: TruncatedNumber,
        reason: CloseReason,
    ) {
        if !self.is_next_unreachable(number) {
            return;
        }
        self.unreachables += 1;
        if self.unreachables >= UNREACHABLES_MAX {
            return self.fail(self.reset_reason(reason));
        }
        let least = if self.is_secure() {
            SECURE_LIVENESS_INTERVAL
        } else {
            LIVENESS_INTERVAL
        };
        self.timers
            .set(Timer::Liveness, now + self.recovery.pto().max(least));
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
                self.fail(CloseReason::Unreachable(error));
            }
            (Phase::Open, Some(number)) if self.is_outstanding(number) => {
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

    /// Requests the next probe to confirm a port-unreachable error. From now on, errors about
    /// earlier packets are ignored.
    pub(super) fn fire_liveness(&mut self) {
        self.unreachable_below = self.recovery.next_number();
        self.wants.liveness = true;
    }

    /// Returns whether a port-unreachable error that quotes this packet counts toward failing the
    /// connection. The packet must be in flight, and must have been sent after the last probe to
    /// confirm such an error was due. This way, the many errors that one burst of packets causes
    /// are counted only once.
    fn is_next_unreachable(&self, number: TruncatedNumber) -> bool {
        let is_awaited = self.timers.iter().all(|due| due.why != Timer::Liveness);
        let expanded = number.expand(self.recovery.next_number());
        is_awaited && self.is_outstanding(number) && expanded >= self.unreachable_below
    }
}
