//! A driver for one connection between two hosts, with UDP and TCP.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct::connection::{Connection, IcmpError, LinkAction, LinkError, LinkState};
use aqueduct::endpoint::{Endpoint, Listening, Route};
use aqueduct::time::Time;
use aqueduct::wire::{self, Batch, Kind, Meta};
use aqueduct::{Config, Info, Transport};
use aqueduct_testkit::wait::byte_at;

pub(super) const CLIENT: usize = 0;
pub(super) const SERVER: usize = 1;
pub(super) const RTT: Duration = Duration::from_millis(80);
const TICK: Duration = Duration::from_millis(10);
/// The packets that one direction of a link holds.
const LINK_PACKETS: usize = 64;

/// What happens to the packets toward one host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Filter {
    Pass,
    Drop,
    Reject,
    /// Drops UDP packets of more than 200 bytes.
    DropLarge,
    /// Passes only the SYN and the SYNACK over UDP.
    PassSyn,
}

/// Packets with their times of arrival.
type Queue = VecDeque<(Time, Vec<u8>)>;

struct Link {
    connects_at: Option<Time>,
    toward: [Queue; 2],
}

pub(super) struct Pair {
    pub(super) client: Connection,
    server: Option<Connection>,
    pub(super) udp: [Filter; 2],
    pub(super) tcp: [Filter; 2],
    /// The bytes that each side writes per tick.
    pub(super) rates: [usize; 2],
    /// The host whose process is stopped. Packets for it wait, as in its sockets.
    pub(super) paused: Option<usize>,
    /// Whether the applications read what arrives.
    pub(super) is_reading: bool,
    pub(super) links_opened: u16,
    /// How often the client has changed its transport.
    pub(super) switches: usize,
    /// The number of packets sent over UDP.
    pub(super) datagrams: usize,
    /// Their bytes, for each sender.
    pub(super) udp_bytes: [usize; 2],
    /// How many of them had the size of a check of UDP, and were from the client.
    pub(super) checks: usize,
    endpoints: [Endpoint; 2],
    config: Arc<Config>,
    now: Time,
    toward: [Queue; 2],
    /// Rejected datagrams, on their way back to each sender.
    errors: [Queue; 2],
    link: Option<Link>,
    written: [usize; 2],
    read: [usize; 2],
    batch: Batch,
}

fn address(host: usize, port: u16) -> SocketAddr {
    ([192, 0, 2, 1 + host as u8], port).into()
}

fn is_opening(packet: &[u8]) -> bool {
    wire::glance(packet).is_ok_and(|it| matches!(it.kind, Kind::Syn | Kind::SynAck))
}

impl Pair {
    pub(super) fn new(config: Config) -> Self {
        let config = Arc::new(config);
        let mut endpoints = [1, 2].map(|seed| Endpoint::new(Arc::default(), [seed; 32]));
        endpoints[SERVER].set_listening(Listening::Yes, &config);
        let connected =
            endpoints[CLIENT].connect(Time::ZERO, address(SERVER, 4_000), config.clone());
        let mut client = connected.expect("a valid address").1;
        client.enable_failover();
        client.enable_tcp(Transport::Udp);
        Pair {
            client,
            server: None,
            udp: [Filter::Pass; 2],
            tcp: [Filter::Pass; 2],
            rates: [0; 2],
            paused: None,
            is_reading: true,
            links_opened: 0,
            switches: 0,
            datagrams: 0,
            udp_bytes: [0; 2],
            checks: 0,
            endpoints,
            config,
            now: Time::ZERO,
            toward: Default::default(),
            errors: Default::default(),
            link: None,
            written: [0; 2],
            read: [0; 2],
            batch: Batch::new(),
        }
    }

    pub(super) fn server(&mut self) -> &mut Connection {
        self.server.as_mut().expect("an accepted connection")
    }

    pub(super) fn transports(&self) -> [Transport; 2] {
        let server = self.server.as_ref().map(Connection::transport);
        [self.client.transport(), server.unwrap_or_default()]
    }

    pub(super) fn infos(&mut self) -> [Info; 2] {
        let now = self.now;
        [self.client.info(now), self.server().info(now)]
    }

    pub(super) fn has_link(&self) -> bool {
        self.link.is_some()
    }

