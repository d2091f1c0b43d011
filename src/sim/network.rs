//! The network between the hosts: addresses, links, filters and the event queue.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use aqueduct_proto::time::Time;
use aqueduct_proto::wire::Transmit;

use super::balancer::{Balancer, Choice};
use super::bottleneck::{Admission, BottleneckState};
use super::datagram::Datagram;
use super::fault::{Fate, Passing};
use super::link::{LinkOutput, LinkState};
use super::queue::Queue;
use super::tcp::{End, Segment};
use super::trace::Step;
use super::{HostId, Link, Rejecter, Sim, Trace};

/// A scheduled event.
pub(super) enum SimEvent {
    /// A datagram reaches its destination host.
    Arrival { link: usize, datagram: Datagram },
    /// A datagram that a filter delayed enters its link.
    Departure { link: usize, datagram: Datagram },
    /// A datagram leaves its link's own queue and reaches the shared bottleneck.
    BottleneckArrival { link: usize, datagram: Datagram },
    /// A bottleneck finishes transmitting a datagram.
    Transmitted { bottleneck: usize },
    /// A datagram that was held back for reordering has waited for the maximum time.
    Release { link: usize, id: u64 },
    /// An ICMP error for this datagram reaches its sender.
    Icmp {
        host: HostId,
        by: Rejecter,
        datagram: Datagram,
    },
    /// A TCP segment reaches this end.
    Segment(End, Segment),
    /// The retransmission timer of a TCP socket fires.
    Retransmission(End),
    /// A connection's timer fires.
    ConnectionTimer { connection: usize },
    /// An endpoint's timer fires.
    EndpointTimer { host: HostId },
    /// A wake-up that an application requested is due.
    Application { connection: usize },
    /// A paused host resumes, or a full socket becomes writable again.
    Resume { host: HostId },
    /// A busy host is ready for the next iteration of its event loop.
    Iteration { host: HostId },
    /// A closure that the test scheduled is due.
    Action(Box<dyn FnOnce(&mut Sim)>),
}

impl fmt::Debug for SimEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SimEvent::Arrival { .. } => "arrival",
            SimEvent::Departure { .. } => "departure",
            SimEvent::BottleneckArrival { .. } => "bottleneck arrival",
            SimEvent::Transmitted { .. } => "transmitted",
            SimEvent::Release { .. } => "release",
            SimEvent::Icmp { .. } => "ICMP error",
            SimEvent::ConnectionTimer { .. } => "connection timer",
            SimEvent::EndpointTimer { .. } => "endpoint timer",
            SimEvent::Application { .. } => "application",
            SimEvent::Segment(..) => "TCP segment",
            SimEvent::Retransmission(_) => "TCP retransmission",
            SimEvent::Resume { .. } => "resume",
            SimEvent::Iteration { .. } => "iteration",
            SimEvent::Action(_) => "action",
        })
    }
}

/// A closure that decides what happens to each datagram on one link.
struct Filter {
    link: usize,
    seen: u64,
    decide: Box<dyn FnMut(&Passing<'_>) -> Fate>,
}

impl fmt::Debug for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "filter of link {} ({} seen)", self.link, self.seen)
    }
}

/// The links, address table and event queue of a simulation.
#[derive(Debug)]
pub(super) struct Network {
    pub(super) seed: u64,
    pub(super) queue: Queue<SimEvent>,
    pub(super) trace: Trace,
    pub(super) links: Vec<LinkState>,
    pub(super) bottlenecks: Vec<BottleneckState>,
    ends: Vec<(HostId, HostId)>,
    routes: BTreeMap<(HostId, HostId), usize>,
    addresses: BTreeMap<SocketAddr, HostId>,
    /// For each hidden host that stands for a further port, the host whose links it uses.
    owners: BTreeMap<HostId, HostId>,
    pub(super) balancers: Vec<Balancer>,
    filters: Vec<Filter>,
    outputs: Vec<LinkOutput>,
    free_buffers: Vec<Vec<u8>>,
}

/// The most buffers kept for reuse. More datagrams than this are rarely in flight.
const FREE_BUFFERS_MAX: usize = 4_096;

impl Network {
    pub(super) fn new(seed: u64) -> Self {
        Network {
            seed,
            queue: Queue::new(),
            trace: Trace::new(),
            links: Vec::new(),
            bottlenecks: Vec::new(),
            ends: Vec::new(),
            routes: BTreeMap::new(),
            addresses: BTreeMap::new(),
            owners: BTreeMap::new(),
            balancers: Vec::new(),
            filters: Vec::new(),
            outputs: Vec::new(),
            free_buffers: Vec::new(),
        }
    }

