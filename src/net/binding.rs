//! The sockets and shards of one bound address, shared by an endpoint and its listener.

mod dropped;

use std::io;
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aqueduct_proto::config::{Config, EndpointConfig};
use aqueduct_proto::endpoint;

pub(super) use self::dropped::Parts;
use crate::connect::no_address;
use crate::error::{check_process, invalid};
use crate::exit::drain_at_exit;
use crate::runtime::sys::{Mutex, lock};
use crate::runtime::{self, Backlog, Namespace, Port, Shard, Socket, SocketOptions, Udp};

/// How many more ports are tried if the system chooses one whose TCP port is taken.
pub(super) const PORT_TRIES: usize = 32;

/// Starts a shard with a background thread or a tokio task.
pub(super) type Start = fn(endpoint::Endpoint) -> io::Result<Arc<Shard>>;

/// Keeps an endpoint open. It is shared by the endpoint's handles and its listener.
pub(super) struct Binding {
    /// The shards that serve the address. There is at least one.
    pub(super) shards: Vec<BoundShard>,
    /// Selects the shard of the next outgoing connection, round-robin.
    next: AtomicUsize,
    /// The capacity of the accept queue.
    pub(super) backlog: usize,
    /// Held while a listener opens or closes, so that the port is never offered while it has one.
    listening: Mutex<()>,
}

impl Binding {
    /// Validates both configurations and binds the first address that works.
    pub(super) fn bind(
        addr: impl ToSocketAddrs,
        endpoint: EndpointConfig,
        config: &Config,
        start: Start,
    ) -> io::Result<Arc<Self>> {
        let endpoint = prepare(endpoint, config)?;
        dropped::close_excess();
        try_each(addr, |bind| {
            let mut ports_left = if bind.port() == 0 { PORT_TRIES } else { 0 };
            loop {
                let binding = Binding::bind_udp(bind, &endpoint, start)?;
                match binding.with_tcp_port(config) {
                    Err(error) if error.kind() == io::ErrorKind::AddrInUse && ports_left > 0 => {
                        ports_left -= 1;
                    }
                    bound => return bound,
                }
            }
        })
    }

    fn bind_udp(
        bind: SocketAddr,
        endpoint: &Arc<EndpointConfig>,
        start: Start,
    ) -> io::Result<Arc<Self>> {
        let open = || open_shards(bind, endpoint, start);
        // If a dropped binding still has connections at this address, take over its socket:
        // closing it would reset the peers of half-closed connections. Try to bind first,
        // because only the kernel knows for certain whether that socket is in this network
        // namespace.
        if dropped::has_connections(bind) {
            let in_use = || io::ErrorKind::AddrInUse.into();
            if let Ok(shards) = open().or_else(|_| reclaim_shards(bind, endpoint, in_use())) {
                return Ok(Binding::new(shards, endpoint));
            }
        }
        let shards = retry_after_cleanup(Some(bind.port()), open)
            .or_else(|error| reclaim_shards(bind, endpoint, error))
            .or_else(|error| take_over_shards(bind, endpoint, start, error))
            // The conflicting socket may have closed between the two attempts.
            .or_else(|error| open().map_err(|_| error))?;
        Ok(Binding::new(shards, endpoint))
    }

    /// Binds the TCP port with the same number, if `config` allows TCP.
    fn with_tcp_port(self: Arc<Self>, config: &Config) -> io::Result<Arc<Self>> {
        let BoundShard { shard, udp } = &self.shards[0];
        shard.bind_tcp(udp, config)?;
        Ok(self)
    }

    /// Validates both configurations and uses a socket that the application has bound. Other
    /// processes may be listening on it too, so it is never handed over.
    pub(super) fn from_foreign_socket(
        socket: UdpSocket,
        endpoint: EndpointConfig,
        config: &Config,
        start: Start,
    ) -> io::Result<Arc<Self>> {
        Binding::adopt(
            socket,
            Namespace::current(),
            false,
            (endpoint, config),
            start,
        )
    }

