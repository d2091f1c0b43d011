//! Flushes a connection after each input, runs its application, and rearms its timer.

use std::net::SocketAddr;

use aqueduct_proto::connection::Readiness;
use aqueduct_proto::drive::{Handshakes, News, Origin, Peers, Sighting, flush};
use aqueduct_proto::time::Deadline;
use aqueduct_proto::trace::Tracer;
use aqueduct_proto::wire::{self, Batch, Kind, Transmit};

use super::output::{Output, ROUNDS_MAX};
use crate::network::SimEvent;
use crate::{HostId, Sim};

impl Sim {
    /// Flushes a connection, and again after each time that this wakes its application.
    pub(crate) fn flush(&mut self, key: usize) {
        let host = self.connections[key].app_state.report.host;
        if self.is_stopped(host) {
            return;
        }
        for _ in 0..ROUNDS_MAX {
            let Some(mut connection) = self.connections[key].connection.take() else {
                return;
            };
            let flushed = flush(
                &mut connection,
                self.clock(host),
                &mut Output::new(self, key),
            );
            self.connections[key].connection = Some(connection);
            if let Some(news) = &flushed.news {
                self.apply_news(host, key, news);
            }
            if flushed.ready == Readiness::default() || self.violation.is_some() {
                return self.check_and_rearm(key, flushed.deadline);
            }
            self.wake_application(key);
        }
        self.violate(format!("endless output: {ROUNDS_MAX} rounds of events"));
    }

    fn apply_news(&mut self, id: HostId, key: usize, news: &News) {
        let (clock, host, slot) = (
            self.clock(id),
            &mut self.hosts[id.0],
            &mut self.connections[key],
        );
        if let Some(connection) = &mut slot.connection {
            news.apply(
                clock,
                &mut host.endpoint,
                (slot.handle, connection),
                Origin::default(),
            );
        }
        if let Some(peer_cid) = news.opened {
            slot.app_state.report.opened_at.get_or_insert(self.now);
            slot.app_state.peer_flow = self.ledger.find(peer_cid);
            if std::mem::take(&mut slot.is_unauthenticated) {
                host.accepted.push(key);
            }
        }
        if let Some(reason) = &news.failure {
            slot.app_state.failure = Some(reason.clone());
        }
        if news.closed.is_some() {
            slot.app_state.report.closed_at = Some(self.now);
            if slot.is_unauthenticated {
                (slot.app, slot.app_state.is_released) = (None, true);
            }
            host.set_slot(slot.handle, None);
            slot.is_removed = true;
        }
        self.arm_endpoint(id);
    }

    /// Lends a batch to `act`.
    pub(super) fn with_batch<T>(&mut self, act: impl FnOnce(&mut Self, &mut Batch) -> T) -> T {
        let mut batch = self.batch.take().unwrap_or_default();
        let result = act(self, &mut batch);
        self.batch = Some(batch);
        result
    }

    /// Passes the reports about absent peers on to their other connections, if that is due.
    pub(super) fn share_absences(&mut self, host: HostId) {
        let (clock, state) = (self.clock(host), &mut self.hosts[host.0]);
        let keys = state
            .by_slot
            .iter()
            .flatten()
            .map(|key| (self.connections[*key].first_remote.ip(), *key));
        let inspect = |key: &usize| {
            Sighting::of(
                self.connections[*key].connection.as_ref()?,
                Origin::default(),
            )
        };
        for (key, report) in Peers::of(&mut state.endpoint).scan(clock, keys, inspect) {
            if let Some(connection) = &mut self.connections[key].connection {
                report.deliver(clock, connection);
            }
            self.flush(key);
        }
    }

    pub(super) fn send_batch(
        &mut self,
        host: HostId,
        from: SocketAddr,
        transmit: &Transmit,
        batch: &Batch,
    ) {
        let is_reset = |bytes| wire::peek(bytes).is_ok_and(|header| header.kind == Kind::Rst);
        if self.is_reset && batch.datagrams().any(is_reset) {
            self.violate("sent a RST in response to a RST".to_owned());
        }
        for datagram in batch.datagrams() {
            self.network.send(self.now, host, from, transmit, datagram);
        }
        if let Some(cpu) = &mut self.hosts[host.0].cpu {
            cpu.charge(self.now, batch.datagrams().count());
        }
    }

    /// Checks the invariants of a flushed connection, and rearms its timer.
    fn check_and_rearm(&mut self, key: usize, deadline: Option<Deadline>) {
        let (now, timing) = (
            self.now,
            self.hosts[self.connections[key].app_state.report.host.0].clock,
        );
        let clock = timing.reading(now);
        let slot = &mut self.connections[key];
        let Some(connection) = &mut slot.connection else {
            return;
        };
        if self.hosts[slot.app_state.report.host.0].sends_refused_until <= now {
            let (host, peer) = (slot.app_state.report.host, slot.peer_host);
            let floor = peer.map(|peer| self.network.round_trip_min(host, peer));
            // A coarse clock can underestimate the RTT by one tick.
            let rtt_min = floor.unwrap_or_default().saturating_sub(timing.step());
            let info = connection.info(clock);
            let mut checked = slot.checker.on_drained(connection, &info, rtt_min);
            if !slot.is_removed && !connection.is_failed() {
                checked = checked.and_then(|()| slot.checker.check_packets(&info));
            }
            if let Err(violation) = checked {
                return self.violate(violation);
            }
        }
        if slot.is_removed {
            // The trace is complete. Close its file, because file descriptors are limited.
            slot.tracer = Tracer::default();
            if slot.app_state.is_released {
                slot.connection = None;
                if let Some(flow) = slot.app_state.peer_flow {
                    self.ledger.flow_mut(flow).on_reader_gone();
                }
            }
            let host = slot.app_state.report.host;
            return self.arm_endpoint(host);
        }
        let deadline = deadline.map(|deadline| timing.due(now, deadline.at));
        // Queue a timer event only if the new deadline is earlier than the armed timer. The armed
        // timer's event then becomes stale. A later deadline needs no event yet, because the armed
        // timer fires first and is rearmed then.
        if let Some(at) = deadline.filter(|at| slot.timer.is_none_or(|armed| *at < armed)) {
            slot.timer = Some(at);
            self.network
                .queue
                .push(at, SimEvent::ConnectionTimer { connection: key });
        }
    }

    pub(crate) fn arm_endpoint(&mut self, host: HostId) {
        let state = &mut self.hosts[host.0];
        let scan = Peers::scan_deadline(&state.endpoint);
        let due = state.endpoint.poll_timeout().into_iter().chain(scan).min();
        let due = due.map(|at| state.clock.due(self.now, at));
        let free_at = state
            .cpu
            .as_ref()
            .map_or(self.now, |it| it.busy_until.max(self.now));
        let due = match Handshakes::start_deadline(&state.endpoint) {
            Some(at) => {
                let start = state.clock.due(self.now, at);
                Some(due.map_or(start, |it| it.min(start)).max(free_at))
            }
            None => due,
        };
        if let Some(at) = due.filter(|at| state.timer.is_none_or(|armed| *at < armed)) {
            state.timer = Some(at);
            self.network
                .queue
                .push(at, SimEvent::EndpointTimer { host });
        }
    }
}