    /// Adds or reconfigures the link from `from` to `to`. Datagrams in flight still arrive.
    pub(super) fn set_link(&mut self, from: HostId, to: HostId, link: Link) {
        if let Some(&index) = self.routes.get(&(from, to)) {
            self.links[index].set(link);
            return;
        }
        let name = format!("link {}-{}", from.0, to.0);
        self.links.push(LinkState::new(link, self.seed, &name));
        self.ends.push((from, to));
        self.routes.insert((from, to), self.links.len() - 1);
    }

    pub(super) fn route(&self, from: HostId, to: HostId) -> Option<usize> {
        self.routes
            .get(&(self.owner(from), self.owner(to)))
            .copied()
    }

    fn owner(&self, host: HostId) -> HostId {
        self.owners.get(&host).copied().unwrap_or(host)
    }

    pub(super) fn add_port(&mut self, address: SocketAddr, host: HostId, owner: HostId) {
        self.owners.insert(host, owner);
        self.bind(address, host);
    }

    /// Returns the further port of `owner` that has this address, or else `owner`.
    pub(super) fn endpoint_at(&self, owner: HostId, address: SocketAddr) -> HostId {
        let port = (!self.owners.is_empty()).then(|| self.host_at(address));
        port.flatten()
            .filter(|it| self.owner(*it) == owner)
            .unwrap_or(owner)
    }

    /// Returns the smallest RTT that two hosts have ever had, excluding queuing.
    pub(super) fn round_trip_min(&self, a: HostId, b: HostId) -> Duration {
        let one_way = |from, to| {
            self.route(from, to)
                .map_or(Duration::ZERO, |link| self.links[link].delay_min)
        };
        one_way(a, b) + one_way(b, a)
    }

    pub(super) fn bind(&mut self, address: SocketAddr, host: HostId) {
        self.addresses.insert(address, host);
    }

    pub(super) fn unbind(&mut self, address: SocketAddr) {
        self.addresses.remove(&address);
    }

    pub(super) fn host_at(&self, address: SocketAddr) -> Option<HostId> {
        self.addresses.get(&address).copied()
    }

    pub(super) fn add_balancer(&mut self, servers: Vec<SocketAddr>, choice: Choice) -> SocketAddr {
        let number = u8::try_from(self.balancers.len()).expect("at most 256 balancers");
        let address = SocketAddr::from(([198, 18, number, 1], 4_000));
        self.balancers.push(Balancer::new(address, servers, choice));
        address
    }

    /// Returns the source and destination of a packet after it has passed the balancers.
    pub(super) fn translate(
        &mut self,
        mut from: SocketAddr,
        mut to: SocketAddr,
    ) -> (SocketAddr, SocketAddr) {
        for balancer in &mut self.balancers {
            balancer.translate(&mut from, &mut to);
        }
        (from, to)
    }

