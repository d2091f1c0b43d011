//! Drives hosts as a runtime would: delivers datagrams, fires timers, and flushes the affected
//! connection after each input.

mod drain;

use std::net::SocketAddr;
use std::sync::Arc;

use aqueduct_proto::connection::IcmpError;
use aqueduct_proto::endpoint::Route;
use aqueduct_proto::time::Time;
use aqueduct_proto::trace::Tracer;
use aqueduct_proto::wire::{self, Ecn, Kind, Meta, Packet, Transmit};

use super::app::Io;
use super::host::{Occupied, Process};
use super::network::Happening;
use super::parcel::Parcel;
use super::trace::Step;
use super::{HostId, Sim};

/// The most datagrams that a host reads from its socket before it flushes its connections.
const RECEIVE_BATCH: usize = 64;

impl Sim {
    pub(super) fn handle(&mut self, happening: Happening) {
        match happening {
            Happening::Arrival { link, parcel } => self.on_arrival(link, parcel),
            Happening::Departure { link, parcel } => self.network.enter(self.now, link, parcel),
            Happening::Joins { link, parcel } => self.network.join(self.now, link, parcel),
            Happening::Served { bottleneck } => self.network.serve(self.now, bottleneck),
            Happening::Release { link, id } => self.network.release(self.now, link, id),
            Happening::PortUnreachable { host, parcel } => self.on_unreachable(host, &parcel),
            Happening::ConnectionTimer { connection } => self.on_connection_timer(connection),
            Happening::EndpointTimer { host } => self.on_endpoint_timer(host),
            Happening::Application { connection } => self.on_application_timer(connection),
            Happening::Resume { host } => self.on_resume(host),
            Happening::Action(action) => action(self),
        }
    }

    fn on_arrival(&mut self, link: usize, parcel: Parcel) {
        let (sender, receiver) = self.network.ends(link);
        let host = &mut self.hosts[receiver.0];
        if host.address != parcel.to {
            return;
        }
        let now = self.now;
        self.network
            .trace
            .record(now, Step::Delivered, sender, receiver, &parcel.bytes);
        match host.process {
            Process::Running => {
                self.arrive(receiver, parcel.from, parcel.ecn, &parcel.bytes);
                self.network.recycle(parcel.bytes);
            }
            Process::Paused(_) => host.store(parcel),
            Process::Dead => {
                let way_back = self.network.route(receiver, sender);
                if let Some(back) = way_back {
                    let at = now + self.network.links[back].link.delay;
                    let event = Happening::PortUnreachable {
                        host: sender,
                        parcel,
                    };
                    self.network.queue.push(at, event);
                }
            }
        }
    }

    /// Delivers one datagram to a host, and processes the resulting output.
    pub(super) fn arrive(
        &mut self,
        host: HostId,
        from: SocketAddr,
        ecn: Option<Ecn>,
        bytes: &[u8],
    ) {
        self.is_reset = wire::glance(bytes).is_ok_and(|glance| glance.kind == Kind::Rst);
        if let Some(key) = self.receive(host, from, ecn, bytes) {
            self.drain(key);
        }
        self.is_reset = false;
        self.relieve(host);
        self.arm_endpoint(host);
    }

    /// Evicts stalled connections while the host is out of buffer memory.
    fn relieve(&mut self, host: HostId) {
        let now = self.clock(host);
        while let Some((handle, eviction)) = self.hosts[host.0].endpoint.poll_eviction_at(now) {
            let Some(key) = self.hosts[host.0].connection(handle) else {
                continue;
            };
            let connection = self.connections[key].connection.as_mut();
            if connection.is_some_and(|it| it.evict_with(eviction)) {
                self.drain(key);
            }
        }
    }

