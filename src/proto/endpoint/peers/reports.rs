//! The recent reports that one peer is absent.
//!
//! Linux sends about one ICMP error per second to each host. A thousand connections could not each
//! collect their own, and an idle one gets no report until it probes, so reports are passed on.

use std::net::IpAddr;
use std::time::Duration;

use crate::connection::Absence;
use crate::endpoint::since;
use crate::time::Time;

/// Reports are forgotten after this long without another.
const LIFETIME: Duration = Duration::from_secs(20);
/// How long reports about a peer are not passed on, after it has proved to be alive.
const ALIVE_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Reports {
    /// The IP address at which the reporting connection began.
    first_ip: IpAddr,
    /// The time of the first report since a gap of `ALIVE_PAUSE`.
    pub(super) first_at: Time,
    latest_at: Time,
    /// The report that the next scan passes on.
    pending: Option<Absence>,
    is_repeated: bool,
    is_alive: bool,
    /// Whether any report was an UNKNOWN packet.
    has_restarted: bool,
}

impl Reports {
    pub(super) fn new(now: Time, first_ip: IpAddr, first: Absence) -> Self {
        Reports {
            first_ip,
            first_at: now,
            latest_at: now,
            pending: None,
            is_repeated: false,
            is_alive: false,
            has_restarted: first.is_unknown(),
        }
    }

    /// Returns whether a new report starts afresh. The first UNKNOWN does, because the peer may have
    /// outlived a firewall's errors just before it restarted.
    pub(super) fn is_outdated_by(&self, now: Time, absence: Absence) -> bool {
        let lifetime = if self.is_alive { ALIVE_PAUSE } else { LIFETIME };
        since(now, self.latest_at) >= lifetime || (absence.is_unknown() && !self.has_restarted)
    }

    /// Records a report. Returns false if it need not be passed on.
    pub(super) fn add(&mut self, now: Time, absence: Absence) -> bool {
        if self.is_alive {
            return false;
        }
        // That the peer outlived earlier reports says nothing about these.
        if since(now, self.latest_at) >= ALIVE_PAUSE {
            self.first_at = now;
        }
        (self.latest_at, self.pending) = (now, Some(absence));
        true
    }

    /// Records when one of the peer's connections last received an authentic packet.
    pub(super) fn refute(&mut self, heard_at: Option<Time>) {
        self.is_alive |= heard_at > Some(self.first_at);
    }

    pub(super) fn pending_ip(&self) -> Option<IpAddr> {
        self.pending.map(|_| self.first_ip)
    }

    /// Returns the report to pass on, and whether it repeats an earlier one.
    pub(super) fn pending(&self) -> Option<(Absence, bool)> {
        self.pending
            .filter(|_| !self.is_alive)
            .map(|it| (it, self.is_repeated))
    }

    pub(super) fn on_passed_on(&mut self) {
        self.is_repeated |= self.pending.take().is_some();
    }
}
