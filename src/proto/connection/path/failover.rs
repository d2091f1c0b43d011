//! Finds a working path when a client's packets go unacknowledged (docs/WIRE.md, "Failover").
//!
//! A *carrier* is a way to reach the peer: a socket, and one of the peer's addresses. During an
//! outage the client keeps probing on the carrier in use, and now and then sends PROBEs on a new
//! carrier: a *trial*. The peer sees an address change, and sends its challenge there.
//!
//! Invariant: only a valid packet of this connection moves it to the trial carrier. Nothing else
//! that arrives there has any effect, and no stream data is sent there before the move.

mod schedule;

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::schedule::{Schedule, step};
use crate::connection::{Connection, Phase};
use crate::time::{Deadline, Time, Timer};
use crate::wire::{Batch, Offset, Transmit};

/// How long a replaced carrier stays open. The peer sends there until it has validated the new one,
/// and would otherwise get ICMP errors.
const REPLACED_LIFE: Duration = Duration::from_secs(10);
/// After this many packets with data that had arrived before, the client suspects that its ACKs are
/// lost, and sends a PROBE to find out.
const DUPLICATES_MAX: u8 = 3;
/// After this many probes and trials, the packets in flight are dropped from loss detection, so
/// that an outage of any length takes bounded memory.
const TRACKED_MAX: u8 = 128;

/// The carriers that a driver can open for one connection.
///
/// Besides the carrier in use, the driver holds at most one *spare*: a trial, or the carrier that a
/// trial has replaced.
pub trait Carriers {
    /// Returns how many carriers there are to try. Carrier 0 leads to the peer's current address.
    fn count(&self) -> usize;

    /// Returns true, once per change, if this host would now send from another local address, or
    /// has a route again.
    fn has_new_route(&mut self) -> bool;

    /// Closes the spare, and opens the carrier with this index as a trial.
    fn open_trial(&mut self, index: usize) -> Result<Trial, TrialError>;

    /// Closes the spare, if there is one.
    fn close_spare(&mut self);
}

/// A carrier that has been opened for a trial.
#[derive(Clone, Copy, Debug)]
pub struct Trial {
    /// The peer's address on this carrier.
    pub remote: SocketAddr,
    /// More than the local port differs from the carrier in use.
    pub is_new_path: bool,
}

/// Why a carrier could not be opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TrialError {
    /// This carrier cannot reach the peer, but the next one may.
    Unreachable,
    /// No carrier can be opened now, for example for lack of descriptors.
    Busy,
}