    /// Routes a datagram, and returns the connection that received it, if any.
    fn receive(
        &mut self,
        host: HostId,
        from: SocketAddr,
        ecn: Option<Ecn>,
        bytes: &[u8],
    ) -> Option<usize> {
        let now = self.clock(host);
        let meta = Meta {
            from,
            to_ip: None,
            ecn,
        };
        let state = &mut self.hosts[host.0];
        if let Some(handle) = state.endpoint.find_sealed(bytes) {
            let key = state.connection(handle)?;
            self.connections[key].receive_sealed(now, &meta, bytes);
            return Some(key);
        }
        self.batch.clear();
        match state
            .endpoint
            .handle_datagram(now, &meta, bytes, &mut self.batch)
        {
            Route::Connection(handle, packet) => {
                let key = state.connection(handle);
                match key {
                    Some(key) => self.deliver(key, &meta, &packet, bytes.len()),
                    None => self.violate("a route to a connection that was removed".to_owned()),
                }
                key
            }
            Route::Arrival(arrival, packet) => {
                let listener = state.listener.as_mut()?;
                let config = Arc::clone(&listener.config);
                let app = (listener.make)();
                let (handle, connection) = state.endpoint.accept(now, arrival, Arc::clone(&config));
                let key = self.add_connection(host, handle, connection, (&config, app));
                if !config.is_secure() {
                    self.hosts[host.0].accepted.push(key);
                }
                self.connections[key].is_unauthenticated = config.is_secure();
                self.deliver(key, &meta, &packet, bytes.len());
                self.wake_application(key);
                Some(key)
            }
            Route::Reply(transmit) => {
                self.check_reply(from, bytes.len(), &transmit);
                self.send_batch(host, &transmit);
                None
            }
            Route::Drop(_) => None,
        }
    }

    /// Checks that a stateless reply goes to the sender and is no larger than the datagram that
    /// caused it. ACKs are exempt from the size limit, because they go to the known peer of a
    /// connection in TIME_WAIT.
    fn check_reply(&mut self, from: SocketAddr, len: usize, reply: &Transmit) {
        let bytes = self.batch.bytes();
        let answer = bytes.len();
        let is_stranger = wire::glance(bytes).is_ok_and(|glance| glance.kind != Kind::Ack);
        if (is_stranger && answer > len) || reply.to != from {
            self.violate(format!(
                "I7: {answer} bytes to {} for {len} of {from}",
                reply.to
            ));
        }
    }

    fn deliver(&mut self, key: usize, meta: &Meta, packet: &Packet<'_>, len: usize) {
        let now = self.clock(self.connections[key].seat.report.host);
        let occupied = &mut self.connections[key];
        occupied.tap.on_received(meta.from, packet, len);
        if let Some(connection) = &mut occupied.connection {
            connection.handle_packet(now, meta, packet, len);
        }
    }

    fn on_unreachable(&mut self, host: HostId, parcel: &Parcel) {
        let now = self.clock(host);
        let state = &mut self.hosts[host.0];
        let Some(quoted) = state.endpoint.find_quoted(parcel.to, &parcel.bytes) else {
            return;
        };
        let Some(key) = state.connection(quoted.handle) else {
            return;
        };
        if let Some(connection) = &mut self.connections[key].connection {
            connection.handle_icmp(now, IcmpError::PortUnreachable, quoted.number);
        }
        self.drain(key);
    }

