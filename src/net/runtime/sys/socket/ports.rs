//! Chooses ephemeral ports that the network does not associate with an earlier flow.
//!
//! A NAT or load balancer cannot see when a UDP flow ends. It keeps the mapping for minutes, and
//! sends a new connection from the same port wherever the last one went. The kernel picks UDP ports
//! at random, so it repeats one after about 200 sockets.
//!
//! Instead, each destination walks through the whole ephemeral range in an order of its own (as in
//! RFC 6056 s3.3.4), and skips ports that were used lately. The tables have a fixed size and no
//! lock. Destinations may share a slot, which can only make a port look more recent than it is.
//!
//! As with Linux's TCP, outgoing connections prefer even ports and other sockets odd ones, so that a
//! server can start on a port such as 50051. That preference applies only among ports that no NAT
//! remembers. The even and the odd ports each have their own walk.
//!
//! A process avoids only the ports that it has used itself. Without Linux's `/proc`, it asks the
//! system for up to nine ports, and takes the first unused one.

use std::hash::{BuildHasher, RandomState};
use std::io::Read;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::atomic::AtomicU16;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use aqueduct_proto::endpoint::is_reflector;
use aqueduct_proto::time::Time;

use super::SocketOptions;
use crate::runtime::sys::{Namespace, clock, process};

/// How long a NAT may remember a flow. RFC 4787 REQ-5 recommends five minutes.
const MEMORY_SECONDS: u16 = 300;
/// The most ports of each parity that are examined for one choice. If all were used within
/// [`MEMORY_SECONDS`], the least recently used is chosen.
const CANDIDATES_MAX: usize = 64;
/// The most binds that may fail with `AddrInUse` before the choice is left to the system.
const BINDS_MAX: usize = 64;
/// How long the system's port range is cached. Reading it costs as much as opening a socket.
const RANGE_LIFE: Duration = Duration::from_millis(10);
/// The longest list of reserved ports that is read. With a longer one, the system chooses.
const SYSCTL_BYTES_MAX: usize = 16 << 10;

const PORTS: usize = 1 << 16;
/// The size of the table that records when each pair of port and peer was last used.
const FLOW_SLOTS: usize = 4 * PORTS;
const CURSORS: usize = 4_096;
const EVEN: usize = 0;
const ODD: usize = 1;

static HISTORY: History = History::new();
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
static RANGE: Mutex<Option<(Namespace, Time, Arc<PortRange>)>> = Mutex::new(None);

/// Binds `socket` to the address in `options`, choosing a port that has not been used recently for
/// its peer.
///
/// Returns false, with the socket unbound, if the system has to choose.
pub(crate) fn bind_fresh(socket: &socket2::Socket, options: &SocketOptions) -> bool {
    let Some(range) = PortRange::of(options.namespace) else {
        return false;
    };
    let (mut local, now) = (options.bind, stamp(clock::now()));
    for attempt in 0..BINDS_MAX {
        // Other sockets may hold every port of the preferred parity.
        let prefers_even = options.is_outgoing == (attempt < BINDS_MAX / 2);
        let parity = if prefers_even { EVEN } else { ODD };
        let Some(port) = HISTORY.choose(&range, options.peer, parity, now) else {
            return false;
        };
        local.set_port(port);
        match socket.bind(&local.into()) {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {}
            bound => return bound.is_ok(),
        }
    }
    false
}

/// Whether `port` has not been used recently for `peer`, or for any peer if `peer` is `None`. A NAT
/// then sees a new flow.
pub(super) fn is_fresh(port: u16, peer: Option<SocketAddr>) -> bool {
    let age = HISTORY.age(port, peer.map(hash), stamp(clock::now()));
    age >= MEMORY_SECONDS && !is_reflector(port)
}

/// A guard that, when dropped, records the time at which a socket's port was last used.
#[derive(Debug)]
pub(super) struct PortUse {
    port: u16,
    peer: Option<SocketAddr>,
}

impl PortUse {
    pub(super) fn new(port: u16, peer: Option<SocketAddr>) -> Self {
        PortUse { port, peer }
    }
}

impl Drop for PortUse {
    fn drop(&mut self) {
        HISTORY.record(self.port, self.peer.map(hash), stamp(clock::now()));
    }
}