    /// Validates both configurations and uses a socket that the library has bound.
    #[cfg(feature = "tokio")]
    pub(super) fn from_socket(
        socket: UdpSocket,
        namespace: Namespace,
        endpoint: EndpointConfig,
        config: &Config,
        start: Start,
    ) -> io::Result<Arc<Self>> {
        let may_hand_over = has_default_binding(&socket)?;
        Binding::adopt(socket, namespace, may_hand_over, (endpoint, config), start)
    }

    fn adopt(
        socket: UdpSocket,
        namespace: Namespace,
        may_hand_over: bool,
        (endpoint, config): (EndpointConfig, &Config),
        start: Start,
    ) -> io::Result<Arc<Self>> {
        let endpoint = prepare(endpoint, config)?;
        if endpoint.shards() != 1 {
            let why = format!("one socket cannot serve {} shards", endpoint.shards());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        let options = SocketOptions {
            namespace,
            ..SocketOptions::at(socket.local_addr()?, endpoint.socket_buffer())
        };
        let sockets = vec![Socket::adopt(socket, &options)?];
        let port = may_hand_over.then(|| Port::new(&options)).transpose()?;
        let shards = start_shards(sockets, &options, port, &endpoint, start)?;
        Binding::new(shards, &endpoint).with_tcp_port(config)
    }

    fn new(shards: Vec<BoundShard>, endpoint: &EndpointConfig) -> Arc<Self> {
        Arc::new(Binding {
            shards,
            next: AtomicUsize::new(0),
            backlog: endpoint.backlog(),
            listening: Mutex::new(()),
        })
    }

    /// Fails if called in a child process that was forked after the address was bound.
    pub(super) fn check_process(&self) -> io::Result<()> {
        check_process(&self.shards[0].shard, self.local())
    }

    pub(super) fn local(&self) -> SocketAddr {
        self.shards[0].udp.local
    }

    pub(super) fn shards(&self) -> impl Iterator<Item = &Arc<Shard>> {
        self.shards.iter().map(|bound| &bound.shard)
    }

    pub(super) fn parts(&self) -> Parts {
        parts(&self.shards)
    }

    /// Starts admitting incoming connections to `backlog`.
    pub(super) fn listen(&self, backlog: &Arc<Backlog>) -> io::Result<()> {
        self.check_process()?;
        let _listening = lock(&self.listening);
        if !self.shards[0].shard.withdraw_port() {
            let why = format!("another listener has taken over {}", self.local());
            return Err(io::Error::new(io::ErrorKind::AddrInUse, why));
        }
        self.shards[0].shard.listen_on_tcp()?;
        let listening = Vec::from_iter(self.shards().take_while(|shard| shard.listen(backlog)));
        if listening.len() < self.shards.len() {
            listening.iter().for_each(|shard| shard.unlisten(backlog));
            return Err(io::Error::new(
                io::ErrorKind::AddrInUse,
                "the endpoint already has a listener, or its event loop has stopped",
            ));
        }
        Ok(())
    }

    /// Stops admitting incoming connections, and lets another process bind the address.
    pub(super) fn unlisten(self: &Arc<Self>, backlog: &Arc<Backlog>) {
        if self.check_process().is_err() {
            return;
        }
        let _listening = lock(&self.listening);
        self.shards().for_each(|shard| shard.unlisten(backlog));
        // Otherwise the binding is dropped next, which may close the sockets and need no offer.
        if Arc::strong_count(self) > 1 {
            self.shards[0].shard.offer_port();
        }
    }

    /// Returns the shard for the next outgoing connection.
    pub(super) fn next(&self) -> &BoundShard {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        &self.shards[next % self.shards.len()]
    }
}

impl Drop for Binding {
    fn drop(&mut self) {
        if self.check_process().is_ok() {
            let parts = parts(&self.shards);
            self.shards.clear();
            parts[0].0.offer_port();
            dropped::remember(&parts);
        }
    }
}

fn prepare(endpoint: EndpointConfig, config: &Config) -> io::Result<Arc<EndpointConfig>> {
    endpoint.validate().map_err(invalid)?;
    config.validate().map_err(invalid)?;
    drain_at_exit();
    Ok(Arc::new(endpoint))
}

fn parts(shards: &[BoundShard]) -> Parts {
    let parts = shards.iter().map(|it| (it.shard.clone(), it.udp.clone()));
    parts.collect()
}

/// Closes the sockets that a dropped binding has left at `local`. Returns false, and closes
/// nothing, if they still have connections. Also returns false if another process offers them.
#[cfg(feature = "tokio")]
pub(super) fn vacate(local: SocketAddr) -> bool {
    let is_used = dropped::has_connections(local);
    if !is_used {
        dropped::close_at(local);
    }
    !is_used && !Port::is_offered(local)
}

/// Whether `bind` would have opened an equivalent socket, so that a successor can use this one.
#[cfg(all(feature = "tokio", target_os = "linux"))]
fn has_default_binding(socket: &UdpSocket) -> io::Result<bool> {
    let socket = socket2::SockRef::from(socket);
    Ok(!socket.reuse_port()? && !matches!(socket.device(), Ok(Some(_))))
}

#[cfg(all(feature = "tokio", not(target_os = "linux")))]
fn has_default_binding(_: &UdpSocket) -> io::Result<bool> {
    Ok(false)
}

/// Calls `open`. If that fails because the port is taken, or no port or descriptor is free, closes
/// the sockets left by dropped streams and listeners, and calls `open` again.
pub(super) fn retry_after_cleanup<T>(
    port: Option<u16>,
    open: impl Fn() -> io::Result<T>,
) -> io::Result<T> {
    match open() {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            port.into_iter().for_each(dropped::close_port);
        }
        Err(error) if is_exhaustion(&error) => dropped::close_all(),
        opened => return opened,
    }
    for shard in runtime::shards() {
        shard.limit_lingering(0);
    }
    open()
}

