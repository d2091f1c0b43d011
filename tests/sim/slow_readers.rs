//! What readers that pause or are slow cost a server, and its other clients.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::config::{Config, EndpointConfig};
use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::apps::Transfer;
use aqueduct::sim::{App, ConnectionKey, HostId, Io, Link, Sim};
use aqueduct_testkit::{cases, tier};

use crate::sim::{Pair, ms, secs};

const ENDLESS: u64 = 1 << 40;

fn path() -> Link {
    let link = Link::new().rate_bits(100_000_000).queue_bytes(4_000_000);
    link.delay(ms(150))
}

/// Reads `bytes` at full speed, and then up to 16 KiB per `interval`.
fn slows_after(bytes: usize, interval: Duration) -> impl App {
    let (mut read, mut buffer) = (0, vec![0; 16 << 10]);
    let mut slow = Transfer::sink().reads_every(interval);
    move |io: &mut Io<'_>| {
        while read < bytes {
            let Ok(len @ 1..) = io.read(&mut buffer) else {
                return;
            };
            read += len;
        }
        slow.on_wake(io);
    }
}

fn pauses_after(bytes: usize) -> impl App {
    slows_after(bytes, secs(3_600))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Direction {
    Download,
    Upload,
}

type BoxedApp = Box<dyn FnMut(&mut Io<'_>)>;

/// A server whose clients each have their own path.
struct Server {
    sim: Sim,
    host: HostId,
    config: Config,
    /// The application of the next accepted connection.
    next: Rc<Cell<Option<BoxedApp>>>,
}

impl Server {
    fn new(budget: usize, config: Config) -> Self {
        let mut sim = Sim::new(aqueduct::sim::seed(1));
        let host = sim.add_host_with("server", EndpointConfig::new().with_memory(budget));
        let next = Rc::new(Cell::new(None::<BoxedApp>));
        let accepted = next.clone();
        sim.listen(host, config.clone(), move || {
            accepted.take().expect("one at a time")
        });
        Server {
            sim,
            host,
            config,
            next,
        }
    }

    /// Starts a transfer with a new client. Returns the ends that read and write.
    fn start(
        &mut self,
        direction: Direction,
        bytes: u64,
        mut reader: impl App + 'static,
    ) -> [ConnectionKey; 2] {
        let mut writer = Transfer::send(bytes);
        let mut apps: [BoxedApp; 2] = [
            Box::new(move |io| reader.on_wake(io)),
            Box::new(move |io| writer.on_wake(io)),
        ];
        let turns = usize::from(direction == Direction::Upload);
        apps.rotate_left(turns);
        let ([at_client, at_server], sim) = (apps, &mut self.sim);
        self.next.set(Some(at_server));
        let client = sim.add_host("client");
        sim.link(client, self.host, path());
        let key = sim.connect(client, self.host, self.config.clone(), at_client);
        assert!(sim.run_until(secs(20), |sim| sim.peer(key).is_some()));
        let mut ends = [key, sim.peer(key).expect("accepted")];
        ends.rotate_left(turns);
        ends
    }

    fn time_of(&mut self, direction: Direction, bytes: u64) -> Duration {
        let start = self.sim.now();
        let [reader, _] = self.start(direction, bytes, Transfer::sink());
        let is_done = |sim: &Sim| sim.report(reader).read == bytes;
        assert!(self.sim.run_until(secs(300), is_done));
        self.sim.now() - start
    }

    fn memory(&self, key: ConnectionKey) -> usize {
        self.sim.connection(key).expect("open").memory()
    }
}

#[test]
fn server_holds_little_for_a_download_that_pauses_or_slows_down() {
    let configs = [
        Config::new(),
        Config::new().with_congestion(Congestion::Cubic),
        Config::new()
            .with_send_buffer(1 << 19)
            .with_send_buffer_max(32 << 20),
    ];
    for config in cases(configs) {
        for bytes in [1_000_000, 15_000_000] {
            for interval in [secs(3_600), ms(100), ms(16)] {
                let mut server = Server::new(1 << 30, config.clone());
                let reader = slows_after(bytes, interval);
                let [reader, writer] = server.start(Direction::Download, ENDLESS, reader);
                let is_slow = |sim: &Sim| sim.report(reader).read >= bytes as u64;
                assert!(server.sim.run_until(secs(30), is_slow));
                server.sim.run_for(secs(5));
                for _ in 0..10 {
                    server.sim.run_for(ms(300));
                    let held = server.memory(writer);
                    assert!(held <= 4_000_000, "{held} after {bytes}, {interval:?}");
                }
            }
        }
    }
}

/// The quick tier has a tenth of the default budget and of the clients.
#[test]
fn new_transfer_keeps_its_speed_beside_readers_that_have_stopped() {
    let scale = tier(10, 1);
    let new_server = || Server::new((1 << 30) / scale, Config::new());
    let directions = [Direction::Download, Direction::Upload];
    let alone = directions.map(|it| new_server().time_of(it, 5_000_000));
    for (stopped, count) in [(Direction::Download, 70), (Direction::Upload, 150)] {
        let mut server = new_server();
        for _ in 0..count / scale {
            server.start(stopped, ENDLESS, pauses_after(1_000_000));
            server.sim.run_for(secs(2));
        }
        for (direction, alone) in directions.into_iter().zip(alone) {
            let took = server.time_of(direction, 5_000_000);
            println!("{direction:?} beside {stopped:?}s: {took:?}, alone {alone:?}");
            assert!(took <= alone * 3 / 2);
        }
    }
}

/// Together they have asked for more than the budget.
#[test]
fn downloads_that_pause_under_memory_pressure_evict_no_other() {
    let mut server = Server::new(16 << 20, Config::new());
    let mut writers = Vec::new();
    for _ in 0..30 {
        writers.push(server.start(Direction::Download, ENDLESS, pauses_after(1))[1]);
        server.sim.run_for(secs(3));
    }
    server.sim.run_for(secs(20));
    for writer in writers {
        assert_eq!(server.sim.report(writer).failure, None);
    }
}

#[test]
fn programs_that_both_write_before_they_read_finish_on_a_long_path() {
    const LEN: usize = 4 << 20;
    let program = || {
        let (data, mut written, mut sink) = (vec![7; LEN], 0, Transfer::sink());
        move |io: &mut Io<'_>| {
            while written < LEN {
                let Ok(len) = io.write(&data[written..]) else {
                    return;
                };
                written += len;
            }
            sink.on_wake(io);
        }
    };
    let mut pair = Pair::new(1, path());
    pair.listen(program);
    let key = pair.connect(program());
    let is_done = |sim: &Sim| sim.bytes_delivered() == 2 * LEN as u64;
    assert!(
        pair.sim.run_until(secs(10), is_done),
        "{:?}",
        pair.sim.info(key)
    );
}
