//! Keeps a socket from overflowing while the loop is behind with it. Requests go through a
//! [`ReadAhead`] queue, and bulk senders get receive credit.

use aqueduct_proto::drive::{Buffer, Received};
use aqueduct_proto::time::Time;

use super::routes::{Routes, Via};
use super::{
    CONNECTIONS_PER_ITERATION, DATAGRAMS_PER_ITERATION, EventLoop, datagram_count, is_transient,
};
use crate::runtime::shard::read_ahead::ReadAhead;
use crate::runtime::sys::clock;
use crate::runtime::sys::socket::Remaining;
use crate::runtime::udp::credit::needs_grants;

/// Reading ahead starts after an iteration that has left datagrams unread, and has served at least
/// this many connections. A few bulk senders get receive credit instead, which needs no copy.
pub(super) const CONNECTIONS_MIN: usize = CONNECTIONS_PER_ITERATION / 2;

impl EventLoop<'_> {
    /// Starts a shared socket's credit once its bulk senders outnumber the grants. Fewer senders are
    /// faster without it.
    #[inline(never)]
    pub(super) fn count_bulk_senders(&mut self, now: Time) {
        let senders = &mut self.state.bulk_senders;
        for conn in &self.state.touched {
            let udp = conn.udp();
            if udp.single || senders.contains(&conn.handle) {
                continue;
            }
            if conn.lock().connection().inflow().is_some_and(needs_grants) {
                senders.push(conn.handle);
            }
            if senders.len() > udp.credit.grants() {
                udp.credit.on_bottleneck(now);
                senders.clear();
            }
        }
    }

    /// Starts reading ahead, if the last active socket is a shared one and still readable.
    pub(super) fn start_reading_ahead(&mut self) {
        if let Some(udp) = self.state.ready.back().filter(|it| !it.single) {
            self.state
                .read_ahead
                .get_or_insert_with(|| ReadAhead::new(udp.clone()));
        }
    }

    /// Empties the socket into `queue`, and delivers one iteration's datagrams from there. Returns
    /// their number.
    #[inline(never)]
    pub(super) fn receive_ahead(&mut self, mut queue: ReadAhead, now: Time) -> usize {
        self.fill(&mut queue, now);
        let (shard, udp) = (self.shard, queue.udp.clone());
        let mut state = shard.lock();
        let now = state.now(clock::now().max(now));
        let (mut count, enough) = (0, self.state.touched.len() + CONNECTIONS_PER_ITERATION);
        while count < DATAGRAMS_PER_ITERATION && self.state.touched.len() < enough {
            let Some((batch, mut bytes)) = queue.pop() else {
                break;
            };
            count += datagram_count(&batch);
            queue.datagrams -= datagram_count(&batch);
            if batch.truncated {
                state.endpoint.on_truncated();
                continue;
            }
            Routes {
                shard,
                state: &mut state,
                udp: &udp,
                via: Via::Socket,
                now,
                touched: &mut self.state.touched,
                admitted: &mut self.state.admitted,
            }
            .deliver(&mut Received::new(
                Buffer::Bytes(&mut bytes),
                batch.stride,
                &batch.meta,
            ));
        }
        self.serve_endpoint(&mut state, now);
        udp.add_received(count);
        // No event will report what is in the queue.
        self.state.has_consumed_event = true;
        self.state.read_ahead = Some(queue).filter(|it| !it.is_empty());
        count
    }

    /// Linux fails a receive call for each ICMP error, so the reading goes on after a few of those.
    /// After any other error, the socket stays ready.
    fn fill(&mut self, queue: &mut ReadAhead, now: Time) {
        let mut errors = 0..DATAGRAMS_PER_ITERATION;
        while !queue.is_full() {
            let (receiver, received) = (&mut self.state.receiver, &mut self.state.received);
            let remaining = match queue
                .udp
                .receive(receiver, DATAGRAMS_PER_ITERATION, received)
            {
                Ok(remaining) => remaining,
                Err(error) if is_transient(&error) && errors.next().is_some() => {
                    self.receive_errors(&queue.udp, now);
                    continue;
                }
                Err(_) => return,
            };
            for (index, batch) in received.iter().enumerate() {
                receiver.select(index);
                queue.push(*batch, receiver.bytes(batch.len));
                queue.datagrams += datagram_count(batch);
            }
            if remaining == Remaining::Nothing {
                return;
            }
        }
    }
}