/// The failover state of one connection.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::connection) struct Failover {
    is_enabled: bool,
    /// The number of packets with duplicate data since the peer last acknowledged a packet.
    duplicates: u8,
    /// Boxed, because a connection needs it only during and shortly after an outage.
    active: Option<Box<Active>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Active {
    /// Set from a probe timeout until the peer acknowledges a packet.
    outage: Option<Schedule>,
    spare: Option<Spare>,
    /// When the peer stopped acknowledging the stream, and at which offset. An acknowledged probe
    /// must not restart the user timeout of a path that carries nothing larger.
    stuck: Option<(Time, Offset)>,
    /// The number of probes and trials that loss detection tracks.
    tracked: u8,
    /// The deadline has passed, and the driver has yet to call `poll_trial`.
    is_due: bool,
    wants_probe: bool,
    /// The packet that is being handled arrived on the trial carrier.
    is_on_trial: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Spare {
    kind: SpareKind,
    close_at: Time,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum SpareKind {
    Trial {
        #[serde(with = "crate::connection::packed::address")]
        remote: SocketAddr,
        sent_at: Time,
        is_new_path: bool,
    },
    Replaced,
}

impl Failover {
    pub(in crate::connection) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns whether the packet that is being handled arrived on the trial carrier.
    pub(in crate::connection) fn is_on_trial(&self) -> bool {
        self.active.as_ref().is_some_and(|it| it.is_on_trial)
    }

    pub(in crate::connection) fn is_active(&self) -> bool {
        self.active.is_some()
    }

    pub(in crate::connection) fn is_in_outage(&self) -> bool {
        self.active.as_ref().is_some_and(|it| it.outage.is_some())
    }

    #[inline]
    pub(in crate::connection) fn deadline(&self) -> Option<Deadline> {
        let active = self.active.as_ref().filter(|it| !it.is_due)?;
        let outage = active.outage.as_ref().map(Schedule::deadline);
        let spare = active.spare.map(|spare| spare.close_at);
        let at = outage.into_iter().chain(spare).min()?;
        Some(Deadline {
            at,
            why: Timer::Path,
        })
    }

    pub(in crate::connection) fn on_timeout(&mut self, now: Time) {
        let is_due = self.deadline().is_some_and(|due| due.at <= now);
        if let Some(active) = self.active.as_mut().filter(|_| is_due) {
            active.is_due = true;
        }
    }

    fn free_if_unused(&mut self) {
        self.active
            .take_if(|it| it.outage.is_none() && it.spare.is_none() && it.stuck.is_none());
    }
}

impl Active {
    /// Closes an expired spare, and requests a probe or opens a trial if one is due. Returns the
    /// peer's address on the trial carrier, if a PROBE must be sent there.
    fn step(
        &mut self,
        now: Time,
        has_data: bool,
        carriers: &mut impl Carriers,
    ) -> Option<SocketAddr> {
        if self.spare.take_if(|it| it.close_at <= now).is_some() {
            carriers.close_spare();
        }
        let outage = self.outage.as_mut().filter(|it| it.deadline() <= now)?;
        let trial = outage.open_due_trial(now, carriers);
        if let Some(trial) = trial {
            self.spare = Some(Spare {
                kind: SpareKind::Trial {
                    remote: trial.remote,
                    sent_at: now,
                    is_new_path: trial.is_new_path,
                },
                close_at: now + outage.trial_life(),
            });
        }
        let is_due = trial.is_some() || outage.take_due_repeat(now, has_data);
        // A probe that reached the peer after the trial would cancel the trial's validation.
        self.wants_probe = outage.take_due_probe(now, has_data) && !is_due;
        match self.spare?.kind {
            SpareKind::Trial { remote, .. } => is_due.then_some(remote),
            SpareKind::Replaced => None,
        }
    }
}

impl Connection {
    /// Turns failover on. Each flush must then start with [`Connection::poll_trial`].
    #[doc(hidden)]
    pub fn enable_failover(&mut self) {
        self.failover.is_enabled = true;
    }

    /// Handles the news that this host would now send from another local address, or has a route
    /// again. A PROBE checks the carrier in use, and an outage continues with a trial at once.
    #[doc(hidden)]
    pub fn handle_new_route(&mut self, now: Time) {
        self.advance(now);
        self.on_tcp_new_route(now);
        match self
            .failover
            .active
            .as_mut()
            .and_then(|it| it.outage.as_mut())
        {
            Some(outage) => outage.restart_trials(now),
            None => self.wants.liveness |= self.phase == Phase::Open,
        }
    }

    /// Returns false if [`Connection::poll_trial`] has nothing to do.
    #[doc(hidden)]
    #[inline]
    pub fn is_trial_due(&self) -> bool {
        self.failover.active.as_ref().is_some_and(|it| it.is_due)
    }

    /// Opens or closes a carrier if that is due. If a PROBE is due on the trial, it fills the empty
    /// batch. The caller must pass that to [`Connection::seal`], and send it on the trial.
    #[doc(hidden)]
    pub fn poll_trial(
        &mut self,
        now: Time,
        carriers: &mut impl Carriers,
        batch: &mut Batch,
    ) -> Option<Transmit> {
        let is_due = std::mem::take(&mut self.failover.active.as_mut()?.is_due);
        if !is_due || self.phase != Phase::Open {
            return None;
        }
        self.advance(now);
        self.restart_timeouts_for_data(now);
        let has_data = self.has_data_outstanding();
        let trial = self.failover.active.as_mut()?.step(now, has_data, carriers);
        self.failover.free_if_unused();
        let to = trial?;
        self.recovery.begin_batch(now);
        self.build_outage_probe(now, batch)?;
        batch.set_wants_seal(self.is_secure());
        self.trace_sent(now, true, batch, 0);
        Some(Transmit {
            to,
            from_ip: None,
            ecn: None,
        })
    }

    /// Handles one datagram from the trial carrier, which `deliver` passes in as usual. Returns
    /// true if the trial has succeeded. The driver must then send on that carrier, and keep the
    /// replaced one as the spare.
    #[doc(hidden)]
    pub fn receive_on_trial(&mut self, deliver: impl FnOnce(&mut Self)) -> bool {
        let Some(active) = &mut self.failover.active else {
            return false;
        };
        if !matches!(
            active.spare.map(|it| it.kind),
            Some(SpareKind::Trial { .. })
        ) {
            return false;
        }
        active.is_on_trial = true;
        deliver(self);
        let active = self.failover.active.as_mut();
        active.is_some_and(|it| !std::mem::take(&mut it.is_on_trial))
    }

    /// Moves to the trial carrier, on which a valid packet has arrived from `remote`.
    pub(in crate::connection) fn finish_trial(&mut self, now: Time, remote: SocketAddr) {
        let Some(active) = &mut self.failover.active else {
            return;
        };
        let Some(SpareKind::Trial {
            sent_at,
            is_new_path,
            ..
        }) = active.spare.map(|it| it.kind)
        else {
            return;
        };
        active.spare = Some(Spare {
            kind: SpareKind::Replaced,
            close_at: now + REPLACED_LIFE,
        });
        (active.outage, active.tracked) = (None, 0);
        (active.is_on_trial, active.wants_probe) = (false, false);
        self.path.move_to(remote);
        let was_over_tcp = self.is_over_tcp();
        if was_over_tcp {
            self.leave_tcp(now);
        }
        if !is_new_path {
            self.on_tcp_failed_over(now);
        }
        self.end_tcp_outage();
        if is_new_path || was_over_tcp {
            self.apply_path_action(now, super::PathAction::Moved);
            // The trial and its response are a round trip on the new path, as a handshake is.
            self.recovery.on_handshake_rtt(now - sent_at);
        } else {
            self.apply_path_action(now, super::PathAction::Rebound);
        }
        self.wants.liveness = true;
    }

    /// Builds a probe for the carrier in use, if one is due.
    pub(in crate::connection) fn poll_outage_probe(
        &mut self,
        now: Time,
        batch: &mut Batch,
    ) -> Option<Transmit> {
        let is_wanted = std::mem::take(&mut self.failover.active.as_mut()?.wants_probe);
        // The peer of a client rarely moves. If it has, its new address gets only challenges.
        if !is_wanted || self.phase != Phase::Open || self.path.is_unvalidated() {
            return None;
        }
        self.build_outage_probe(now, batch)?;
        Some(self.transmit(self.path.current()))
    }

    pub(super) fn build_outage_probe(&mut self, now: Time, batch: &mut Batch) -> Option<()> {
        let (progress_at, snd_una) = (self.idle.progress_at, self.send.snd_una());
        let active = self.failover.active.get_or_insert_default();
        if snd_una < self.send.snd_nxt() && active.stuck.is_none() {
            active.stuck = Some((progress_at, snd_una));
        }
        active.tracked = (active.tracked + 1) % TRACKED_MAX;
        if active.tracked == 0 {
            self.forget_probes(now);
            self.recovery.restart_after_outage(self.mtu.size());
        }
        let built = self.build_bare_probe(now, batch);
        // With nothing else in flight, the probe would restart the user timeout.
        self.idle.progress_at = progress_at;
        built
    }

    /// Starts an outage at a probe timeout, unless one is in progress.
    pub(in crate::connection) fn suspect_outage(&mut self, now: Time) {
        // Without an RTT sample, the probe timeout has already waited a second.
        let srtt = self.recovery.rtt().srtt();
        let pto = srtt.map_or(Duration::ZERO, |_| self.recovery.pto());
        let step = step(pto, self.recovery.rtt().min_rtt().unwrap_or_default());
        self.on_tcp_probe_timeout(now, step);
        self.idle_probe.on_outage();
        // Until the handshake is confirmed, the server accepts only the address in its cookie.
        if self.failover.is_enabled && self.is_confirmed() && !self.is_tcp_only() {
            let active = self.failover.active.get_or_insert_default();
            active
                .outage
                .get_or_insert_with(|| Schedule::new(now, step));
        }
    }

    /// Ends the outage, because the peer has acknowledged a packet or reported dropping one.
    pub(in crate::connection) fn end_outage(&mut self) {
        self.failover.duplicates = 0;
        self.end_tcp_outage();
        let Some(active) = &mut self.failover.active else {
            return;
        };
        (active.outage, active.tracked, active.wants_probe) = (None, 0, false);
        // A peer that is short of memory drops data on a path that works.
        let is_short = self.receive_limit.is_peer_short;
        active
            .stuck
            .take_if(|(_, at)| is_short || *at != self.send.snd_una());
        self.failover.free_if_unused();
    }

    /// Returns the time from which outstanding data counts toward the user timeout.
    pub(in crate::connection) fn unacknowledged_since(&self) -> Time {
        match self.failover.active.as_ref().and_then(|it| it.stuck) {
            Some((since, at)) if at == self.send.snd_una() => since,
            _ => self.idle.progress_at,
        }
    }

    /// Counts a packet whose data had arrived before. A client that only reads has nothing in
    /// flight, so this is its only sign that its packets no longer reach the peer.
    pub(in crate::connection) fn on_duplicate_data(&mut self) {
        if self.failover.is_enabled && !self.is_in_flight() {
            self.failover.duplicates = (self.failover.duplicates + 1) % DUPLICATES_MAX;
            self.wants.liveness |= self.failover.duplicates == 0;
        }
    }
}
