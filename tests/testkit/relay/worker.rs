//! The relay's thread. Clients, delayed datagrams and work per iteration are all bounded.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use mio::net::UdpSocket;
use mio::{Events, Interest, Poll, Token};

use super::faults::{Faults, Impairments, flip};
use super::{Shared, WAKER};
use crate::random::Random;

/// The maximum number of clients. At the limit, a new client replaces the least recently active
/// client.
const CLIENTS_MAX: usize = 1_024;
/// The maximum number of delayed datagrams. Further ones are dropped.
const DELAYED_MAX: usize = 65_536;
/// The maximum number of datagrams read from one socket before the other sockets are served.
const READ_BATCH_MAX: usize = 64;
/// The requested socket buffer size, large enough that bursts cause no unintended loss.
const SOCKET_BUFFER: usize = 4 << 20;
/// Larger than any UDP payload.
const DATAGRAM_MAX: usize = 65_536;

const FRONT: Token = Token(0);
const FIRST_CLIENT: usize = 2;

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Relaxed);
}

/// The state of the relay's thread: its sockets, clients and delayed datagrams.
pub(super) struct Worker {
    poll: Poll,
    front: Rc<UdpSocket>,
    target: SocketAddr,
    impairments: Impairments,
    shared: Arc<Shared>,
    clients: Vec<Client>,
    by_address: BTreeMap<SocketAddr, usize>,
    clients_seen: u64,
    ready: BTreeSet<Token>,
    delayed: BinaryHeap<Reverse<Delayed>>,
    next_order: u64,
    /// When the rate limit next allows a datagram. Index 0 is toward the clients, and index 1 is
    /// toward the target.
    free_at: [Instant; 2],
}

struct Client {
    address: SocketAddr,
    socket: Rc<UdpSocket>,
    to_target: Random,
    to_client: Random,
    last_active: Instant,
}

/// A delayed datagram, ordered by its due time and then by arrival.
struct Delayed {
    due: Instant,
    order: u64,
    destination: Destination,
    datagram: Vec<u8>,
}

/// The destination of a forwarded datagram.
#[derive(Clone)]
enum Destination {
    ToTarget(Rc<UdpSocket>),
    ToClient(SocketAddr),
}

impl Worker {
    pub(super) fn new(
        poll: Poll,
        mut front: UdpSocket,
        target: SocketAddr,
        impairments: Impairments,
        shared: Arc<Shared>,
    ) -> io::Result<Worker> {
        poll.registry()
            .register(&mut front, FRONT, Interest::READABLE)?;
        Ok(Worker {
            poll,
            front: Rc::new(front),
            target,
            impairments,
            shared,
            clients: Vec::new(),
            by_address: BTreeMap::new(),
            clients_seen: 0,
            ready: BTreeSet::new(),
            delayed: BinaryHeap::new(),
            next_order: 0,
            free_at: [now(); 2],
        })
    }

