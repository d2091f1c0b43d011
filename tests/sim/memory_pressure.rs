//! Uploads to a server that is short of memory and whose application reads late.

use std::time::Duration;

use aqueduct::config::{Config, EndpointConfig};
use aqueduct::error::CloseReason;
use aqueduct::protocol::connection::{ReadError, TcpState};
use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{App, ConnectionKey, HostId, Io, Link, Loss, Rng, Sim};
use aqueduct_secure::{PrivateKey, Security};

use crate::sim::{ms, secs};

/// The smallest memory budget that an endpoint accepts, in bytes.
pub(crate) const BUDGET: usize = 1 << 20;
const LABEL: u64 = 9;

/// Uploads that together exceed [`BUDGET`], and that the server reads late.
#[derive(Clone, Debug)]
pub(crate) struct Uploads {
    count: u64,
    bytes: u64,
    interval: Duration,
    pause: Duration,
    /// Whether each sender's process exits after its last write.
    exits: bool,
}

impl Uploads {
    pub(crate) fn random(rng: &mut Rng) -> Self {
        let bytes = rng.pick(&[60_000, 150_000, 400_000]);
        Uploads {
            count: 1_500_000 / bytes + 1,
            bytes,
            interval: rng.pick(&[ms(0), ms(200), secs(2)]),
            pause: rng.pick(&[secs(2), secs(20), secs(60), secs(250)]),
            exits: rng.chance(0.3),
        }
    }

    /// Schedules the uploads from a new host, and returns that host.
    pub(crate) fn start(&self, sim: &mut Sim, server: HostId, config: &Config) -> HostId {
        let host = sim.add_host("uploader");
        sim.link(host, server, Link::new().delay(ms(5)));
        let mut at = Duration::ZERO;
        for _ in 0..self.count {
            let (config, sender) = (config.clone(), sender(self.bytes, self.exits));
            sim.after(at, move |sim| _ = sim.connect(host, server, config, sender));
            at += self.interval;
        }
        host
    }

    /// Returns a time by which every upload has started.
    pub(crate) fn last_start(&self) -> Duration {
        self.interval * u32::try_from(self.count).expect("a few uploads")
    }

    pub(crate) fn reader(&self) -> Transfer {
        Transfer::sink().reads_after(self.pause).expecting(LABEL)
    }

    /// Checks that each upload was read whole, or that its reader got an error.
    pub(crate) fn check(&self, sim: &Sim, host: HostId) {
        let senders = sim.connections().filter(|it| sim.report(*it).host == host);
        for reader in senders.filter_map(|sender| sim.peer(sender)) {
            let report = sim.report(reader);
            if report.read != self.bytes && report.failure.is_none() {
                sim.fail(&format!("a short upload: {report:?}\n{self:?}"));
            }
        }
    }
}

fn sender(bytes: u64, exits: bool) -> impl App {
    let mut transfer = Transfer::send(bytes).label(LABEL).ending(Ending::Drop);
    move |io: &mut Io<'_>| {
        transfer.on_wake(io);
        if exits && io.is_released() {
            io.connection().hand_over_remainder();
        }
    }
}

/// A server whose application never reads by itself. The test reads by calling [`Self::read`].
struct BusyServer {
    sim: Sim,
    client: HostId,
    server: HostId,
    config: Config,
}

