//! The methods of [`Sim`] that open, inspect and operate on connections.

use std::net::SocketAddr;
use std::sync::Arc;

use aqueduct_proto::Transport;
use aqueduct_proto::config::Config;
use aqueduct_proto::connection::{Connection, Info};
use aqueduct_proto::endpoint::{ConnectError, Handle, Listening};

use super::app::{App, Io};
use super::app_state::{AppState, Report};
use super::check::Checker;
use super::host::{ConnectionSlot, ListenerState};
use super::random::Rng;
use super::sockets::Sockets;
use super::{ConnectionKey, HostId, Sim};

impl Sim {
    /// Listens on a host. The closure `make` creates the application of each incoming connection.
    pub fn listen<A: App + 'static>(
        &mut self,
        host: HostId,
        config: Config,
        mut make: impl FnMut() -> A + 'static,
    ) {
        let state = &mut self.hosts[host.0];
        state.endpoint.set_listening(Listening::Yes, &config);
        let make = Box::new(move || -> Box<dyn App> { Box::new(make()) });
        state.listener = Some(ListenerState {
            config: Arc::new(config),
            make,
        });
    }

    /// Sets whether a listening host accepts new connections.
    pub fn set_listening(&mut self, host: HostId, listening: Listening) {
        for endpoint in self.endpoints(host) {
            self.set_port_listening(endpoint, listening);
        }
    }

    /// Like [`Sim::set_listening`], for one endpoint of a program.
    #[doc(hidden)]
    pub fn set_port_listening(&mut self, host: HostId, listening: Listening) {
        let state = &mut self.hosts[host.0];
        if let Some(listener) = &state.listener {
            state.endpoint.set_listening(listening, &listener.config);
        }
    }

    /// Opens a connection between two hosts.
    ///
    /// # Panics
    /// If the endpoint rejects the destination address.
    pub fn connect(
        &mut self,
        from: HostId,
        to: HostId,
        config: Config,
        app: impl App + 'static,
    ) -> ConnectionKey {
        let to = self.address(to);
        self.connect_to(from, to, config, app)
            .expect("the address of a host")
    }

    /// Connects to an address, which need not belong to a host.
    ///
    /// # Errors
    /// See [`Endpoint::connect`](aqueduct_proto::endpoint::Endpoint::connect).
    pub fn connect_to(
        &mut self,
        from: HostId,
        to: SocketAddr,
        config: Config,
        app: impl App + 'static,
    ) -> Result<ConnectionKey, ConnectError> {
        let (now, config) = (self.clock(from), Arc::new(config));
        let endpoint = &mut self.hosts[from.0].endpoint;
        let (handle, connection) = endpoint.connect(now, to, Arc::clone(&config))?;
        Ok(self.start(from, handle, connection, (&config, Box::new(app))))
    }

    /// Starts a simultaneous open. The other host must do the same, with the same token.
    ///
    /// # Errors
    /// As [`Endpoint::connect_rendezvous`](aqueduct_proto::endpoint::Endpoint::connect_rendezvous).
    pub fn connect_rendezvous(
        &mut self,
        from: HostId,
        to: HostId,
        token: u64,
        config: Config,
        app: impl App + 'static,
    ) -> Result<ConnectionKey, ConnectError> {
        let (now, to, config) = (self.clock(from), self.address(to), Arc::new(config));
        let endpoint = &mut self.hosts[from.0].endpoint;
        let (handle, connection) =
            endpoint.connect_rendezvous(now, to, token, Arc::clone(&config))?;
        let key = self.start(from, handle, connection, (&config, Box::new(app)));
        // A simultaneous open uses the socket of its endpoint.
        self.connections[key.0].sockets = Sockets::default();
        Ok(key)
    }

    fn start(
        &mut self,
        host: HostId,
        handle: Handle,
        mut connection: Connection,
        (config, app): (&Config, Box<dyn App>),
    ) -> ConnectionKey {
        connection.enable_tcp(Transport::Udp);
        let key = self.add_connection(host, handle, connection, (config, app));
        if self.hosts[host.0].has_failover {
            self.enable_failover(ConnectionKey(key), &[]);
        }
        if self.hosts[host.0].runs_program() {
            self.connections[key].sockets.use_own_port();
        }
        self.wake_application(key);
        self.flush(key);
        self.stop_on_violation();
        ConnectionKey(key)
    }

    pub(super) fn add_connection(
        &mut self,
        host: HostId,
        handle: Handle,
        mut connection: Connection,
        (config, app): (&Config, Box<dyn App>),
    ) -> usize {
        let key = self.connections.len();
        // Virtual time has no wall-clock equivalent to record in the trace.
        let tracer = connection.open_trace(self.address(host), || None);
        let rng = Rng::new(self.seed, &format!("application {key}"));
        let flow = self.ledger.open(connection.local_cid());
        self.connections.push(ConnectionSlot {
            handle,
            first_remote: connection.remote(),
            peer_host: self.network.host_at(connection.remote()),
            checker: Checker::new(connection.remote(), config),
            tracer,
            sockets: Sockets::default(),
            links: Vec::new(),
            links_opened: 0,
            connection: Some(Box::new(connection)),
            app: Some(app),
            app_state: AppState::new(host, flow, rng),
            timer: None,
            wake: None,
            is_removed: false,
            is_unauthenticated: false,
            is_charged: false,
        });
        self.hosts[host.0].set_slot(handle, Some(key));
        key
    }

    /// Runs a closure as the connection's application. Returns `None` if the connection is gone.
    pub fn with<R>(&mut self, key: ConnectionKey, act: impl FnOnce(&mut Io<'_>) -> R) -> Option<R> {
        let result = self.act(key.0, act);
        self.flush(key.0);
        self.stop_on_violation();
        result
    }

    /// Returns the history of one end of a connection.
    pub fn report(&self, key: ConnectionKey) -> &Report {
        &self.connections[key.0].app_state.report
    }

    /// Returns a connection's statistics, or `None` if it is gone.
    pub fn info(&self, key: ConnectionKey) -> Option<Info> {
        self.connection(key)
            .map(|connection| connection.info(self.clock(self.report(key).host)))
    }

    /// Returns a connection's state machine, or `None` if it is gone.
    pub fn connection(&self, key: ConnectionKey) -> Option<&Connection> {
        self.connections[key.0].connection.as_deref()
    }

    /// Returns the other end of a connection, if it exists.
    pub fn peer(&self, key: ConnectionKey) -> Option<ConnectionKey> {
        let own = &self.connections[key.0].app_state;
        let found = self.connections.iter().position(|other| {
            other.app_state.peer_flow == Some(own.flow)
                || own.peer_flow == Some(other.app_state.flow)
        });
        found.map(ConnectionKey)
    }

    /// Returns the connections that a host has accepted, in order.
    pub fn accepted(&self, host: HostId) -> Vec<ConnectionKey> {
        let endpoints = self.endpoints(host).into_iter();
        let accepted = endpoints.flat_map(|it| &self.hosts[it.0].accepted);
        let mut keys = Vec::from_iter(accepted.copied().map(ConnectionKey));
        if !self.hosts[host.0].other_ports.is_empty() {
            keys.sort_unstable();
        }
        keys
    }

    /// Returns an iterator over all connection ends created so far.
    pub fn connections(&self) -> impl Iterator<Item = ConnectionKey> + use<> {
        (0..self.connections.len()).map(ConnectionKey)
    }

    /// Returns whether a connection has closed, with nothing left to send or receive.
    pub fn is_closed(&self, key: ConnectionKey) -> bool {
        self.connections[key.0].app_state.report.closed_at.is_some()
    }

    /// Returns whether the application has dropped the stream or its process was killed.
    pub fn has_left(&self, key: ConnectionKey) -> bool {
        let slot = &self.connections[key.0];
        slot.app_state.is_released || slot.app.is_none()
    }

    /// Returns whether the peer has read everything that this end wrote, including any end of
    /// stream.
    pub fn is_delivered(&self, key: ConnectionKey) -> bool {
        let flow = self.ledger.flow(self.connections[key.0].app_state.flow);
        flow.read == flow.written && (flow.is_end_seen || !flow.is_finished)
    }

    /// Returns the total number of bytes that applications have read on all connections.
    pub fn bytes_delivered(&self) -> u64 {
        self.ledger.flows().iter().map(|flow| flow.read).sum()
    }

    /// Returns the numbers of live connections and TIME_WAIT entries of a host.
    pub fn endpoint_len(&self, host: HostId) -> (usize, usize) {
        let endpoints = self.endpoints(host).into_iter();
        endpoints.fold((0, 0), |(live, waiting), it| {
            let endpoint = &self.hosts[it.0].endpoint;
            (live + endpoint.len(), waiting + endpoint.time_wait_len())
        })
    }
}