/// Returns the time in seconds, wrapping around. Zero is reserved for "never".
fn stamp(now: Time) -> u16 {
    ((now - Time::ZERO).as_secs() as u16).wrapping_add(1).max(1)
}

fn hash(peer: SocketAddr) -> usize {
    HASHER.hash_one((peer.ip().to_canonical(), peer.port())) as usize
}

/// The times at which ports were last used. The methods identify a peer by its hash, and take
/// `None` for an unconnected socket.
struct History {
    by_flow: [AtomicU16; FLOW_SLOTS],
    by_unconnected: [AtomicU16; PORTS],
    by_any: [AtomicU16; PORTS],
    /// Each destination's progress through the even and the odd ports.
    cursors: [[Cursor; 2]; CURSORS],
}

struct Cursor {
    /// The next step of the permutation.
    position: AtomicU16,
    /// The steps taken since a port of the other parity was chosen.
    run: AtomicU16,
}

impl Cursor {
    const fn new() -> Self {
        Cursor {
            position: AtomicU16::new(0),
            run: AtomicU16::new(0),
        }
    }
}

/// A port, and the state of its [`Cursor`] if it is chosen.
struct Candidate {
    port: u16,
    age: u16,
    position: u16,
    run: u16,
}

impl History {
    const fn new() -> Self {
        History {
            by_flow: [const { AtomicU16::new(0) }; FLOW_SLOTS],
            by_unconnected: [const { AtomicU16::new(0) }; PORTS],
            by_any: [const { AtomicU16::new(0) }; PORTS],
            cursors: [const { [Cursor::new(), Cursor::new()] }; CURSORS],
        }
    }

    fn slot(&self, port: u16, peer: Option<usize>) -> &AtomicU16 {
        match peer {
            Some(peer) => &self.by_flow[peer.wrapping_add(port.into()) % FLOW_SLOTS],
            None => &self.by_unconnected[usize::from(port)],
        }
    }

    fn record(&self, port: u16, peer: Option<usize>, now: u16) {
        self.slot(port, peer).store(now, Relaxed);
        self.by_any[usize::from(port)].store(now, Relaxed);
    }

    /// Returns how many seconds ago `port` may last have been used for `peer`, capped at
    /// [`MEMORY_SECONDS`].
    fn age(&self, port: u16, peer: Option<usize>, now: u16) -> u16 {
        let age = |slot: &AtomicU16| match slot.load(Relaxed) {
            0 => MEMORY_SECONDS,
            // Another thread may have read the clock a little later.
            then if then == now.wrapping_add(1) => 0,
            then => now.wrapping_sub(then).min(MEMORY_SECONDS),
        };
        match peer {
            Some(_) => age(self.slot(port, peer)).min(age(self.slot(port, None))),
            None => age(&self.by_any[usize::from(port)]),
        }
    }

    /// Takes a port of the `preferred` parity that was not used recently, or else the older of the
    /// candidates of the two parities.
    fn choose(
        &self,
        range: &PortRange,
        peer: Option<SocketAddr>,
        preferred: usize,
        now: u16,
    ) -> Option<u16> {
        let peer = peer.map(hash);
        let cursors = self.cursors(peer);
        let candidate = |parity| Some((parity, self.candidate(range, peer, parity, now)?));
        // Ages are whole seconds. Among equal ones, a whole round of one parity follows a whole
        // round of the other, so that every port is used before any repeats.
        let rank = |(parity, it): &(usize, Candidate)| {
            let is_current = cursors[*parity].run.load(Relaxed) > 0;
            (it.age, it.run <= range.len(*parity), is_current)
        };
        let (parity, chosen) = match candidate(preferred) {
            Some(fresh) if fresh.1.age == MEMORY_SECONDS => fresh,
            recent => candidate(1 - preferred)
                .into_iter()
                .chain(recent)
                .max_by_key(rank)?,
        };
        cursors[parity].position.store(chosen.position, Relaxed);
        cursors[parity].run.store(chosen.run, Relaxed);
        cursors[1 - parity].run.store(0, Relaxed);
        self.record(chosen.port, peer, now);
        Some(chosen.port)
    }