impl BusyServer {
    fn new(budget: usize, link: Link, config: Config) -> Self {
        let mut sim = Sim::new(aqueduct::sim::seed(1));
        let client = sim.add_host("client");
        let server = sim.add_host_with("server", EndpointConfig::new().with_memory(budget));
        sim.link(client, server, link.delay(ms(5)));
        sim.listen(server, config.clone(), || |_: &mut Io<'_>| {});
        BusyServer {
            sim,
            client,
            server,
            config,
        }
    }

    fn connect(&mut self, app: impl App + 'static) -> ConnectionKey {
        let config = self.config.clone();
        self.sim.connect(self.client, self.server, config, app)
    }

    /// Opens `count` connections, waits for `delay`, and then writes `bytes` bytes on each. The
    /// connections stay open.
    fn open_uploads(&mut self, count: usize, bytes: usize, delay: Duration) -> Vec<ConnectionKey> {
        let keys = Vec::from_iter((0..count).map(|_| self.connect(|_: &mut Io<'_>| {})));
        self.sim.run_for(delay);
        for key in &keys {
            let written = self.sim.with(*key, |io| io.write(&vec![7; bytes]));
            assert_eq!(written, Some(Ok(bytes)));
        }
        keys
    }

    fn is_confirmed(&self, key: ConnectionKey) -> bool {
        let reader = self.sim.peer(key).and_then(|it| self.sim.connection(it));
        reader.is_some_and(|it| it.state() == TcpState::CloseWait)
    }

    fn is_evicted(&self, key: ConnectionKey) -> bool {
        let reader = self.sim.peer(key).expect("accepted");
        self.sim.connection(reader).expect("held").is_failed()
    }

    /// Reads all data of an upload that has arrived. Returns the number of bytes read, and the
    /// result of the last read (EOF or an error).
    fn read(&mut self, key: ConnectionKey) -> (usize, Result<usize, ReadError>) {
        let read = |io: &mut Io<'_>| {
            let (mut total, mut buffer) = (0, [0; 8_192]);
            loop {
                match io.read(&mut buffer) {
                    Ok(len @ 1..) => total += len,
                    end => return (total, end),
                }
            }
        };
        let reader = self.sim.peer(key).expect("accepted");
        self.sim.with(reader, read).expect("held")
    }
}

fn both_modes() -> [Config; 2] {
    let key = PrivateKey::generate().expect("the system has randomness");
    let config = Config::new().with_connect_timeout(secs(600));
    let security = Security::new(&key, [key.public_key()]);
    [config.clone(), config.with_security(security)]
}

#[test]
fn fully_acknowledged_uploads_are_evicted_last() {
    for config in both_modes() {
        let mut it = BusyServer::new(4 * BUDGET, Link::new(), config);
        let confirmed = [(); 10].map(|()| it.connect(sender(200_000, false)));
        let open = it.open_uploads(15, 200_000, secs(20));
        assert!(confirmed.iter().all(|key| it.is_confirmed(*key)));
        it.sim.run_for(secs(5));
        assert!(!open.iter().any(|key| it.is_evicted(*key)), "a brief pause");
        it.sim.run_for(secs(300));
        assert!(open.iter().any(|key| it.is_evicted(*key)));
        for key in confirmed {
            assert_eq!(it.read(key), (200_000, Ok(0)));
        }
    }
}

#[test]
fn every_read_fails_after_an_eviction() {
    for config in both_modes() {
        let mut it = BusyServer::new(BUDGET, Link::new(), config);
        // Each upload is so small that it arrives whole, until the budget is exhausted.
        let mut keys = Vec::new();
        for _ in 0..100 {
            keys.push(it.connect(sender(14_000, false)));
            it.sim.run_for(ms(100));
        }
        it.sim.run_for(secs(70));
        keys.retain(|key| it.is_confirmed(*key));
        assert!((50..100).contains(&keys.len()), "{}", keys.len());
        assert!(!keys.iter().any(|key| it.is_evicted(*key)), "too early");
        it.sim.run_for(secs(120));
        let (evicted, kept): (Vec<_>, Vec<_>) = keys.iter().partition(|key| it.is_evicted(**key));
        assert!(!evicted.is_empty() && evicted.len() < kept.len());
        for key in kept {
            assert_eq!(it.read(key), (14_000, Ok(0)));
        }
        for key in evicted {
            let reader = it.sim.peer(key).expect("accepted");
            // A connection error is normally reported only once. This write consumes it, but reads
            // must still fail after an eviction.
            assert!(it.sim.with(reader, |io| io.write(b"?").is_err()).unwrap());
            let peeked = it.sim.with(reader, |io| io.peek(&mut [0])).unwrap();
            for end in [peeked, it.read(key).1, it.read(key).1] {
                let is_eviction = matches!(end, Err(ReadError::Failed(CloseReason::Resources(_))));
                assert!(is_eviction, "{end:?}");
            }
        }
    }
}

#[test]
fn received_data_stays_readable_after_send_buffer_eviction() {
    let mut it = BusyServer::new(
        BUDGET,
        Link::new(),
        Config::new().with_receive_window(4_096),
    );
    let request = || Transfer::send(100).reads_after(secs(3_600));
    let keys = [(); 20].map(|()| it.connect(request()));
    it.sim.run_for(secs(1));
    for _ in 0..8 {
        for reader in it.sim.accepted(it.server) {
            it.sim.with(reader, |io| _ = io.write(&[5; 12_000]));
        }
        it.sim.run_for(secs(2));
    }
    it.sim.run_for(secs(30));
    assert!(keys.iter().any(|key| it.is_evicted(*key)));
    for key in keys {
        assert_eq!(it.read(key), (100, Ok(0)));
    }
}

#[test]
fn non_reading_server_buffers_data_of_exiting_peer() {
    for config in both_modes() {
        let link = Link::new().loss(Loss::random(0.05));
        let config = config.with_send_buffer(8 << 20);
        let mut it = BusyServer::new(64 * BUDGET, link, config);
        let [fits, exceeds, stays] = [(4 << 20, true), (6 << 20, true), (600_000, false)]
            .map(|(bytes, exits)| it.connect(sender(bytes, exits)));
        it.sim.run_for(secs(30));
        assert!(it.is_confirmed(fits));
        assert_eq!(it.read(fits), (4 << 20, Ok(0)));
        let window = usize::try_from(it.config.receive_window()).unwrap();
        let (buffered, _) = it.read(exceeds);
        assert!(
            (4 << 20..=(4 << 20) + window).contains(&buffered),
            "{buffered}"
        );
        assert!(it.read(stays).0 <= window, "flow control is unchanged");
    }
}

#[test]
fn buffering_data_from_exiting_peers_evicts_no_connection() {
    let config = Config::new().with_receive_window(16_384);
    let mut it = BusyServer::new(8 * BUDGET, Link::new(), config);
    let keys = [(); 100].map(|()| it.connect(sender(150_000, true)));
    it.sim.run_for(secs(60));
    let mut read = keys.map(|key| it.read(key).0);
    let buffered: usize = read.iter().sum();
    assert!((3 * BUDGET..6 * BUDGET).contains(&buffered), "{buffered}");
    for _ in 0..20 {
        it.sim.run_for(secs(1));
        for (key, read) in keys.iter().zip(&mut read) {
            *read += it.read(*key).0;
        }
    }
    assert_eq!(read, [150_000; 100]);
}
