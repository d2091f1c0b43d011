//! Drives hosts as a runtime would: delivers datagrams, fires timers, and flushes the affected
//! connection after each input.

mod busy;
mod flush;
mod input;
mod links;
mod output;

use std::net::SocketAddr;

use aqueduct_proto::trace::Tracer;
use aqueduct_proto::wire::{self, Ecn, Kind};

use self::input::Via;
use super::app::Io;
use super::datagram::Datagram;
use super::host::Process;
use super::network::SimEvent;
use super::sockets::Role;
use super::trace::Step;
use super::{ConnectionKey, HostId, Rejecter, Sim};

impl Sim {
    pub(super) fn handle(&mut self, event: SimEvent) {
        match event {
            SimEvent::Arrival { link, datagram } => self.on_arrival(link, datagram),
            SimEvent::Departure { link, datagram } => self.network.enter(self.now, link, datagram),
            SimEvent::BottleneckArrival { link, datagram } => {
                self.network.join(self.now, link, datagram)
            }
            SimEvent::Transmitted { bottleneck } => self.network.serve(self.now, bottleneck),
            SimEvent::Release { link, id } => self.network.release(self.now, link, id),
            SimEvent::Icmp { host, by, datagram } => self.on_icmp(host, by, &datagram),
            SimEvent::ConnectionTimer { connection } => self.on_connection_timer(connection),
            SimEvent::EndpointTimer { host } => self.on_endpoint_timer(host),
            SimEvent::Application { connection } => self.on_application_timer(connection),
            SimEvent::Segment(end, segment) => self.on_segment(end, segment),
            SimEvent::Retransmission(end) => self.send_segments(end),
            SimEvent::Resume { host } => self.on_resume(host),
            SimEvent::Iteration { host } => self.on_iteration(host),
            SimEvent::Action(action) => action(self),
        }
    }

    fn on_arrival(&mut self, link: usize, mut datagram: Datagram) {
        let (sender, owner) = self.network.ends(link);
        let receiver = self.network.endpoint_at(owner, datagram.to);
        let host = &self.hosts[receiver.0];
        let role = host
            .ports
            .get(&datagram.to)
            .map(|key| self.role(*key, datagram.to));
        if host.address != datagram.to && role.is_none() {
            return;
        }
        let closed = (role == Some(Role::Closed)).then_some(Rejecter::Host);
        if let Some(by) = self.hosts[owner.0].icmp.rejecter(self.now).or(closed) {
            return self.send_icmp(link, by, datagram);
        }
        let host = &mut self.hosts[receiver.0];
        let now = self.now;
        self.network
            .trace
            .record(now, Step::Delivered, sender, receiver, &datagram.bytes);
        match host.process {
            Process::Running if host.cpu.is_none() => {
                let ends = (datagram.from, datagram.to);
                self.arrive(receiver, ends, datagram.ecn, &mut datagram.bytes);
                self.network.recycle(datagram.bytes);
            }
            Process::Running | Process::Paused(_) => {
                host.inbox.push(now, datagram);
                self.schedule_iteration(receiver);
            }
            Process::Dead => self.send_icmp(link, Rejecter::Host, datagram),
        }
    }

    /// Delivers one datagram to a host, and processes the resulting output.
    pub(super) fn arrive(
        &mut self,
        host: HostId,
        ends: (SocketAddr, SocketAddr),
        ecn: Option<Ecn>,
        bytes: &mut [u8],
    ) {
        self.is_reset = wire::peek(bytes).is_ok_and(|header| header.kind == Kind::Rst);
        if let Some(key) = self.receive_one(host, (ends.0, Via::Udp(ends.1)), ecn, bytes) {
            self.flush(key);
        }
        self.is_reset = false;
        self.evict_stalled(host);
        self.arm_endpoint(host);
    }

    /// Evicts stalled connections while the host is out of buffer memory.
    fn evict_stalled(&mut self, host: HostId) {
        let now = self.clock(host);
        while let Some((handle, eviction)) = self.hosts[host.0].endpoint.poll_eviction(now) {
            let Some(key) = self.hosts[host.0].connection(handle) else {
                continue;
            };
            let connection = self.connections[key].connection.as_mut();
            if connection.is_some_and(|it| it.evict(eviction)) {
                self.flush(key);
            }
        }
    }

    fn on_connection_timer(&mut self, key: usize) {
        let now = self.now;
        let slot = &mut self.connections[key];
        if slot.timer != Some(now) {
            return;
        }
        slot.timer = None;
        let host = slot.app_state.report.host;
        if !self.is_stopped(host) && !self.postpone_timer(host, key) {
            self.fire_timer(host, key);
        }
    }