/// Whether the process or the system is out of descriptors or ephemeral ports.
fn is_exhaustion(error: &io::Error) -> bool {
    // ENFILE and EMFILE on every Unix, and WSAEMFILE.
    let codes = [23, 24, 10_024];
    error.kind() == io::ErrorKind::AddrNotAvailable
        || error.raw_os_error().is_some_and(|it| codes.contains(&it))
}

/// Opens one socket per shard on one address, and starts the shards.
fn open_shards(
    bind: SocketAddr,
    endpoint: &Arc<EndpointConfig>,
    start: Start,
) -> io::Result<Vec<BoundShard>> {
    let mut options = SocketOptions::at(bind, endpoint.socket_buffer());
    let mut sockets = vec![Socket::open(&options)?];
    options.bind = sockets[0].local_addr()?;
    add_sockets(&mut sockets, &mut options, endpoint.shards())?;
    let port = Port::new(&options)?;
    start_shards(sockets, &options, Some(port), endpoint, start)
}

/// Opens further sockets on the address of `sockets`, until there are `count`.
fn add_sockets(
    sockets: &mut Vec<Socket>,
    options: &mut SocketOptions,
    count: usize,
) -> io::Result<()> {
    if sockets.len() >= count {
        return Ok(());
    }
    options.reuse_port = true;
    sockets[0].enable_reuse_port()?;
    match Socket::open(options) {
        Ok(next) => sockets.push(next),
        // gVisor shares a port only among sockets that had `SO_REUSEPORT` when they were bound.
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => sockets.clear(),
        Err(error) => return Err(error),
    }
    while sockets.len() < count {
        sockets.push(Socket::open(options)?);
    }
    if let Err(error) = sockets[0].steer(count) {
        aqueduct_proto::log!(WARN, %error, "the kernel cannot steer packets; shards will forward them");
    }
    Ok(())
}