    /// Returns the next port of one parity in the peer's permutation that was not used recently. If
    /// the next [`CANDIDATES_MAX`] all were, returns the least recently used of them.
    fn candidate(
        &self,
        range: &PortRange,
        peer: Option<usize>,
        parity: usize,
        now: u16,
    ) -> Option<Candidate> {
        let len = Some(range.len(parity)).filter(|it| *it > 0)?;
        // Include the process ID, so that a forked child does not repeat its parent's order.
        let walk = range.walk(parity, HASHER.hash_one((peer, parity, process::id())));
        let cursor = &self.cursors(peer)[parity];
        let (start, run) = (cursor.position.load(Relaxed), cursor.run.load(Relaxed));
        let ports = (0..len).map(|ahead| (ahead, walk(start + ahead)));
        let mut best: Option<Candidate> = None;
        for (ahead, port) in ports.filter(|it| range.allows(it.1)).take(CANDIDATES_MAX) {
            let age = self.age(port, peer, now);
            if best.as_ref().is_none_or(|it| age > it.age) {
                best = Some(Candidate {
                    port,
                    age,
                    position: (start + ahead + 1) % len,
                    run: run.saturating_add(ahead + 1),
                });
            }
            if age == MEMORY_SECONDS {
                break;
            }
        }
        best
    }

    fn cursors(&self, peer: Option<usize>) -> &[Cursor; 2] {
        &self.cursors[peer.unwrap_or(0) % CURSORS]
    }
}

/// The ephemeral ports of a namespace.
#[derive(PartialEq, Eq, Debug)]
struct PortRange {
    ports: RangeInclusive<u16>,
    reserved: Vec<RangeInclusive<u16>>,
}

impl PortRange {
    /// Returns the namespace's ephemeral port range, or `None` where it cannot be read.
    fn of(namespace: Namespace) -> Option<Arc<PortRange>> {
        let now = clock::now();
        // Never wait for the lock: in a forked child, the thread that holds it does not exist.
        if let Ok(Some((of, read_at, range))) = RANGE.try_lock().as_deref()
            && *of == namespace
            && now < *read_at + RANGE_LIFE
        {
            return Some(range.clone());
        }
        if !cfg!(target_os = "linux") || !namespace.is_current() {
            return None;
        }
        let reserved = read_sysctl("ip_local_reserved_ports")?;
        let range = Arc::new(PortRange::parse(
            &read_sysctl("ip_local_port_range")?,
            &reserved,
        )?);
        if let Ok(mut cached) = RANGE.try_lock() {
            *cached = Some((namespace, now, range.clone()));
        }
        Some(range)
    }

    /// Parses the kernel's settings, such as `32768 60999` and `8080,9000-9010`.
    fn parse(ports: &str, reserved: &str) -> Option<PortRange> {
        let span = |text: &str| {
            let (first, last) = text.split_once(['-', '\t', ' ']).unwrap_or((text, text));
            let span = first.trim().parse::<u16>().ok()?..=last.trim().parse().ok()?;
            (!span.is_empty()).then_some(span)
        };
        let reserved = reserved.trim().split_terminator(',');
        Some(PortRange {
            ports: span(ports)?,
            reserved: reserved.map(span).collect::<Option<_>>()?,
        })
    }

    /// Returns the lowest number of this parity that is not below the range.
    fn first(&self, parity: usize) -> usize {
        let start = usize::from(*self.ports.start());
        start + (start + parity) % 2
    }

    /// Returns the number of ports of this parity, which is at most 2^15.
    fn len(&self, parity: usize) -> u16 {
        ((usize::from(*self.ports.end()) + 2 - self.first(parity)) / 2) as u16
    }

    /// Whether `port` may be chosen. Reserved ports may not. Nor may ports used in reflection
    /// attacks, because servers ignore SYNs from them.
    fn allows(&self, port: u16) -> bool {
        // The kernel lists them in order.
        let next = self.reserved.partition_point(|span| *span.end() < port);
        !is_reflector(port)
            && self
                .reserved
                .get(next)
                .is_none_or(|span| port < *span.start())
    }

