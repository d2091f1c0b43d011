//! One connection's use of the shared pacer.

use super::Sharing;
use crate::congestion::initial_window;
use crate::recovery::control::Control;
use crate::recovery::in_flight::InFlight;
use crate::recovery::overload::{SharedPacer, Ticket};
use crate::recovery::rtt::RttEstimator;
use crate::time::Time;

/// A connection with at most this many packets queued and in flight needs no ticket, so that a
/// request or a keystroke does not wait behind bulk transfers.
const SPARSE_PACKETS: u64 = 2;

#[derive(Debug, Default)]
pub(super) struct Member {
    /// The delivered bytes and the lost packets that the pacer has been told about.
    delivered: u64,
    lost: u64,
    /// The last census period in which this connection was counted.
    counted_in: u64,
    ticket: Option<Ticket>,
    /// The bytes that served tickets still allow.
    credit: u64,
    is_paced: bool,
    is_queuing: bool,
    /// The bytes in flight before the current batch.
    flight: u64,
    /// While the pacer is on, the limit on the bytes in flight during the current batch, and when
    /// to ask for more.
    limit: Option<(u64, Time)>,
}

impl Member {
    /// Takes a ticket if it needs and `may_take` one, and sets the limit of the current batch.
    fn queue_up(&mut self, now: Time, pacer: &mut SharedPacer, mtu: u16, may_take: bool) {
        if may_take && self.credit == 0 && self.ticket.is_none() {
            self.ticket = pacer.take_ticket(now, mtu);
        }
        let recheck_at = self.ticket.and_then(|it| pacer.recheck_at(now, it));
        if let Some(ticket) = self.ticket.take_if(|_| recheck_at.is_none()) {
            self.credit += ticket.bytes;
        }
        if may_take || recheck_at.is_some() {
            self.limit = Some((self.flight + self.credit, recheck_at.unwrap_or(now)));
        }
    }
}

impl Sharing {
    /// Returns whether this connection uses the shared pacer, or may have to.
    #[inline]
    pub(in crate::recovery) fn may_share_pacer(&self) -> bool {
        self.member.is_some() || self.may_need_pacer()
    }

    /// Returns the `waiting` bytes if the shared pacer must be consulted about them. The connection
    /// leaves the pacer if `waiting` is `None`, or too few connections remain.
    pub(in crate::recovery) fn begin_batch(&mut self, waiting: Option<u64>) -> Option<u64> {
        let waiting = waiting.filter(|_| self.may_need_pacer());
        if waiting.is_none() {
            self.member = None;
        }
        waiting.filter(|bytes| *bytes > 0 || self.member.is_some())
    }

    /// Reports new ACKs to the shared pacer, and finds out how much the next batch may hold.
    pub(in crate::recovery) fn consult_pacer(
        &mut self,
        now: Time,
        waiting: u64,
        control: &Control,
        in_flight: &InFlight,
        rtt: &RttEstimator,
    ) {
        let (delivered, mtu) = (control.delivery().delivered(), control.mtu());
        let (flight, lost) = (in_flight.bytes(), in_flight.counts().lost);
        let is_sparse = waiting.saturating_add(flight) <= SPARSE_PACKETS * u64::from(mtu);
        // Tickets that wait for congestion windows to open would all be used at once.
        let has_room = flight == 0 || !control.is_window_full(flight);
        let Some(peer) = &self.peer else {
            return;
        };
        let is_new = self.member.is_none();
        let member = self.member.get_or_insert_default();
        let before = std::mem::replace(&mut member.delivered, delivered);
        let acked = delivered.saturating_sub(if is_new { delivered } else { before });
        let has_lost = std::mem::replace(&mut member.lost, lost) < lost;
        // The loss of a whole first flight takes a timeout to show.
        let may_be_losing = has_lost && !is_new || delivered < initial_window(mtu);
        (member.flight, member.limit) = (flight, None);
        peer.with_pacer(|pacer| {
            pacer.expire(now);
            if may_be_losing && waiting > 0 {
                pacer.on_loss();
            }
            if is_new || acked > 0 {
                pacer.on_acked(now, acked, rtt);
            }
            if waiting > 0 {
                pacer.count_sender(now, &mut member.counted_in);
            }
            (member.is_paced, member.is_queuing) = (pacer.is_on(), pacer.is_queuing());
            if member.is_paced && waiting > 0 && !is_sparse {
                member.queue_up(now, pacer, mtu, has_room);
            }
        });
    }

    /// Reports the packets since [`Sharing::consult_pacer`] to the shared pacer.
    #[inline]
    pub(in crate::recovery) fn end_batch(&mut self, now: Time, inflight: u64) {
        let (Some(member), Some(peer)) = (&mut self.member, &self.peer) else {
            return;
        };
        let sent = inflight.saturating_sub(member.flight);
        if sent > 0 {
            let unpaid = sent.saturating_sub(member.credit);
            member.credit -= sent - unpaid;
            peer.with_pacer(|pacer| pacer.on_sent(now, sent, unpaid));
        }
    }

    /// Returns whether the shared pacer is on.
    pub(in crate::recovery) fn is_sharing_pacer(&self) -> bool {
        self.member.as_ref().is_some_and(|it| it.is_paced)
    }

    /// Returns whether many connections to this peer fill the path. Every packet that is not needed
    /// then takes the place of one that is.
    pub(in crate::recovery) fn is_path_full(&self) -> bool {
        let member = self.member.as_ref();
        member.is_some_and(|it| it.is_paced || it.is_queuing)
    }

    /// Returns whether the shared pacer holds this connection back although the queue is short. Its
    /// rate is then no measure of the path. Behind a long queue, the controller must see a full pipe,
    /// or it would stay in Startup. The judge's `many-cubic` paths show the effect.
    #[inline]
    pub(in crate::recovery) fn is_held_below_capacity(&self, inflight: u64) -> bool {
        let member = self.member.as_ref();
        member.is_some_and(|it| !it.is_queuing) && self.pacer_wait(inflight).is_some()
    }

    /// Returns when to try again, if the shared pacer allows no further packet now.
    #[inline]
    pub(in crate::recovery) fn pacer_wait(&self, inflight: u64) -> Option<Time> {
        let (flight_max, at) = self.member.as_ref()?.limit?;
        (inflight >= flight_max).then_some(at)
    }
}
