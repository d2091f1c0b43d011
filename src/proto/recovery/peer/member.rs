//! One connection's use of the shared pacer.

use std::time::Duration;

use crate::congestion::{float, initial_window, minimum_window, whole};
use crate::recovery::Recovery;
use crate::recovery::overload::{SharedPacer, Ticket};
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

impl Recovery {
    /// Returns false if [`Recovery::begin_shared_batch`] has nothing to do.
    #[inline]
    pub(crate) fn may_share_pacer(&self) -> bool {
        self.sharing.member.is_some() || self.sharing.may_need_pacer()
    }

    /// Reports new ACKs to the shared pacer, and finds out how much the next batch may hold.
    /// `waiting` is the bytes that are ready to be sent, or `None` to do without the pacer.
    pub(crate) fn begin_shared_batch(&mut self, now: Time, waiting: Option<u64>) {
        match waiting.filter(|_| self.sharing.may_need_pacer()) {
            Some(0) if self.sharing.member.is_none() => {}
            Some(waiting) => self.consult_pacer(now, waiting),
            None => self.sharing.member = None,
        }
    }

    fn consult_pacer(&mut self, now: Time, waiting: u64) {
        let (delivered, flight, mtu) = (self.delivery.delivered(), self.bytes_in_flight, self.mtu);
        let is_sparse = waiting.saturating_add(flight) <= SPARSE_PACKETS * u64::from(mtu);
        // Tickets that wait for congestion windows to open would all be used at once.
        let has_room = flight == 0 || !self.is_window_full();
        let Some(peer) = &self.sharing.peer else {
            return;
        };
        let is_new = self.sharing.member.is_none();
        let member = self.sharing.member.get_or_insert_default();
        let before = std::mem::replace(&mut member.delivered, delivered);
        let acked = delivered.saturating_sub(if is_new { delivered } else { before });
        let has_lost = std::mem::replace(&mut member.lost, self.counts.lost) < self.counts.lost;
        // The loss of a whole first flight takes a timeout to show.
        let may_be_losing = has_lost && !is_new || delivered < initial_window(mtu);
        (member.flight, member.limit) = (flight, None);
        peer.with_pacer(|pacer| {
            pacer.expire(now);
            if may_be_losing && waiting > 0 {
                pacer.on_loss();
            }
            if is_new || acked > 0 {
                pacer.on_acked(now, acked, &self.rtt);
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

    /// Reports the packets since [`Recovery::begin_shared_batch`] to the shared pacer.
    #[inline]
    pub(crate) fn end_shared_batch(&mut self, now: Time) {
        let (Some(member), Some(peer)) = (&mut self.sharing.member, &self.sharing.peer) else {
            return;
        };
        let sent = self.bytes_in_flight.saturating_sub(member.flight);
        if sent > 0 {
            let unpaid = sent.saturating_sub(member.credit);
            member.credit -= sent - unpaid;
            peer.with_pacer(|pacer| pacer.on_sent(now, sent, unpaid));
        }
    }

    /// Returns whether the shared pacer is on.
    pub(crate) fn is_sharing_pacer(&self) -> bool {
        self.sharing.member.as_ref().is_some_and(|it| it.is_paced)
    }

    /// Returns the least pacing rate while the shared pacer is on, which is the minimum window per
    /// `rtt`. BBR can take a wait for a ticket for a slow path, and would then leave its turns unused.
    pub(in crate::recovery) fn shared_rate_min(&self, rtt: Duration) -> u64 {
        match self.has_chosen_bbr() {
            true => whole(float(minimum_window(self.mtu)) / rtt.as_secs_f64()),
            false => 0,
        }
    }

    /// Returns whether many connections to this peer fill the path. Every packet that is not needed
    /// then takes the place of one that is.
    pub(crate) fn is_path_full(&self) -> bool {
        let member = self.sharing.member.as_ref();
        member.is_some_and(|it| it.is_paced || it.is_queuing)
    }

    /// Returns whether the shared pacer holds this connection back although the queue is short. Its
    /// rate is then no measure of the path. Behind a long queue, the controller must see a full pipe,
    /// or it would stay in Startup.
    #[inline]
    pub(crate) fn is_held_below_capacity(&self) -> bool {
        let member = self.sharing.member.as_ref();
        member.is_some_and(|it| !it.is_queuing) && self.shared_pacer_wait().is_some()
    }

    /// Returns when to try again, if the shared pacer allows no further packet now.
    #[inline]
    pub(crate) fn shared_pacer_wait(&self) -> Option<Time> {
        let (flight_max, at) = self.sharing.member.as_ref()?.limit?;
        (self.bytes_in_flight >= flight_max).then_some(at)
    }
}