    /// Ends the link as the exit of a process does, and refuses new ones.
    pub(super) fn close_link(&mut self) {
        let now = self.now;
        (self.link, self.tcp) = (None, [Filter::Reject; 2]);
        self.client.handle_link_error(now, LinkError::Closed);
        self.server().handle_link_error(now, LinkError::Closed);
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let until = self.now + time;
        self.run_until(|pair| pair.now >= until);
    }

    /// Returns how long it took.
    #[track_caller]
    pub(super) fn run_until(&mut self, is_done: impl Fn(&Pair) -> bool) -> Duration {
        let began = self.now;
        loop {
            let before = self.client.transport();
            self.advance_link();
            for host in [CLIENT, SERVER] {
                if self.paused != Some(host) {
                    self.serve(host);
                }
            }
            self.switches += usize::from(before != self.client.transport());
            if is_done(self) {
                return self.now - began;
            }
            assert!(self.now - began < Duration::from_secs(1_000), "no end");
            self.now += TICK;
        }
    }

    /// Stops writing, and checks that everything written is soon read.
    #[track_caller]
    pub(super) fn assert_all_delivered(&mut self) {
        self.rates = [0; 2];
        self.run_for(Duration::from_secs(2));
        assert_eq!(
            (self.client.take_error(), self.server().take_error()),
            (None, None)
        );
        assert_eq!(
            self.written,
            [self.read[SERVER], self.read[CLIENT]],
            "{:?}",
            self.transports()
        );
    }

    fn connection(&mut self, host: usize) -> Option<&mut Connection> {
        [Some(&mut self.client), self.server.as_mut()]
            .into_iter()
            .nth(host)?
    }

    /// Returns the address of `host` on a transport. Each link has another client port.
    fn address(&self, host: usize, transport: Transport) -> SocketAddr {
        match (host, transport) {
            (CLIENT, Transport::Tcp) => address(host, 4_000 + self.links_opened - 1),
            _ => address(host, 4_000),
        }
    }

    fn advance_link(&mut self) {
        let (now, local) = (self.now, self.address(CLIENT, Transport::Tcp));
        let is_due = |it: &&mut Link| it.connects_at.is_none_or(|at| at <= now);
        let Some(link) = self.link.as_mut().filter(is_due) else {
            return;
        };
        if self.tcp.contains(&Filter::Reject) {
            let error = link
                .connects_at
                .map_or(LinkError::Other, |_| LinkError::Refused);
            self.link = None;
            self.client.handle_link_error(now, error);
        } else if !self.tcp.contains(&Filter::Drop) && link.connects_at.take().is_some() {
            self.client.handle_link_connected(now, local);
        }
    }

    fn serve(&mut self, host: usize) {
        let now = self.now;
        let pop = |queue: &mut Queue| {
            queue.front().filter(|it| it.0 <= now)?;
            queue.pop_front().map(|it| it.1)
        };
        while let Some(packet) = pop(&mut self.toward[host]) {
            match self.udp[host] {
                Filter::Drop => {}
                Filter::DropLarge if packet.len() > 200 => {}
                Filter::PassSyn if !is_opening(&packet) => {}
                Filter::Pass | Filter::DropLarge | Filter::PassSyn => {
                    self.receive(host, Transport::Udp, &packet)
                }
                Filter::Reject => self.errors[1 - host].push_back((now + RTT / 2, packet)),
            }
        }
        while let Some(packet) = pop(&mut self.errors[host]) {
            let (kind, _, number) = wire::quoted(&packet).expect("a packet");
            let quoted = kind.is_numbered().then_some(number);
            if let Some(connection) = self
                .connection(host)
                .filter(|it| quoted.is_some() || !it.is_open())
            {
                connection.handle_icmp(now, IcmpError::PortUnreachable, quoted);
            }
        }
        let is_passing = self.tcp == [Filter::Pass; 2];
        while let Some(packet) =
            (self.link.as_mut().filter(|_| is_passing)).and_then(|it| pop(&mut it.toward[host]))
        {
            self.receive(host, Transport::Tcp, &packet);
        }
        self.run_application(host);
        self.flush(host);
    }

