//! Tests with two connections joined by an in-memory link. Larger tests use the simulator.

use self::socket::{flush_all, flush_one};
use super::*;
use crate::drive::{News, SendOutcome};
use crate::error::{CloseReason, ResetCode};
use crate::wire::Offset;
use crate::wire::{Batch, Body, ConnectionId, Ecn, Meta, Packet, decode};

mod coalesce;
mod conformance;
mod connect;
mod datagrams;
mod gap_window;
mod hostile;
mod late_data;
mod packed;
mod packet_run;
mod path_mtu;
mod receive_limit;
mod repair;
mod shutdown;
mod socket;
mod transfer;

const CLIENT: &str = "192.0.2.1:1000";
const SERVER: &str = "192.0.2.2:2000";
const ONE_WAY: Duration = Duration::from_millis(10);

fn address(text: &str) -> SocketAddr {
    text.parse().expect("an address")
}

fn cid(bits: u64) -> ConnectionId {
    ConnectionId::new(bits).expect("not 0")
}

fn on_socket(meta: &Meta) -> Ingress<'_> {
    let via = Carrier::Socket;
    Ingress { meta, via }
}

/// A datagram in flight.
#[derive(Clone, Debug)]
struct InFlight {
    at: Time,
    to_server: bool,
    bytes: Vec<u8>,
}

