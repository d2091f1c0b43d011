//! RPC over simulated networks (docs/cluster/RPC.md): small calls are not delayed by bulk calls, and
//! cancellation reaches the handler.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::msg::{Event, Ext, Hello, Role, Session};
use aqueduct::protocol::connection::ReadError;
use aqueduct::protocol::time::Time;
use aqueduct::sim::{App, Io, Link, Sim, seeds};
use aqueduct_testkit::statistics::percentile;
use aqueduct_testkit::tier;
use bytes::Bytes;

const GIB: u64 = 1 << 30;
const SMALL: u16 = 1;
const BULK: u16 = 2;
/// The time to send 1 GiB at the path's rate, without any overhead.
const GIB_TRANSFER_TIME: Duration = Duration::from_secs(GIB * 8 / RATE_BITS);
const RATE_BITS: u64 = 50_000_000;
const ONE_WAY: Duration = Duration::from_millis(10);

fn path() -> Link {
    Link::new()
        .rate_bits(RATE_BITS)
        .queue_bytes(100_000)
        .delay(ONE_WAY)
}

/// A minimal driver that moves bytes between an RPC session and a simulated stream.
struct SessionDriver {
    session: Session,
    frame: Bytes,
}

impl SessionDriver {
    fn new(role: Role) -> Self {
        SessionDriver {
            session: Session::new(role, Hello::default()),
            frame: Bytes::new(),
        }
    }

    fn read(&mut self, io: &mut Io<'_>) {
        let mut buffer = [0; 16 << 10];
        while self.session.wants_input() {
            match io.read(&mut buffer) {
                Ok(0) => return self.session.handle_lost("the end"),
                Ok(len) => self.session.handle_bytes(io.now(), &buffer[..len]),
                Err(ReadError::Blocked) => return,
                Err(error) => return self.session.handle_lost(&error.to_string()),
            }
        }
    }

    fn write(&mut self, io: &mut Io<'_>) {
        while io.is_open() {
            if self.frame.is_empty() {
                let Some(frame) = self.session.poll_output() else {
                    return;
                };
                self.frame = frame;
            }
            match io.write(&self.frame) {
                Ok(len) => drop(self.frame.split_to(len)),
                Err(_) => return,
            }
        }
    }
}

/// The server's record of when calls were cancelled and how many streamed bytes it received.
#[derive(Default)]
struct ServerLog {
    cancelled: Vec<Time>,
    bytes: u64,
}

/// A server that echoes small calls immediately and consumes the bodies of streaming calls.
struct Server {
    driver: SessionDriver,
    seen: Rc<RefCell<ServerLog>>,
}

impl App for Server {
    fn on_wake(&mut self, io: &mut Io<'_>) {
        self.driver.read(io);
        while let Some(event) = self.driver.session.poll_event() {
            match event {
                Event::Request(request) if request.method == SMALL => {
                    self.driver
                        .session
                        .respond(request.id, Ext::default(), request.body);
                }
                Event::Chunk { id, data } => {
                    self.seen.borrow_mut().bytes += u64::try_from(data.len()).expect("small");
                    self.driver.session.consumed(id, data.len());
                }
                Event::Cancelled { .. } => self.seen.borrow_mut().cancelled.push(io.now()),
                _ => {}
            }
        }
        self.driver.write(io);
    }
}

/// A client that makes a small call every 50 ms and records its latency.
struct SmallCaller {
    driver: SessionDriver,
    sent: BTreeMap<u64, Time>,
    next: Time,
    took: Rc<RefCell<Vec<(Time, Duration)>>>,
}

impl App for SmallCaller {
    fn on_wake(&mut self, io: &mut Io<'_>) {
        let now = io.now();
        self.driver.read(io);
        while let Some(event) = self.driver.session.poll_event() {
            if let Event::Response { id, body, .. } = event {
                assert_eq!(body, "small");
                let sent = self.sent.remove(&id).expect("it was called");
                self.took.borrow_mut().push((sent, now - sent));
            }
        }
        if self.driver.session.is_open() && now >= self.next {
            let id = self
                .driver
                .session
                .call(now, SMALL, Ext::default(), "small".into(), None);
            self.sent.insert(id.expect("open"), now);
            self.next = now + Duration::from_millis(50);
        }
        self.driver.write(io);
        io.wake_at(self.next.max(now + Duration::from_millis(1)));
    }
}

/// A client that streams `left` bytes in one call, and cancels the call at `cancel_at`.
struct BulkCaller {
    driver: SessionDriver,
    call: Option<u64>,
    left: u64,
    cancel_at: Time,
}

