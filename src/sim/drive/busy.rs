//! The event loop of a host that cannot handle each datagram as it arrives. Like the runtime's, it
//! reads in batches, and reads the socket before it blames the peer for a timeout.

use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::connection::Inflow;
use aqueduct_proto::drive::{Buffer, Handshakes, Received};
use aqueduct_proto::wire::{Meta, Slab};

use super::input::Via;
use crate::datagram::Datagram;
use crate::host::Overdue;
use crate::network::SimEvent;
use crate::{HostId, Sim};

/// The most datagrams that a host reads from its socket before it flushes its connections.
const RECEIVE_BATCH: usize = 64;
/// About what Linux charges to a socket buffer for each datagram, beyond its length.
const KERNEL_OVERHEAD: usize = 832;
/// After an overflow, each nearby peer may send this many bytes ahead, for this long. The runtime
/// also makes bulk senders take turns, which is not modeled.
const INFLOW_BYTES: u64 = 32 << 10;
const INFLOW_LIMIT_LIFE: Duration = Duration::from_secs(4);

impl Sim {
    /// Makes each datagram that a host receives or sends take this much of its CPU time.
    ///
    /// Datagrams that arrive meanwhile wait in its [socket buffer](Sim::set_socket_buffer). As on
    /// Linux, each takes 832 bytes of it beyond its length. Each listener of a tokio program has a core
    /// of its own, and its outgoing connections share one.
    pub fn set_packet_cost(&mut self, host: HostId, cost: Duration) {
        self.change_host(host, |it| {
            it.cpu.get_or_insert_default().packet_cost = cost;
            it.inbox.overhead = KERNEL_OVERHEAD;
        });
    }

    /// Makes each TLS handshake that a host answers take this much of its CPU time, as a signature
    /// does. Datagrams wait meanwhile, as with [`Sim::set_packet_cost`].
    pub fn set_handshake_cost(&mut self, host: HostId, cost: Duration) {
        self.change_host(host, |it| {
            it.cpu.get_or_insert_default().handshake_cost = cost;
            it.inbox.overhead = KERNEL_OVERHEAD;
        });
    }

    /// Runs one slice of the TLS handshakes that wait for CPU time.
    pub(super) fn start_handshakes(&mut self, host: HostId) {
        let (clock, has_unread) = (self.clock(host), !self.hosts[host.0].inbox.is_empty());
        loop {
            let state = &mut self.hosts[host.0];
            let free_at = state
                .cpu
                .as_ref()
                .map_or(clock, |it| it.busy_until.max(clock));
            let handle = Handshakes::of(&mut state.endpoint).poll_start(free_at, has_unread);
            let Some(key) = handle.and_then(|it| state.connection(it)) else {
                return self.evict_stalled(host);
            };
            let slot = &mut self.connections[key];
            let connection = slot.connection.as_mut();
            if let Some(flight) = connection.and_then(|it| Handshakes::start(clock, it)) {
                Handshakes::of(&mut state.endpoint).on_signed(clock, slot.handle, flight);
            }
            self.charge_handshake(host, key);
            self.flush(key);
        }
    }

    fn charge_handshake(&mut self, host: HostId, key: usize) {
        let slot = &mut self.connections[key];
        let is_due = slot.is_unauthenticated
            && !slot.is_charged
            && slot
                .connection
                .as_deref()
                .is_some_and(Handshakes::has_signed);
        if let Some(cpu) = self.hosts[host.0].cpu.as_mut().filter(|_| is_due) {
            slot.is_charged = true;
            cpu.charge_handshake(self.now);
        }
    }

    pub(super) fn schedule_iteration(&mut self, host: HostId) {
        let has_work = !self.is_stopped(host) && !self.hosts[host.0].inbox.is_empty();
        let cpu = self.hosts[host.0].cpu.as_mut();
        if let Some(cpu) = cpu.filter(|it| has_work && !it.is_scheduled) {
            cpu.is_scheduled = true;
            self.network
                .queue
                .push(cpu.busy_until.max(self.now), SimEvent::Iteration { host });
        }
    }