    fn receive(&mut self, host: usize, transport: Transport, bytes: &[u8]) {
        let meta = Meta {
            from: self.address(1 - host, transport),
            to_ip: None,
            ecn: None,
        };
        let now = self.now;
        if self.endpoints[host].find_sealed(bytes).is_some() {
            let open = |it: &mut Connection| {
                it.handle_sealed(now, &meta, &mut bytes.to_vec(), bytes.len());
            };
            return self.deliver(host, transport, open);
        }
        self.batch.clear();
        let endpoint = &mut self.endpoints[host];
        let route = endpoint.handle_packet_over(transport, now, &meta, bytes, &mut self.batch);
        let packet = match route {
            Route::Connection(_, packet) => packet,
            Route::Arrival(arrival, packet) => {
                self.server = Some(
                    self.endpoints[host]
                        .accept(now, arrival, self.config.clone())
                        .1,
                );
                self.server().enable_tcp(transport);
                packet
            }
            Route::Reply(to) => return self.send(host, transport, to.to),
            Route::Drop(_) => return,
        };
        let deliver = |it: &mut Connection| it.handle_packet(now, &meta, &packet, bytes.len());
        self.deliver(host, transport, deliver);
    }

    fn deliver(
        &mut self,
        host: usize,
        transport: Transport,
        deliver: impl FnOnce(&mut Connection),
    ) {
        let connection = self.connection(host).expect("it was routed");
        match transport {
            Transport::Udp => deliver(connection),
            Transport::Tcp => connection.receive_over_tcp(host == SERVER, deliver),
        }
    }

    fn run_application(&mut self, host: usize) {
        let (written, read, rate) = (self.written[host], self.read[host], self.rates[host]);
        let is_reading = self.is_reading;
        let Some(connection) = self.connection(host).filter(|it| it.is_open()) else {
            return;
        };
        let data = Vec::from_iter((written..written + rate).map(|at| byte_at(1, at)));
        let wrote = (rate > 0).then(|| connection.write(&data).ok()).flatten();
        let mut got = vec![0; if is_reading { connection.unread() } else { 0 }];
        let len = (!got.is_empty()).then(|| connection.read(&mut got).expect("data"));
        assert!((read..).zip(&got).all(|(at, byte)| *byte == byte_at(1, at)));
        self.written[host] += wrote.unwrap_or(0);
        self.read[host] += len.unwrap_or(0);
    }

    fn flush(&mut self, host: usize) -> Option<()> {
        let now = self.now;
        if self
            .connection(host)?
            .poll_timeout()
            .is_some_and(|due| due.at <= now)
        {
            self.connection(host)?.handle_timeout(now);
        }
        if let Some(action) = self.connection(host)?.poll_link() {
            self.links_opened += u16::from(action == LinkAction::Open);
            self.link = (action == LinkAction::Open).then(|| Link {
                connects_at: Some(now + RTT),
                toward: Default::default(),
            });
        }
        loop {
            let remote = self.connection(host)?.current_remote();
            let state = match self.queue_to(1 - host, remote).map(|it| it.len()) {
                Some(len) if len < LINK_PACKETS => LinkState::Writable,
                Some(_) => LinkState::Full,
                // The close of a link does not pass a block either.
                None if self.tcp == [Filter::Drop; 2] => LinkState::Full,
                None => LinkState::Missing,
            };
            let connection = [Some(&mut self.client), self.server.as_mut()]
                .into_iter()
                .nth(host)??;
            connection.set_link_state(now, state);
            self.batch.clear();
            let (to, transport) = (
                connection.poll_transmit(now, &mut self.batch)?.to,
                connection.batch_transport(),
            );
            self.send(host, transport, to);
        }
    }

    fn queue_to(&mut self, host: usize, to: SocketAddr) -> Option<&mut Queue> {
        let is_there = to == self.address(host, Transport::Tcp);
        let link = self
            .link
            .as_mut()
            .filter(|it| is_there && it.connects_at.is_none());
        link.map(|it| &mut it.toward[host])
    }

    fn send(&mut self, from: usize, transport: Transport, to: SocketAddr) {
        let at = self.now + RTT / 2;
        let packets = Vec::from_iter(self.batch.datagrams().map(|it| (at, it.to_vec())));
        match transport {
            Transport::Udp => {
                self.datagrams += packets.len();
                self.udp_bytes[from] += self.batch.bytes().len();
                self.checks += usize::from(from == CLIENT && self.batch.bytes().len() == 1_200);
                self.toward[1 - from].extend(packets);
            }
            Transport::Tcp => self
                .queue_to(1 - from, to)
                .into_iter()
                .for_each(|it| it.extend(packets.clone())),
        }
    }
}