    /// Returns a permutation of the ports of this parity, which `key` selects. There must be some.
    fn walk(&self, parity: usize, key: u64) -> impl Fn(u16) -> u16 {
        let (first, len) = (self.first(parity) as u16, u64::from(self.len(parity)));
        let (offset, mut stride) = (key % len, (key >> 32) % len);
        while gcd(stride, len) != 1 {
            stride += 1;
        }
        move |step| first + 2 * ((offset + u64::from(step) * stride) % len) as u16
    }
}

/// Reads a whole setting in one call, because the kernel returns nothing at a later offset.
fn read_sysctl(name: &str) -> Option<String> {
    let mut file = std::fs::File::open(format!("/proc/sys/net/ipv4/{name}")).ok()?;
    let mut bytes = vec![0; SYSCTL_BYTES_MAX];
    let len = file.read(&mut bytes).ok()?;
    bytes.truncate(len);
    String::from_utf8(bytes)
        .ok()
        .filter(|it| it.ends_with('\n'))
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    fn peer() -> Option<SocketAddr> {
        Some(SocketAddr::from(([192, 0, 2, 1], 80)))
    }

    #[test]
    fn every_port_is_used_before_any_repeats() {
        static HISTORY: History = History::new();
        let range = PortRange::parse("1024\t30000\n", "2000,3000-3009\n").unwrap();
        let allowed: BTreeSet<_> = range.ports.clone().filter(|it| range.allows(*it)).collect();
        assert_eq!(allowed.len(), 28_977 - 11 - 5, "five are reflector ports");
        let round = |now| -> Vec<_> {
            let choose = |_| HISTORY.choose(&range, peer(), EVEN, now).unwrap();
            allowed.iter().map(choose).collect()
        };
        let first = round(1);
        assert_eq!(BTreeSet::from_iter(first.clone()), allowed);
        assert_eq!(round(2), first, "the oldest is reused first");
        assert!(size_of::<History>() <= 800 << 10);
    }

    #[test]
    fn preferred_parity_is_reused_once_no_nat_remembers_it() {
        static HISTORY: History = History::new();
        let range = PortRange::parse("50001 50200", "").unwrap();
        for (parity, begin) in [(EVEN, 1), (ODD, 10_000)] {
            for now in (begin..).step_by(3).take(1_000) {
                let port = HISTORY.choose(&range, peer(), parity, now).unwrap();
                assert_eq!(usize::from(port % 2), parity, "at {now} s");
            }
        }
    }

    #[test]
    fn parity_never_makes_a_remembered_port_repeat_sooner() {
        static HISTORY: History = History::new();
        let range = PortRange::parse("50000 50400", "").unwrap();
        for (per_second, begin) in [1, 2, 7, 150, 300, 401, 5_000].into_iter().zip(0..) {
            let mut last_uses = BTreeMap::new();
            for count in 0..3_000 {
                let now = 1 + begin * 4_000 + count / per_second;
                let port = HISTORY.choose(&range, peer(), EVEN, now).unwrap();
                if let Some((earlier, then)) = last_uses.insert(port, (count, now)) {
                    let is_due = count - earlier >= 401 || now - then >= MEMORY_SECONDS;
                    assert!(is_due, "{per_second}/s: choices {earlier} and {count}");
                }
            }
        }
    }

    #[test]
    fn recently_closed_port_is_chosen_last() {
        static HISTORY: History = History::new();
        let range = PortRange::parse("40000 40002", "").unwrap();
        let choose = |now| HISTORY.choose(&range, peer(), EVEN, now).unwrap();
        let [a, b, c] = [1, 1, 1].map(choose);
        HISTORY.record(a, peer().map(hash), 1_000);
        // An unconnected socket may have talked to the peer too.
        HISTORY.record(b, None, 900);
        assert_eq!([1_001, 1_002, 1_003].map(choose), [c, b, a]);
    }

    #[test]
    fn unusable_port_ranges_yield_no_port() {
        static HISTORY: History = History::new();
        for (ports, reserved) in [("", ""), ("9 8", ""), ("1 65536", ""), ("1 2", "x")] {
            assert_eq!(PortRange::parse(ports, reserved), None);
        }
        let range = PortRange::parse("65535 65535", "65535").unwrap();
        assert_eq!(HISTORY.choose(&range, None, EVEN, 1), None);
    }
}
