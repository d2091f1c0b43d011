//! Leaves a UDP path that delivers probes and ACKs, but no data.
//!
//! No outage lasts on such a path, because each probe is acknowledged. Only the sender of the data
//! can see the stall. A client then opens a link, and a server asks its client to with a *stall
//! report*: a small ACK with the flag RETX.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::connection::{Connection, Phase};
use crate::time::Time;
use crate::wire::{Batch, Body, Offset, Packet, Transmit, Transport};

/// The stream has stalled if its oldest byte stays unacknowledged for eight PTOs, or at least this.
const STALL_MIN: Duration = Duration::from_secs(2);
/// The time between reactions grows with the age of the stall, within these limits.
const REPEAT_MIN: Duration = Duration::from_millis(500);
const REPEAT_MAX: Duration = Duration::from_secs(15);
/// A client that has heard nothing for this long is in an outage, which has its own rules.
const HEARD_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Stall {
    waiting: Option<Waiting>,
    wants_report: bool,
    /// How much of the stream a client had received at an earlier report, and when that arrived.
    reported: Option<(Offset, Time)>,
}

/// The oldest unacknowledged byte, while UDP is in use.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Waiting {
    offset: Offset,
    since: Time,
    /// The earliest time for the next reaction.
    next: Time,
}

impl Connection {
    /// Notes when the oldest unacknowledged byte changes.
    pub(super) fn track_stall(&mut self, now: Time) -> Option<()> {
        let offset = self.send.snd_una();
        // A peer that is short of memory drops data on a path that works.
        let is_waiting = offset < self.send.snd_nxt()
            && !self.receive_limit.is_peer_short
            && self.peer_has_tcp()
            && !self.is_over_tcp();
        let stall = &mut self.tcp.as_mut()?.stall;
        let (known, since, next) = (stall.waiting.filter(|it| it.offset == offset), now, now);
        stall.waiting = is_waiting.then(|| {
            known.unwrap_or(Waiting {
                offset,
                since,
                next,
            })
        });
        Some(())
    }

    pub(super) fn stall_deadline(&self) -> Option<Time> {
        let waiting = self.tcp.as_ref()?.stall.waiting?;
        let stalled_at = waiting.since + STALL_MIN.max(self.recovery.pto() * 8);
        (self.phase == Phase::Open).then_some(stalled_at.max(waiting.next))
    }

    pub(super) fn fire_stall(&mut self, now: Time) -> Option<()> {
        self.track_stall(now);
        self.stall_deadline().filter(|at| *at <= now)?;
        let is_heard = now < self.idle.last_received_at + HEARD_MAX;
        let tcp = self.tcp.as_mut()?;
        let waiting = tcp.stall.waiting.as_mut()?;
        waiting.next = now + ((now - waiting.since) / 8).clamp(REPEAT_MIN, REPEAT_MAX);
        match &mut tcp.client {
            Some(client) if is_heard => client.on_stall(),
            Some(_) => {}
            None => tcp.stall.wants_report = true,
        }
        Some(())
    }

    /// Builds a server's stall report, if one is due.
    pub(super) fn poll_stall_report(&mut self, now: Time, batch: &mut Batch) -> Option<Transmit> {
        let is_wanted = std::mem::take(&mut self.tcp.as_mut()?.stall.wants_report);
        // An unvalidated address gets only what its own packets have paid for.
        if !is_wanted || self.path.is_unvalidated() {
            return None;
        }
        self.build_stall_report(now, batch)?;
        Some(self.transmit(self.path.current()))
    }

    /// Handles an authentic packet at a client, if it is a stall report. One report proves nothing,
    /// because an outage may just have ended. Nor do several that have waited in the socket of a
    /// stopped process. So the client acts only on one that its response should have prevented.
    pub(super) fn check_stall_report(&mut self, now: Time, packet: &Packet<'_>) -> Option<()> {
        let is_report = matches!(packet.body, Body::Ack { .. }) && packet.flags.retransmitted;
        let is_udp = self.path.arrival == Transport::Udp && !self.is_over_tcp();
        let tcp = self.tcp.as_mut().filter(|_| is_report && is_udp)?;
        let (client, received) = (tcp.client.as_mut()?, self.assembler.rcv_nxt());
        let reported = &mut tcp.stall.reported;
        reported.take_if(|(offset, at)| *offset != received || *at + REPEAT_MAX * 2 < now);
        let (_, first_at) = *reported.get_or_insert((received, now));
        match now >= first_at + self.recovery.pto().max(REPEAT_MIN / 2) {
            true => client.on_stall(),
            false => self.wants.liveness = true,
        }
        Some(())
    }
}