    fn on_connection_timer(&mut self, key: usize) {
        let now = self.now;
        let occupied = &mut self.connections[key];
        if occupied.timer != Some(now) {
            return;
        }
        occupied.timer = None;
        let host = occupied.seat.report.host;
        if self.is_stopped(host) {
            return;
        }
        let clock = self.clock(host);
        let occupied = &mut self.connections[key];
        // The real runtime compacts idle connections. Do the same here, so that every scenario
        // checks that compaction loses no state.
        if let Some(idle) = occupied.connection.take_if(|it| it.idle_since().is_some()) {
            occupied.connection = Some(idle.pack().unpack());
        }
        let Some(connection) = &mut occupied.connection else {
            return;
        };
        if connection
            .poll_timeout()
            .is_some_and(|deadline| deadline.at <= clock)
        {
            if let Err(violation) = occupied.tap.on_timer(now) {
                return self.violate(violation);
            }
            connection.handle_timeout(clock);
        }
        self.drain(key);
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
            self.arm_endpoint(host);
        }
    }

    fn on_application_timer(&mut self, key: usize) {
        let occupied = &mut self.connections[key];
        if occupied.wake != Some(self.now) {
            return;
        }
        occupied.wake = None;
        occupied.seat.wake_wanted = None;
        let host = occupied.seat.report.host;
        if let Process::Paused(until) = self.hosts[host.0].process {
            self.connections[key].seat.wake_wanted = Some(until);
            return self.arm_application(key);
        }
        self.wake_application(key);
        self.drain(key);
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
        while !self.hosts[host.0].inbox.is_empty() {
            self.receive_batch(host);
        }
        for key in 0..self.connections.len() {
            if self.connections[key].seat.report.host == host && !self.connections[key].is_removed {
                self.connections[key].timer = Some(now);
                self.on_connection_timer(key);
            }
        }
        self.hosts[host.0].timer = Some(now);
        self.on_endpoint_timer(host);
    }

    fn receive_batch(&mut self, host: HostId) {
        let mut touched = std::mem::take(&mut self.touched);
        for _ in 0..RECEIVE_BATCH {
            let Some(parcel) = self.hosts[host.0].inbox.pop_front() else {
                break;
            };
            self.hosts[host.0].inbox_bytes -= parcel.bytes.len();
            touched.extend(self.receive(host, parcel.from, parcel.ecn, &parcel.bytes));
        }
        touched.sort_unstable();
        touched.dedup();
        for key in touched.drain(..) {
            self.drain(key);
        }
        self.touched = touched;
        self.arm_endpoint(host);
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
        let occupied = &mut self.connections[key];
        if !occupied.seat.is_released {
            occupied.app = Some(app);
        }
    }

    pub(super) fn act<R>(&mut self, key: usize, act: impl FnOnce(&mut Io<'_>) -> R) -> Option<R> {
        let clock = self.clock(self.connections[key].seat.report.host);
        let occupied = &mut self.connections[key];
        let connection = occupied.connection.as_mut()?;
        let result = act(&mut Io {
            now: self.now,
            clock,
            connection,
            seat: &mut occupied.seat,
            ledger: &mut self.ledger,
            violation: &mut self.violation,
        });
        self.arm_application(key);
        Some(result)
    }

    fn arm_application(&mut self, key: usize) {
        let occupied = &mut self.connections[key];
        if occupied.wake != occupied.seat.wake_wanted {
            occupied.wake = occupied.seat.wake_wanted.map(|at| at.max(self.now));
            if let Some(at) = occupied.wake {
                self.network
                    .queue
                    .push(at, Happening::Application { connection: key });
            }
        }
    }

    /// Drops all connections of a host without notifying their peers, as when its process dies.
    pub(super) fn forget_connections(&mut self, host: HostId) {
        let now = self.now;
        let here = |seat: &super::app_state::Seat| seat.report.host == host;
        for occupied in self.connections.iter_mut().filter(|it| here(&it.seat)) {
            if occupied.connection.take().is_some() && !occupied.is_removed {
                occupied.seat.report.closed_at = Some(now);
                self.ledger.flow_mut(occupied.seat.flow).is_cut = true;
                if let Some(flow) = occupied.seat.peer_flow {
                    self.ledger.flow_mut(flow).is_cut = true;
                }
            }
            if let Some(flow) = occupied.seat.peer_flow {
                self.ledger.flow_mut(flow).on_reader_gone();
            }
            occupied.tracer = Tracer::default();
            occupied.app = None;
            occupied.is_removed = true;
        }
    }

    fn violate(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }
}

impl Occupied {
    /// Behaves like `Connection::handle_sealed`, but also passes the plaintext to the checker.
    fn receive_sealed(&mut self, now: Time, meta: &Meta, bytes: &[u8]) {
        let (Some(connection), mut bytes) = (&mut self.connection, bytes.to_vec()) else {
            return;
        };
        if connection.open_sealed(&mut bytes) {
            if let Ok(packet) = wire::decode(&bytes) {
                self.tap.on_received(meta.from, &packet, bytes.len());
            }
            connection.handle_opened(now, meta, &bytes, bytes.len());
        }
    }
}
