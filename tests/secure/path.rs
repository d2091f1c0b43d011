//! A simulated path with an RTT of 20 ms, and what an attacker on it can do.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::Config;
use aqueduct::sim::apps::Transfer;
use aqueduct::sim::{ConnectionKey, Fate, HostId, Link, Passing, Sim};

pub(crate) const RTT: Duration = Duration::from_millis(20);
pub(crate) const LIMIT: Duration = Duration::from_secs(600);

pub(crate) type Capture = Rc<RefCell<Vec<Vec<u8>>>>;

pub(crate) struct Path {
    pub(crate) sim: Sim,
    pub(crate) client: HostId,
    pub(crate) server: HostId,
}

impl Path {
    pub(crate) fn new(seed: u64) -> Self {
        Path::over(seed, Link::new())
    }

    pub(crate) fn over(seed: u64, link: Link) -> Self {
        let mut sim = Sim::new(aqueduct::sim::seed(seed));
        let (client, server) = (sim.add_host("client"), sim.add_host("server"));
        sim.link(client, server, link.delay(RTT / 2));
        Path {
            sim,
            client,
            server,
        }
    }

    /// Starts a connection on which each side sends `bytes`.
    pub(crate) fn start(&mut self, [client, server]: [Config; 2], bytes: u64) -> ConnectionKey {
        let app = move |own, peer| Transfer::send(bytes).label(own).expecting(peer);
        self.sim.listen(self.server, server, move || app(2, 1));
        self.sim
            .connect(self.client, self.server, client, app(1, 2))
    }

    /// Lets `decide` choose what happens to each datagram, in both directions. `decide` also gets
    /// the datagram's index, from one counter that both directions share.
    pub(crate) fn attack(&mut self, decide: impl FnMut(usize, &Passing<'_>) -> Fate + 'static) {
        let shared = Rc::new(RefCell::new((0, decide)));
        for (from, to) in [(self.client, self.server), (self.server, self.client)] {
            let shared = Rc::clone(&shared);
            self.sim.filter(from, to, move |passing| {
                let (count, decide) = &mut *shared.borrow_mut();
                *count += 1;
                decide(*count - 1, passing)
            });
        }
    }

    pub(crate) fn capture(&mut self, from: HostId, to: HostId) -> Capture {
        let capture = Capture::default();
        let seen = Rc::clone(&capture);
        self.sim.filter(from, to, move |passing| {
            seen.borrow_mut().push(passing.bytes.to_vec());
            Fate::Pass
        });
        capture
    }

    pub(crate) fn run_to_close(&mut self) {
        let is_over = |sim: &Sim| sim.connections().all(|key| sim.is_closed(key));
        assert!(self.sim.run_until(LIMIT, is_over), "a stall");
    }

    /// Runs until all connections close, and checks that each side read `bytes` bytes without
    /// error. The simulator verifies their content.
    #[track_caller]
    pub(crate) fn assert_delivers(&mut self, key: ConnectionKey, bytes: u64) {
        self.run_to_close();
        let client = self.sim.report(key);
        assert_eq!((client.read, &client.failure), (bytes, &None));
        let server = self.sim.report(self.sim.peer(key).unwrap());
        assert_eq!((server.read, &server.failure), (bytes, &None));
        assert!(client.end_at.is_some() && server.end_at.is_some());
    }
}
