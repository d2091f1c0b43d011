//! A simulated connection through a firewall that treats UDP and TCP separately.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::protocol::connection::Connection;
use aqueduct::protocol::wire::{self, Kind};
use aqueduct::sim::{
    ConnectionKey, Fate, HostId, Io, Link, Rejecter, Sim, TcpFault, content, seed,
};
use aqueduct::{CloseReason, Config, Info, Transport};

pub(super) const CLIENT: usize = 0;
pub(super) const SERVER: usize = 1;
pub(super) const RTT: Duration = Duration::from_millis(80);
const TICK: Duration = Duration::from_millis(10);
const RUN_MAX: Duration = Duration::from_secs(4_000);

/// What happens to the datagrams toward one host.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Filter {
    #[default]
    Pass,
    Drop,
    Reject,
    /// Drops datagrams of more than 200 bytes.
    DropLarge,
    /// Passes only the SYN and the SYNACK.
    PassSyn,
}

/// The filter for the datagrams that one host sends, and their totals.
#[derive(Default)]
pub(super) struct Sent {
    filter: Cell<Filter>,
    pub(super) bytes: Cell<usize>,
    /// How many had the size of a check of UDP.
    checks: Cell<usize>,
}

impl Sent {
    fn decide(&self, bytes: &[u8]) -> Fate {
        self.bytes.set(self.bytes.get() + bytes.len());
        (self.checks).set(self.checks.get() + usize::from(bytes.len() == 1_200));
        let kind = wire::peek(bytes).map(|it| it.kind);
        match self.filter.get() {
            Filter::Drop => Fate::Drop,
            Filter::DropLarge if bytes.len() > 200 => Fate::Drop,
            Filter::PassSyn if !matches!(kind, Ok(Kind::Syn | Kind::SynAck)) => Fate::Drop,
            _ => Fate::Pass,
        }
    }
}

/// The client connects at the first run, and each run starts by applying `udp` and `tcp`.
pub(super) struct Pair {
    pub(super) sim: Sim,
    pub(super) hosts: [HostId; 2],
    pub(super) udp: [Filter; 2],
    pub(super) tcp: TcpFault,
    /// The bytes that each side writes per tick.
    pub(super) rates: [usize; 2],
    /// Whether the applications read what arrives.
    pub(super) is_reading: bool,
    /// How often the client has changed its transport.
    pub(super) switches: usize,
    pub(super) sent: [Rc<Sent>; 2],
    config: Config,
}

fn passive(_: &mut Io<'_>) {}

impl Pair {
    pub(super) fn new(config: Config) -> Self {
        let pair = crate::sim::Pair::new(seed(1), Link::new().delay(RTT / 2));
        let (mut sim, hosts) = (pair.sim, [pair.client, pair.server]);
        sim.listen(hosts[SERVER], config.clone(), || passive);
        let sent = [CLIENT, SERVER].map(|from| {
            let sent = Rc::new(Sent::default());
            let shared = sent.clone();
            sim.filter(hosts[from], hosts[1 - from], move |it| {
                shared.decide(it.bytes)
            });
            sent
        });
        Pair {
            sim,
            hosts,
            udp: [Filter::Pass; 2],
            tcp: TcpFault::None,
            rates: [0; 2],
            is_reading: true,
            switches: 0,
            sent,
            config,
        }
    }

    fn key(&self, end: usize) -> Option<ConnectionKey> {
        match end {
            CLIENT => self.sim.connections().next(),
            _ => self.sim.accepted(self.hosts[SERVER]).pop(),
        }
    }

    pub(super) fn end(&self, end: usize) -> &Connection {
        let key = self.key(end).expect("this end exists");
        self.sim.connection(key).expect("its process runs")
    }

    pub(super) fn take_error(&mut self, end: usize) -> Option<CloseReason> {
        let key = self.key(end).expect("this end exists");
        self.sim
            .with(key, |io| io.take_error())
            .expect("its process runs")
    }

    pub(super) fn transports(&self) -> [Transport; 2] {
        let transport = |end| Some(self.sim.connection(self.key(end)?)?.transport());
        [CLIENT, SERVER].map(|end| transport(end).unwrap_or_default())
    }

    pub(super) fn infos(&self) -> [Info; 2] {
        [CLIENT, SERVER].map(|end| self.end(end).info(self.sim.now()))
    }

    pub(super) fn checks(&self) -> usize {
        self.sent[CLIENT].checks.get()
    }

    pub(super) fn links_opened(&self) -> u64 {
        self.sim.tcp_links(self.key(CLIENT).expect("a client")).0
    }

    pub(super) fn has_link(&self) -> bool {
        self.sim.tcp_links(self.key(CLIENT).expect("a client")).1 > 0
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let until = self.sim.now() + time;
        self.run_until(|pair| pair.sim.now() >= until);
    }

    /// Returns how long it took.
    #[track_caller]
    pub(super) fn run_until(&mut self, is_done: impl Fn(&Pair) -> bool) -> Duration {
        let ([client, server], began) = (self.hosts, self.sim.now());
        for (to, filter) in self.udp.into_iter().enumerate() {
            self.sent[1 - to].filter.set(filter);
            let time = RUN_MAX * u32::from(filter == Filter::Reject);
            self.sim.reject(self.hosts[to], Rejecter::Host, time);
        }
        self.sim.set_tcp_fault(client, self.tcp);
        if self.key(CLIENT).is_none() {
            (self.sim).connect(client, server, self.config.clone(), passive);
        }
        while !is_done(self) {
            let before = self.transports()[CLIENT];
            self.run_application(CLIENT);
            self.run_application(SERVER);
            self.sim.run_for(TICK);
            self.switches += usize::from(before != self.transports()[CLIENT]);
            assert!(self.sim.now() - began < RUN_MAX, "no end");
        }
        self.sim.now() - began
    }

    /// Stops writing, and checks that everything written is soon read.
    #[track_caller]
    pub(super) fn assert_all_delivered(&mut self) {
        self.rates = [0; 2];
        self.run_for(Duration::from_secs(2));
        for end in [CLIENT, SERVER] {
            assert_eq!(self.take_error(end), None);
            if !self.key(end).is_some_and(|it| self.sim.is_delivered(it)) {
                self.sim.fail(&format!("end {end} has undelivered data"));
            }
        }
    }

    fn run_application(&mut self, end: usize) {
        let is_open = |key: &_| self.sim.connection(*key).is_some_and(|it| it.is_open());
        let Some(key) = self.key(end).filter(is_open) else {
            return;
        };
        let mut data = vec![0; self.rates[end]];
        content::fill(1, self.sim.report(key).written, &mut data);
        if !data.is_empty() {
            self.sim.with(key, |io| io.write(&data));
        }
        let mut unread = vec![0; self.end(end).unread()];
        if self.is_reading && !unread.is_empty() {
            self.sim.with(key, |io| io.read(&mut unread).expect("data"));
        }
    }
}