/// Decides whether a datagram is delivered, given its index, whether it goes to the server, and its
/// contents.
pub(super) type Filter = Box<dyn FnMut(usize, bool, &Packet<'_>) -> bool>;

/// A client, a server, a virtual clock, and the datagrams in flight between them.
pub(super) struct Pair {
    pub(super) now: Time,
    pub(super) client: Connection,
    server: Option<Connection>,
    config: Arc<Config>,
    in_flight: Vec<InFlight>,
    pub(super) sent: Vec<(Time, bool, Vec<u8>)>,
    pub(super) filter: Filter,
    /// The largest datagram that the local interfaces accept. Larger ones fail with `EMSGSIZE`.
    interface: usize,
    /// The largest datagram that the path carries. Larger ones are silently dropped.
    path_max: usize,
    /// What the flushes of the client and of the server have reported.
    news: [Vec<(News, Readiness)>; 2],
    /// Whether datagrams that arrive together are delivered as one GRO batch.
    uses_gro: bool,
    /// The ECN codepoint to set on datagrams that are delivered in GRO batches.
    mark: Option<Ecn>,
    /// Whether GRO batches use the receive fast path.
    uses_fast_path: bool,
    /// How many packets have taken the receive fast path.
    fast_path_packets: usize,
    /// The addresses of the client and of the server.
    addresses: [SocketAddr; 2],
}

impl Pair {
    fn new(config: Config) -> Self {
        Pair::between([CLIENT, SERVER], config)
    }

    fn between(addresses: [&str; 2], config: Config) -> Self {
        let addresses = addresses.map(address);
        let config = Arc::new(config);
        let open = ActiveOpen {
            remote: addresses[1],
            local_cid: cid(11),
            local_first: PacketNumber::new(5_000),
            service: 0,
            incarnation: 1,
            cached_rtt: None,
        };
        Pair {
            now: Time::from_millis(1),
            client: Connection::connect(Time::from_millis(1), open, config.clone(), 1),
            server: None,
            config,
            in_flight: Vec::new(),
            sent: Vec::new(),
            filter: Box::new(|_, _, _| true),
            interface: 1_472,
            path_max: usize::MAX,
            news: Default::default(),
            uses_gro: false,
            mark: None,
            uses_fast_path: false,
            fast_path_packets: 0,
            addresses,
        }
    }

    /// Returns an idle pair that has completed its handshake.
    pub(super) fn open(config: Config) -> Self {
        let mut pair = Pair::new(config);
        pair.settle();
        assert!(pair.client.is_open() && pair.server().is_open());
        pair
    }

    pub(super) fn server(&mut self) -> &mut Connection {
        self.server
            .as_mut()
            .expect("the server's connection exists")
    }

    /// Flushes both sides.
    fn transmit(&mut self) {
        let sides = [Some(&mut self.client), self.server.as_mut()];
        for (side, to_server) in sides.into_iter().flatten().zip([true, false]) {
            let flushed = flush_all(side, self.now, |batch: &Batch| {
                if batch.segment_size() > self.interface {
                    return SendOutcome::TooLarge(0);
                }
                for bytes in batch.datagrams() {
                    let packet = decode(bytes).expect("a valid packet");
                    let number = self.sent.len();
                    self.sent.push((self.now, to_server, bytes.to_vec()));
                    let passes = bytes.len() <= self.path_max;
                    if (self.filter)(number, to_server, &packet) && passes {
                        self.in_flight.push(InFlight {
                            at: self.now + ONE_WAY,
                            to_server,
                            bytes: bytes.to_vec(),
                        });
                    }
                }
                SendOutcome::All
            });
            let news = flushed.news.map(|it| (*it, flushed.ready));
            self.news[usize::from(!to_server)].extend(news);
        }
    }

    /// Returns each record of a close that the client (0) or the server (1) has reported.
    fn closes(&self, side: usize) -> Vec<CloseRecord> {
        self.news[side]
            .iter()
            .filter_map(|it| it.0.closed)
            .collect()
    }

    /// Returns the time of the next arrival or timeout, if there is one.
    fn next(&self) -> Option<Time> {
        let arrival = self.in_flight.iter().map(|in_flight| in_flight.at).min();
        let timers = [Some(&self.client), self.server.as_ref()];
        let timer = timers
            .into_iter()
            .flatten()
            .filter_map(Connection::poll_timeout);
        arrival
            .into_iter()
            .chain(timer.map(|deadline| deadline.at))
            .min()
    }

    /// Advances the clock to `now`, and handles the arrivals and timeouts that are due.
    fn step(&mut self, now: Time) {
        assert!(
            now >= self.now,
            "a deadline in the past: {now:?} at {:?}",
            self.now
        );
        self.now = now;
        let (due, later) = self
            .in_flight
            .drain(..)
            .partition(|in_flight| in_flight.at <= now);
        self.in_flight = later;
        let due: Vec<InFlight> = due;
        if self.uses_gro {
            self.deliver_gro_batches(&due);
        } else {
            for in_flight in due {
                self.deliver(in_flight.to_server, &in_flight.bytes);
            }
        }
        for side in [Some(&mut self.client), self.server.as_mut()]
            .into_iter()
            .flatten()
        {
            if side
                .poll_timeout()
                .is_some_and(|deadline| deadline.at <= now)
            {
                side.handle_timeout(now);
            }
        }
        self.transmit();
    }

    fn deliver(&mut self, to_server: bool, bytes: &[u8]) {
        let packet = decode(bytes).expect("a packet");
        let from = self.addresses[usize::from(!to_server)];
        let meta = Meta {
            from,
            to_ip: None,
            ecn: None::<Ecn>,
        };
        let now = self.now;
        if !to_server {
            self.client
                .handle_packet(now, on_socket(&meta), &packet, bytes.len());
        } else if let Some(server) = &mut self.server {
            server.handle_packet(now, on_socket(&meta), &packet, bytes.len());
        } else if let Body::Syn(opening) = &packet.body {
            self.respond_to_syn(&packet, opening);
        } else if packet.options.cookie.is_some() {
            let mut server = self.accept(now);
            server.handle_packet(now, on_socket(&meta), &packet, bytes.len());
            self.server = Some(server);
        }
    }

    /// Responds to a SYN like a listening endpoint: with a SYNACK, and without storing state.
    fn respond_to_syn(&mut self, packet: &Packet<'_>, opening: &crate::wire::Opening) {
        use crate::wire::{Kind, Opening, Options, PacketBuilder};
        let mut buffer = [0; 256];
        let first = PacketNumber::new(9_000);
        let mut response = PacketBuilder::new(&mut buffer, Kind::SynAck, Some(opening.cid), first);
        response.opening(&Opening {
            cid: cid(22),
            max_datagram: 65_487,
            window: Window::new(self.config.receive_window()),
            clock: opening.clock,
            service: 0,
        });
        response.options(&Options {
            cookie: Some(b"proof"),
            dgram_max: Some(self.config.datagram_max()),
            ..Options::default()
        });
        let len = response.finish();
        assert!(packet.dcid.is_none());
        self.in_flight.push(InFlight {
            at: self.now + ONE_WAY,
            to_server: false,
            bytes: buffer[..len].to_vec(),
        });
    }

    fn accept(&mut self, now: Time) -> Connection {
        Connection::accept(now, self.passive_open(), self.config.clone(), 2)
    }

    fn passive_open(&self) -> PassiveOpen {
        PassiveOpen {
            remote: self.addresses[0],
            local_ip: None,
            local_cid: cid(22),
            peer_cid: cid(11),
            local_first: PacketNumber::new(9_000),
            local_incarnation: 2,
            peer_first: PacketNumber::new(5_000),
            window: Window::new(self.config.receive_window()),
            promised_window: Window::new(self.config.receive_window()),
            max_datagram: 65_487,
            rtt: Some(2 * ONE_WAY),
            max_ack_delay: None,
            idle_timeout: None,
            dgram_max: Some(self.config.datagram_max()),
            features: None,
            incarnation: None,
        }
    }

    /// Handles all arrivals and timeouts up to `until`, and advances the clock to that time.
    fn run_until(&mut self, until: Time) {
        self.transmit();
        while let Some(next) = self.next().filter(|next| *next <= until) {
            self.step(next.max(self.now));
        }
        self.step(until.max(self.now));
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        self.run_until(self.now + time);
    }

    /// Runs for two seconds, which completes any exchange but is shorter than the user timeout.
    fn settle(&mut self) {
        self.run_for(Duration::from_secs(2));
    }

    /// Returns the direction and kind of each packet from index `from` of `sent` on.
    fn kinds_since(&self, from: usize) -> Vec<(bool, &'static str)> {
        self.sent[from..]
            .iter()
            .map(|(_, to_server, bytes)| {
                let packet = decode(bytes).expect("a packet");
                let kind = match packet.body {
                    Body::Syn(_) => "SYN",
                    Body::SynAck(_) => "SYNACK",
                    Body::Data(_) if packet.flags.fin => "FIN",
                    Body::Data(_) => "DATA",
                    Body::Ack { .. } => "ACK",
                    Body::Probe(_) => "PROBE",
                    Body::Rst { .. } => "RST",
                    Body::Path(_) => "PATH",
                    _ => "other",
                };
                (*to_server, kind)
            })
            .collect()
    }
}

/// Returns the test data for a stream and offset, so that a misplaced byte is detected.
fn byte_at(stream: u64, offset: u64) -> u8 {
    let mixed = (offset ^ (stream << 32)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    mixed.to_be_bytes()[2]
}

fn bytes_of(stream: u64, from: u64, len: usize) -> Vec<u8> {
    (from..)
        .take(len)
        .map(|offset| byte_at(stream, offset))
        .collect()
}

pub(super) fn read_all(connection: &mut Connection) -> Vec<u8> {
    let mut all = Vec::new();
    let mut buf = [0; 4_096];
    while let Ok(read @ 1..) = connection.read(&mut buf) {
        all.extend_from_slice(&buf[..read]);
    }
    all
}