impl App for BulkCaller {
    fn on_wake(&mut self, io: &mut Io<'_>) {
        let now = io.now();
        self.driver.read(io);
        while self.driver.session.poll_event().is_some() {}
        if self.call.is_none() && self.driver.session.is_open() {
            let call = self
                .driver
                .session
                .call_streaming(now, BULK, Ext::default(), None);
            self.call = Some(call.expect("open"));
        }
        if let Some(id) = self.call {
            if now >= self.cancel_at && self.driver.session.cancel(id).is_some() {
                self.cancel_at = Time::MAX;
            }
            while self.left > 0
                && self
                    .driver
                    .session
                    .body_capacity(id)
                    .is_some_and(|room| room >= 65_536)
            {
                self.driver.session.push_body(id, vec![7; 65_536].into());
                self.left -= 65_536;
                self.driver.write(io);
            }
        }
        self.driver.write(io);
        let check = if self.cancel_at == Time::MAX {
            now + Duration::from_secs(1)
        } else {
            self.cancel_at
        };
        io.wake_at(check.max(now + Duration::from_millis(1)));
    }
}

struct Net {
    sim: Sim,
    hosts: [aqueduct::sim::HostId; 2],
    seen: Rc<RefCell<ServerLog>>,
}

impl Net {
    fn new(seed: u64) -> Self {
        let mut sim = Sim::new(aqueduct::sim::seed(seed));
        let hosts = [sim.add_host("client"), sim.add_host("server")];
        sim.link(hosts[0], hosts[1], path());
        let seen = Rc::new(RefCell::new(ServerLog::default()));
        let server_log = seen.clone();
        let make = move || Server {
            driver: SessionDriver::new(Role::Acceptor),
            seen: server_log.clone(),
        };
        sim.listen(hosts[1], Config::default(), make);
        Net { sim, hosts, seen }
    }

    fn connect(&mut self, app: impl App + 'static) {
        self.sim
            .connect(self.hosts[0], self.hosts[1], Config::default(), app);
    }

    fn start_bulk_call(&mut self, cancel_at: Time) {
        let driver = SessionDriver::new(Role::Connector);
        self.connect(BulkCaller {
            driver,
            call: None,
            left: GIB,
            cancel_at,
        });
    }
}

#[test]
fn bulk_call_does_not_delay_small_calls() {
    // The quick tier stops after an eighth of the call.
    let divisor: u16 = tier(8, 1);
    for seed in seeds(0, 1) {
        let mut net = Net::new(seed);
        let took = Rc::new(RefCell::new(Vec::new()));
        let driver = SessionDriver::new(Role::Connector);
        net.connect(SmallCaller {
            driver,
            sent: BTreeMap::new(),
            next: Time::ZERO,
            took: took.clone(),
        });
        net.sim.run_for(Duration::from_secs(3));
        let busy_from = net.sim.now();
        net.start_bulk_call(Time::MAX);
        while net.seen.borrow().bytes < GIB / u64::from(divisor) {
            net.sim.run_for(Duration::from_secs(1));
            assert!(
                net.sim.now() - busy_from < 2 * GIB_TRANSFER_TIME / u32::from(divisor),
                "the bulk call makes progress"
            );
        }

        let (before, during): (Vec<_>, Vec<_>) = took
            .borrow()
            .iter()
            .partition(|(sent, _)| *sent < busy_from);
        let times = |calls: Vec<(Time, Duration)>| {
            calls.into_iter().map(|(_, took)| took).collect::<Vec<_>>()
        };
        let (mut before, mut during) = (times(before), times(during));
        before.sort_unstable();
        during.sort_unstable();
        let idle = percentile(&before, 50);
        let busy = [50, 95, 100].map(|at| percentile(&during, at));
        println!("seed {seed}: idle {idle:?}, during the bulk call: median, p95, max {busy:?}");
        assert!(
            during.len() > 3_000 / usize::from(divisor),
            "{} calls",
            during.len()
        );
        assert!(busy[2] <= idle * 5, "{busy:?} compared with {idle:?}");
    }
}

#[test]
fn cancellation_reaches_handler_within_one_rtt() {
    for seed in seeds(0, 3) {
        let mut net = Net::new(seed);
        let cancel_at = net.sim.now() + Duration::from_millis(300);
        // The call has no body, so the path is idle while it waits for a response.
        net.connect(BulkCaller {
            driver: SessionDriver::new(Role::Connector),
            call: None,
            left: 0,
            cancel_at,
        });
        net.sim.run_for(Duration::from_secs(2));
        let cancelled = net.seen.borrow().cancelled.clone();
        assert_eq!(cancelled.len(), 1);
        let after = cancelled[0] - cancel_at;
        println!("seed {seed}: {after:?}");
        assert!(after < 2 * ONE_WAY, "{after:?}");
    }
}