    pub(super) fn on_iteration(&mut self, host: HostId) {
        if let Some(cpu) = &mut self.hosts[host.0].cpu {
            cpu.is_scheduled = false;
        }
        if self.is_stopped(host) {
            return;
        }
        self.hosts[host.0].inbox.read_ahead();
        self.read_inbox(host);
        self.evict_stalled(host);
        while let Some(Overdue { key, since, .. }) = self.take_overdue(host) {
            // A packet may have moved the deadline, and the ACK for that one may be unread too.
            let connection = self.connections[key].connection.as_ref();
            if connection.is_some_and(|it| it.is_overdue(since)) || !self.postpone_timer(host, key)
            {
                self.fire_timer(host, key);
            }
        }
        self.schedule_iteration(host);
    }

    /// Returns true if the connection's timer must wait, because its ACK may be in the inbox.
    pub(super) fn postpone_timer(&mut self, host: HostId, key: usize) -> bool {
        let (clock, state) = (self.clock(host), &mut self.hosts[host.0]);
        let Some(cpu) = state.cpu.as_mut().filter(|_| !state.inbox.is_empty()) else {
            return false;
        };
        let connection = self.connections[key].connection.as_ref();
        let is_overdue = connection.is_some_and(|it| it.is_overdue(clock));
        if is_overdue && cpu.overdue.iter().all(|it| it.key != key) {
            cpu.overdue.push_back(Overdue {
                key,
                since: clock,
                inbox_end: state.inbox.end(),
            });
        }
        is_overdue
    }

    fn take_overdue(&mut self, host: HostId) -> Option<Overdue> {
        let state = &mut self.hosts[host.0];
        let overdue = &mut state.cpu.as_mut()?.overdue;
        overdue
            .front()
            .filter(|it| it.inbox_end <= state.inbox.taken())?;
        overdue.pop_front()
    }

    /// Reads the datagrams of one iteration, and then flushes their connections.
    pub(super) fn read_inbox(&mut self, host: HostId) {
        let (mut touched, mut count) = (std::mem::take(&mut self.touched), 0);
        while let batch @ [_, ..] =
            &mut self.hosts[host.0].inbox.take_batch(RECEIVE_BATCH - count)[..]
        {
            count += batch.len();
            self.receive_batch(host, batch, &mut touched);
        }
        if let Some(cpu) = &mut self.hosts[host.0].cpu {
            cpu.charge(self.now, count);
        }
        touched.sort_unstable();
        touched.dedup();
        for key in touched.drain(..) {
            self.charge_handshake(host, key);
            self.prepare_flush(host, key);
            self.flush(key);
        }
        self.touched = touched;
        self.arm_endpoint(host);
    }

    /// Delivers a GRO batch.
    fn receive_batch(&mut self, host: HostId, batch: &mut [Datagram], touched: &mut Vec<usize>) {
        let Datagram { from, to, ecn, .. } = batch[0];
        let (meta, stride, mut slab) = (
            Meta {
                from,
                to_ip: None,
                ecn,
            },
            batch[0].bytes.len(),
            None,
        );
        let buffer = match batch {
            [one] => Buffer::Bytes(&mut one.bytes),
            _ => {
                let mut joined = Slab::new();
                for (index, datagram) in batch.iter().enumerate() {
                    joined.space()[index * stride..][..stride].copy_from_slice(&datagram.bytes);
                }
                Buffer::Slab(slab.insert(Arc::new(joined)), stride * batch.len())
            }
        };
        self.receive(
            host,
            Via::Udp(to),
            &mut Received::new(buffer, stride, &meta),
            |key| touched.push(key),
        );
    }

    /// Limits the window after an overflow.
    fn prepare_flush(&mut self, host: HostId, key: usize) {
        let state = &self.hosts[host.0];
        let (Some(_), Some(connection)) = (&state.cpu, &mut self.connections[key].connection)
        else {
            return;
        };

        let is_short = state
            .inbox
            .overflowed_at()
            .is_some_and(|at| self.now < at + INFLOW_LIMIT_LIFE);
        let is_limited = |it: &Inflow| is_short && it.min_rtt < Some(Inflow::NEAR_RTT);
        let inflow = connection.inflow().filter(is_limited);
        connection.limit_inflow(inflow.map(|it| it.received + INFLOW_BYTES));
        self.connections[key].checker.is_inflow_limited = inflow.is_some();
    }
}