    pub(super) fn run(mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(256);
        let mut buffer = vec![0; DATAGRAM_MAX];
        while !self.shared.stop.load(Relaxed) {
            match self.poll.poll(&mut events, self.sleep(now())) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => self.ready.extend(events.iter().map(|event| event.token())),
            }
            if self.shared.rebind.swap(false, Relaxed) {
                self.rebind()?;
            }
            self.release(now());
            for token in self.ready.clone() {
                if !self.receive(token, &mut buffer)? {
                    self.ready.remove(&token);
                }
            }
        }
        Ok(())
    }

    fn rebind(&mut self) -> io::Result<()> {
        for (index, client) in self.clients.iter_mut().enumerate() {
            let mut socket = bind(loopback_address(self.target))?;
            socket.connect(self.target)?;
            let token = Token(index + FIRST_CLIENT);
            self.poll
                .registry()
                .register(&mut socket, token, Interest::READABLE)?;
            client.socket = Rc::new(socket);
        }
        Ok(())
    }

    /// Returns the poll timeout: zero if a socket is ready, and `None` if no datagram is delayed.
    fn sleep(&self, now: Instant) -> Option<Duration> {
        if !self.ready.is_empty() {
            return Some(Duration::ZERO);
        }
        let Reverse(next) = self.delayed.peek()?;
        Some(next.due.saturating_duration_since(now))
    }

    fn release(&mut self, now: Instant) {
        while self
            .delayed
            .peek()
            .is_some_and(|Reverse(next)| next.due <= now)
        {
            if let Some(Reverse(delayed)) = self.delayed.pop() {
                self.send(&delayed.destination, &delayed.datagram);
            }
        }
    }

    /// Reads a batch of datagrams from one socket, and returns true if more may be waiting.
    fn receive(&mut self, token: Token, buffer: &mut [u8]) -> io::Result<bool> {
        let client = match token {
            FRONT => None,
            WAKER => return Ok(false),
            Token(other) => Some(other - FIRST_CLIENT),
        };
        for _ in 0..READ_BATCH_MAX {
            let taken = match client {
                None => self.front.recv_from(buffer),
                Some(index) => {
                    let client = &self.clients[index];
                    client
                        .socket
                        .recv(buffer)
                        .map(|length| (length, client.address))
                }
            };
            match taken {
                Ok((length, address)) => {
                    count(&self.shared.received);
                    self.shared.bytes_received.fetch_add(length as u64, Relaxed);
                    let index = match client {
                        None => self.client(address)?,
                        Some(index) => index,
                    };
                    self.impair_and_forward(index, client.is_none(), &mut buffer[..length]);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                // Ignore errors such as ICMP port unreachable, which only concern the endpoints.
                Err(_) => {}
            }
        }
        Ok(true)
    }

    /// Returns the index of the client with this address, and adds the client if it is new.
    fn client(&mut self, address: SocketAddr) -> io::Result<usize> {
        if let Some(&index) = self.by_address.get(&address) {
            return Ok(index);
        }
        let mut client = Client::new(
            address,
            self.target,
            self.impairments.seed,
            self.clients_seen,
        )?;
        self.clients_seen += 1;
        let index = self.free_slot();
        let token = Token(index + FIRST_CLIENT);
        let socket = Rc::get_mut(&mut client.socket).expect("the socket was made just now");
        self.poll
            .registry()
            .register(socket, token, Interest::READABLE)?;
        self.by_address.insert(address, index);
        match self.clients.get_mut(index) {
            Some(old) => {
                self.by_address.remove(&old.address);
                *old = client;
            }
            None => self.clients.push(client),
        }
        Ok(index)
    }

    /// Returns an unused client index, or else that of the least recently active client.
    fn free_slot(&self) -> usize {
        if self.clients.len() < CLIENTS_MAX {
            return self.clients.len();
        }
        let silent = self
            .clients
            .iter()
            .enumerate()
            .min_by_key(|(_, client)| client.last_active);
        silent.map_or(0, |(index, _)| index)
    }

    /// Draws the faults for one datagram, and drops, delays or forwards it accordingly.
    fn impair_and_forward(&mut self, index: usize, to_target: bool, datagram: &mut [u8]) {
        let now = now();
        let client = &mut self.clients[index];
        client.last_active = now;
        let (random, destination) = if to_target {
            (
                &mut client.to_target,
                Destination::ToTarget(Rc::clone(&client.socket)),
            )
        } else {
            (&mut client.to_client, Destination::ToClient(client.address))
        };
        let faults = Faults::draw(random, &self.impairments);
        let (from, to) = match to_target {
            true => (client.address, self.target),
            false => (self.target, client.address),
        };
        if faults.lost || self.shared.is_cut.load(Relaxed) || self.shared.cuts.is_cut(from, to) {
            return count(&self.shared.lost);
        }
        if let Some(position) = faults.flipped_bit {
            flip(datagram, position);
            count(&self.shared.corrupted);
        }
        if faults.extra > Duration::ZERO {
            count(&self.shared.reordered);
        }
        let mut delay = self.impairments.delay;
        if self.impairments.rate > 0 {
            let free_at = &mut self.free_at[usize::from(to_target)];
            let sending = Duration::from_secs(datagram.len() as u64) / self.impairments.rate;
            *free_at = now.max(*free_at) + sending;
            delay += *free_at - now;
        }
        if faults.twice {
            count(&self.shared.duplicated);
            self.forward(destination.clone(), datagram, now, delay);
        }
        self.forward(destination, datagram, now, delay + faults.extra);
    }

    fn forward(
        &mut self,
        destination: Destination,
        datagram: &[u8],
        now: Instant,
        delay: Duration,
    ) {
        if delay == Duration::ZERO {
            return self.send(&destination, datagram);
        }
        if self.delayed.len() >= DELAYED_MAX {
            return count(&self.shared.overflowed);
        }
        let (due, order) = (now + delay, self.next_order);
        self.next_order += 1;
        self.delayed.push(Reverse(Delayed {
            due,
            order,
            destination,
            datagram: datagram.to_vec(),
        }));
    }

    fn send(&self, destination: &Destination, datagram: &[u8]) {
        let sent = match destination {
            Destination::ToTarget(socket) => socket.send(datagram),
            Destination::ToClient(address) => self.front.send_to(datagram, *address),
        };
        // If the socket buffer is full, drop the datagram as a router would.
        count(if sent.is_ok() {
            &self.shared.passed
        } else {
            &self.shared.overflowed
        });
    }
}

impl Client {
    fn new(address: SocketAddr, target: SocketAddr, seed: u64, number: u64) -> io::Result<Client> {
        let socket = bind(loopback_address(target))?;
        socket.connect(target)?;
        Ok(Client {
            address,
            socket: Rc::new(socket),
            to_target: Random::stream(seed, number * 2),
            to_client: Random::stream(seed, number * 2 + 1),
            last_active: now(),
        })
    }
}

impl PartialEq for Delayed {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Delayed {}

impl PartialOrd for Delayed {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Delayed {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.due, self.order).cmp(&(other.due, other.order))
    }
}

pub(super) fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address)?;
    let options = socket2::SockRef::from(&socket);
    options.set_recv_buffer_size(SOCKET_BUFFER)?;
    options.set_send_buffer_size(SOCKET_BUFFER)?;
    Ok(socket)
}

/// Returns the loopback address of `target`'s family, with port 0.
pub(super) fn loopback_address(target: SocketAddr) -> SocketAddr {
    match target {
        SocketAddr::V4(_) => (Ipv4Addr::LOCALHOST, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::LOCALHOST, 0).into(),
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the relay delays real datagrams in real time"
)]
pub(super) fn now() -> Instant {
    Instant::now()
}
