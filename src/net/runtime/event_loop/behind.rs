//! Keeps a socket from overflowing while the loop is behind with it. Requests go through a
//! [`ReadAhead`] queue, and bulk senders get receive credit.

use aqueduct_proto::drive::{Buffer, Received};
use aqueduct_proto::time::Time;

use super::routes::{Routes, Via};
use super::{
    CONNECTIONS_PER_ITERATION, DATAGRAMS_PER_ITERATION, EventLoop, datagram_count, is_transient,
};
use crate::runtime::shard::loop_state::read_ahead::ReadAhead;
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
        for conn in self.pending.flush_list() {
            let udp = conn.udp();
            let is_bulk = || conn.lock().connection().inflow().is_some_and(needs_grants);
            if !udp.single
                && self
                    .ready
                    .count_sender(conn.handle, is_bulk, udp.credit.grants())
            {
                udp.credit.on_bottleneck(now);
            }
        }
    }

    /// Empties the socket into `queue`, and delivers one iteration's datagrams from there. Returns
    /// their number.
    #[inline(never)]
    pub(super) fn receive_ahead(&mut self, mut queue: ReadAhead, now: Time) -> usize {
        self.fill(&mut queue, now);
        let (shard, udp) = (self.shard, queue.udp().clone());
        let mut state = shard.lock();
        let now = state.now(clock::now().max(now));
        let (mut count, enough) = (
            0,
            self.pending.flush_list().len() + CONNECTIONS_PER_ITERATION,
        );
        while count < DATAGRAMS_PER_ITERATION && self.pending.flush_list().len() < enough {
            let Some((batch, mut bytes)) = queue.pop() else {
                break;
            };
            count += datagram_count(&batch);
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
                pending: self.pending,
            }
            .deliver(&mut Received::new(
                Buffer::Bytes(&mut bytes),
                batch.stride,
                &batch.meta,
            ));
        }
        self.serve_endpoint(&mut state, now);
        udp.add_received(count);
        self.ready.keep(queue);
        count
    }

    /// Linux fails a receive call for each ICMP error, so the reading goes on after a few of those.
    /// After any other error, the socket stays ready.
    fn fill(&mut self, queue: &mut ReadAhead, now: Time) {
        let mut errors = 0..DATAGRAMS_PER_ITERATION;
        while !queue.is_full() {
            let remaining = match self.inbound.receive(queue.udp(), DATAGRAMS_PER_ITERATION) {
                Ok(remaining) => remaining,
                Err(error) if is_transient(&error) && errors.next().is_some() => {
                    self.receive_errors(queue.udp(), now);
                    continue;
                }
                Err(_) => return,
            };
            self.inbound
                .for_each(|batch, receiver| queue.push(*batch, receiver.bytes(batch.len)));
            if remaining == Remaining::Nothing {
                return;
            }
        }
    }
}