    fn fire_timer(&mut self, host: HostId, key: usize) {
        let (now, clock) = (self.now, self.clock(host));
        let slot = &mut self.connections[key];
        // The real runtime compacts idle connections. Do the same here, so that every scenario
        // checks that compaction loses no state.
        if let Some(idle) = slot.connection.take_if(|it| it.idle_since().is_some()) {
            slot.connection = Some(Box::new(idle.pack().unpack()));
        }
        let Some(connection) = &mut slot.connection else {
            return;
        };
        if connection
            .poll_timeout()
            .is_some_and(|deadline| deadline.at <= clock)
        {
            if let Err(violation) = slot.checker.on_timer(now) {
                return self.violate(violation);
            }
            connection.handle_timeout(clock);
        }
        self.flush(key);
    }

    fn on_endpoint_timer(&mut self, host: HostId) {
        let (now, clock) = (self.now, self.clock(host));
        let state = &mut self.hosts[host.0];
        if state.timer != Some(now) {
            return;
        }
        state.timer = None;
        if state.process == Process::Running {
            if state.endpoint.poll_timeout().is_some_and(|at| at <= clock) {
                state.endpoint.handle_timeout(clock);
            }
            self.start_handshakes(host);
            self.share_absences(host);
            self.arm_endpoint(host);
        }
    }

    fn on_application_timer(&mut self, key: usize) {
        let slot = &mut self.connections[key];
        if slot.wake != Some(self.now) {
            return;
        }
        slot.wake = None;
        slot.app_state.wake_wanted = None;
        let host = slot.app_state.report.host;
        if let Process::Paused(until) = self.hosts[host.0].process {
            self.connections[key].app_state.wake_wanted = Some(until);
            return self.arm_application(key);
        }
        self.wake_application(key);
        self.flush(key);
    }

    /// Resumes a host. Like a delayed event loop iteration, it first reads the queued datagrams and
    /// then fires its timers.
    fn on_resume(&mut self, host: HostId) {
        let now = self.now;
        match self.hosts[host.0].process {
            Process::Paused(until) if until > now => return,
            Process::Dead => return,
            _ => self.hosts[host.0].process = Process::Running,
        }
        while self.hosts[host.0].cpu.is_none() && !self.hosts[host.0].inbox.is_empty() {
            self.read_inbox(host);
        }
        self.schedule_iteration(host);
        self.read_links(host);
        for key in 0..self.connections.len() {
            if self.connections[key].app_state.report.host == host
                && !self.connections[key].is_removed
            {
                self.connections[key].timer = Some(now);
                self.on_connection_timer(key);
            }
        }
        self.hosts[host.0].timer = Some(now);
        self.on_endpoint_timer(host);
    }

    fn is_stopped(&self, host: HostId) -> bool {
        self.hosts[host.0].process != Process::Running
    }

    // --- applications ---------------------------------------------------------------------------

    pub(super) fn wake_application(&mut self, key: usize) {
        if self.connections[key].is_unauthenticated {
            return;
        }
        let Some(mut app) = self.connections[key].app.take() else {
            return;
        };
        self.act(key, |io| {
            if !io.is_released() {
                app.on_wake(io);
            }
        });
        let slot = &mut self.connections[key];
        if !slot.app_state.is_released {
            slot.app = Some(app);
        }
    }

    pub(super) fn act<R>(&mut self, key: usize, act: impl FnOnce(&mut Io<'_>) -> R) -> Option<R> {
        let clock = self.clock(self.connections[key].app_state.report.host);
        let slot = &mut self.connections[key];
        let connection = slot.connection.as_mut()?;
        let result = act(&mut Io {
            key: ConnectionKey(key),
            now: self.now,
            clock,
            connection,
            app_state: &mut slot.app_state,
            ledger: &mut self.ledger,
            violation: &mut self.violation,
        });
        self.arm_application(key);
        Some(result)
    }

    fn arm_application(&mut self, key: usize) {
        let slot = &mut self.connections[key];
        if slot.wake != slot.app_state.wake_wanted {
            slot.wake = slot.app_state.wake_wanted.map(|at| at.max(self.now));
            if let Some(at) = slot.wake {
                self.network
                    .queue
                    .push(at, SimEvent::Application { connection: key });
            }
        }
    }

    /// Drops all connections of a host without notifying their peers, as when its process dies.
    pub(super) fn drop_connections(&mut self, host: HostId) {
        self.close_host_links(host);
        let now = self.now;
        let here = |app_state: &super::app_state::AppState| app_state.report.host == host;
        for slot in self.connections.iter_mut().filter(|it| here(&it.app_state)) {
            if slot.connection.take().is_some() && !slot.is_removed {
                slot.app_state.report.closed_at = Some(now);
                self.ledger.flow_mut(slot.app_state.flow).is_truncated = true;
                if let Some(flow) = slot.app_state.peer_flow {
                    self.ledger.flow_mut(flow).is_truncated = true;
                }
            }
            if let Some(flow) = slot.app_state.peer_flow {
                self.ledger.flow_mut(flow).on_reader_gone();
            }
            slot.tracer = Tracer::default();
            slot.app = None;
            slot.is_removed = true;
        }
    }

    fn violate(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }
}