    pub(super) fn filter(&mut self, link: usize, decide: Box<dyn FnMut(&Passing<'_>) -> Fate>) {
        self.filters.push(Filter {
            link,
            seen: 0,
            decide,
        });
    }

    pub(super) fn unfilter(&mut self, link: usize) {
        self.filters.retain(|filter| filter.link != link);
    }

    /// Returns the sender and receiver of a link.
    pub(super) fn ends(&self, link: usize) -> (HostId, HostId) {
        self.ends[link]
    }

    /// Sends a datagram from a host. The datagram is lost if no link leads to its destination.
    pub(super) fn send(
        &mut self,
        now: Time,
        sender: HostId,
        from: SocketAddr,
        transmit: &Transmit,
        bytes: &[u8],
    ) {
        let Transmit { to, ecn, .. } = *transmit;
        let (from, to) = self.translate(from, to);
        let Some(receiver) = self.host_at(to) else {
            return;
        };
        let Some(link) = self.route(sender, receiver) else {
            return;
        };
        self.trace.record(now, Step::Sent, sender, receiver, bytes);
        let bytes = self.copy(bytes);
        let datagram = Datagram {
            from,
            to,
            bytes,
            ecn,
        };
        self.pass_filters(now, link, datagram);
    }

    fn copy(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut copy = self.free_buffers.pop().unwrap_or_default();
        copy.clear();
        copy.extend_from_slice(bytes);
        copy
    }

    /// Keeps a datagram's buffer for reuse.
    pub(super) fn recycle(&mut self, bytes: Vec<u8>) {
        if self.free_buffers.len() < FREE_BUFFERS_MAX {
            self.free_buffers.push(bytes);
        }
    }

    fn pass_filters(&mut self, now: Time, link: usize, mut datagram: Datagram) {
        let mut copies = 0;
        let mut delay = Duration::ZERO;
        let mut extra = Vec::new();
        let (sender, receiver) = self.ends[link];
        for filter in self.filters.iter_mut().filter(|filter| filter.link == link) {
            let Datagram {
                from,
                to,
                ref bytes,
                ecn,
            } = datagram;
            let index = filter.seen;
            filter.seen += 1;
            match (filter.decide)(&Passing {
                now,
                sender,
                receiver,
                from,
                to,
                index,
                ecn,
                bytes,
            }) {
                Fate::Pass => {}
                Fate::Drop => {
                    self.links[link].stats.filtered += 1;
                    return;
                }
                Fate::Copies(more) => copies += more,
                Fate::Delay(time) => delay += time,
                Fate::Replace(bytes) => datagram.bytes = bytes,
                Fate::Remark(ecn) => datagram.ecn = ecn,
                Fate::Inject(more) => extra.extend(more),
            }
        }
        let Datagram { from, to, ecn, .. } = datagram;
        for _ in 0..copies {
            self.depart(now, link, delay, datagram.clone());
        }
        self.depart(now, link, delay, datagram);
        for bytes in extra {
            let datagram = Datagram {
                from,
                to,
                bytes,
                ecn,
            };
            self.depart(now, link, delay, datagram);
        }
    }

    fn depart(&mut self, now: Time, link: usize, delay: Duration, datagram: Datagram) {
        if delay.is_zero() {
            self.enter(now, link, datagram);
        } else {
            self.queue
                .push(now + delay, SimEvent::Departure { link, datagram });
        }
    }

    /// Passes a datagram that the filters have accepted to its link.
    pub(super) fn enter(&mut self, now: Time, link: usize, datagram: Datagram) {
        let mut outputs = std::mem::take(&mut self.outputs);
        self.links[link].enter(now, datagram, &mut outputs);
        self.schedule(now, link, &mut outputs);
        self.outputs = outputs;
    }

    /// Releases a datagram that was held for reordering.
    pub(super) fn release(&mut self, now: Time, link: usize, id: u64) {
        let mut outputs = std::mem::take(&mut self.outputs);
        self.links[link].release(now, id, &mut outputs);
        self.schedule(now, link, &mut outputs);
        self.outputs = outputs;
    }

    /// Passes a datagram to its link's bottleneck.
    pub(super) fn join(&mut self, now: Time, link: usize, datagram: Datagram) {
        let Some(id) = self.links[link].link.bottleneck else {
            return self.propagate(now, link, datagram);
        };
        let stats = &mut self.links[link].stats;
        match self.bottlenecks[id.0].enter(now, link, datagram) {
            Admission::Forwarded(datagram) => self.propagate(now, link, datagram),
            Admission::Queued => {}
            Admission::Started(at) => self.serve_at(id.0, at),
            Admission::Overflowed(datagram) => {
                stats.overflowed += 1;
                self.recycle(datagram.bytes);
            }
            Admission::Policed(datagram) => {
                stats.policed += 1;
                self.recycle(datagram.bytes);
            }
        }
    }

    /// Schedules the end of a bottleneck's current transmission.
    pub(super) fn serve_at(&mut self, bottleneck: usize, at: Time) {
        self.queue.push(at, SimEvent::Transmitted { bottleneck });
    }

    /// Completes a bottleneck's current transmission, unless a rate change has moved its end to
    /// another time.
    pub(super) fn serve(&mut self, now: Time, bottleneck: usize) {
        let Some((transmitted, next)) = self.bottlenecks[bottleneck].serve(now) else {
            return;
        };
        if let Some(at) = next {
            self.serve_at(bottleneck, at);
        }
        self.propagate(
            transmitted.leaves_at,
            transmitted.link,
            transmitted.datagram,
        );
    }

    /// Propagates a datagram along its link, starting at `sent_at`.
    fn propagate(&mut self, sent_at: Time, link: usize, datagram: Datagram) {
        let mut outputs = std::mem::take(&mut self.outputs);
        self.links[link].propagate(sent_at, datagram, &mut outputs);
        self.schedule(sent_at, link, &mut outputs);
        self.outputs = outputs;
    }

    fn schedule(&mut self, now: Time, link: usize, outputs: &mut Vec<LinkOutput>) {
        for output in outputs.drain(..) {
            match output {
                LinkOutput::At(at, datagram) => {
                    self.queue.push(at, SimEvent::Arrival { link, datagram })
                }
                LinkOutput::Bottleneck(at, datagram) if at <= now => self.join(now, link, datagram),
                LinkOutput::Bottleneck(at, datagram) => {
                    self.queue
                        .push(at, SimEvent::BottleneckArrival { link, datagram });
                }
                LinkOutput::Held(at, id) => self.queue.push(at, SimEvent::Release { link, id }),
            }
        }
    }
}