/// Starts the shards. There are more sockets than shards only if they are inherited.
fn start_shards(
    mut sockets: Vec<Socket>,
    options: &SocketOptions,
    port: Option<Port>,
    endpoint: &Arc<EndpointConfig>,
    start: Start,
) -> io::Result<Vec<BoundShard>> {
    let further = sockets.split_off(endpoint.shards());
    if let Some(port) = &port {
        sockets.iter_mut().for_each(|socket| port.add(socket));
    }
    let mut shards = Vec::new();
    for (core, socket) in runtime::endpoints(endpoint)?.into_iter().zip(sockets) {
        let add = |shard: &Shard| shard.add_socket(socket, options);
        shards.push(BoundShard::open(start(core)?, add)?);
    }
    if shards.len() > 1 {
        Shard::form_group(&parts(&shards));
    }
    if let Some(port) = port {
        port.attach(&parts(&shards), further);
    }
    Ok(shards)
}

/// Takes over the sockets that earlier listeners offer, if they caused the bind failure `error`.
fn take_over_shards(
    bind: SocketAddr,
    endpoint: &Arc<EndpointConfig>,
    start: Start,
    error: io::Error,
) -> io::Result<Vec<BoundShard>> {
    if error.kind() != io::ErrorKind::AddrInUse {
        return Err(error);
    }
    let mut options = SocketOptions::at(bind, endpoint.socket_buffer());
    let (port, mut sockets) = match Port::take_over(&options, endpoint.shards()) {
        Ok(taken) => taken.ok_or(error)?,
        Err(cause) if is_exhaustion(&cause) => return Err(cause),
        // For example, a sandbox may forbid Unix sockets.
        Err(cause) if cause.raw_os_error().is_some() => {
            aqueduct_proto::log!(INFO, target: "aqueduct::transport", %cause, "cannot take over {bind}");
            return Err(error);
        }
        Err(cause) => {
            let why = format!("cannot take over {bind} from a dropped listener: {cause}");
            return Err(io::Error::new(io::ErrorKind::AddrInUse, why));
        }
    };
    add_sockets(&mut sockets, &mut options, endpoint.shards())?;
    start_shards(sockets, &options, Some(port), endpoint, start)
}

/// Takes over the sockets of a dropped binding, if they caused the bind failure `error`.
fn reclaim_shards(
    bind: SocketAddr,
    endpoint: &Arc<EndpointConfig>,
    error: io::Error,
) -> io::Result<Vec<BoundShard>> {
    if error.kind() != io::ErrorKind::AddrInUse {
        return Err(error);
    }
    if let Some(parts) = dropped::reclaim(bind, endpoint) {
        let bound = |(shard, udp)| BoundShard { shard, udp };
        return Ok(parts.into_iter().map(bound).collect());
    }
    // On Linux, the same address can be bound with any number of shards.
    let is_obstacle = |user: &SocketAddr| *user != bind || !cfg!(target_os = "linux");
    let Some(user) = dropped::user_of(bind.port()).filter(is_obstacle) else {
        return Err(error);
    };
    let why = format!(
        "cannot bind {bind}: streams of a dropped listener still use {user}; \
         bind that address with the same number of shards, or close them"
    );
    Err(io::Error::new(io::ErrorKind::AddrInUse, why))
}

/// A shard and its socket. Once this value is dropped, the shard ends when its last connection
/// closes.
pub(super) struct BoundShard {
    pub(super) shard: Arc<Shard>,
    pub(super) udp: Arc<Udp>,
}

impl BoundShard {
    fn open(
        shard: Arc<Shard>,
        add_socket: impl FnOnce(&Shard) -> io::Result<Arc<Udp>>,
    ) -> io::Result<Self> {
        match add_socket(&shard) {
            Ok(udp) => Ok(BoundShard { shard, udp }),
            Err(error) => {
                shard.disown();
                Err(error)
            }
        }
    }
}

impl Drop for BoundShard {
    fn drop(&mut self) {
        if !self.shard.is_inherited() {
            self.shard.disown();
            self.shard.close_unused();
        }
    }
}

/// Calls `act` with each address until it succeeds. If none does, returns the last error.
pub(super) fn try_each<A: ToSocketAddrs, T>(
    addr: A,
    mut act: impl FnMut(SocketAddr) -> io::Result<T>,
) -> io::Result<T> {
    let mut last = None;
    for addr in addr.to_socket_addrs()? {
        match act(addr) {
            Ok(done) => return Ok(done),
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(no_address))
}
