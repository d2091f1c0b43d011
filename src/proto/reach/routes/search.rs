//! Looks for the server's process behind a balancer (docs/spec/WIRE.md, "Servers behind a balancer").
//!
//! In a pool, an UNKNOWN from another process means that the server has restarted, or that the balancer
//! has chosen another server for this flow. To tell which, the client sends trials from many new ports.
//! Each port has one of three fates:
//!
//! | Answer | Meaning | The port is then |
//! |---|---|---|
//! | A challenge | It leads to the server | In use, which ends the search |
//! | UNKNOWN | It leads to the process that the packet names | Replaced by a new one |
//! | None | Loss, or it leads to a silent process, which may be the server | Probed again |
//!
//! The server is missing once [`PORTS_PER_SERVER`] ports for each server of the pool have all led
//! elsewhere.
//!
//! A route in use that is only silent may still lead to the server, even if no new port does. It gets
//! all of [`SEARCH_LIFE`] to answer, or a quarter of that after another search has missed the server. Meanwhile,
//! the first port with an answer stays as a *witness*, whose further answers show that the path itself works.
//!
//! Invariant: only an answer frees a place for a new port. So a NAT that has run out of ports, or a
//! single forged packet, causes at most [`WIDTH_MAX`] of them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use crate::backoff::DOUBLED_MAX;
use crate::reach::budget::Turn;
use crate::reach::carrier::{Carriers, Trial};
use crate::reach::context::{Situation, Unknown};
use crate::time::Time;
use crate::wire::PacketNumber;

/// If the balancer chooses evenly among up to 85 servers, so many ports miss a live one less than once in
/// 100,000 searches.
pub(super) const PORTS_PER_SERVER: usize = 12;
/// The most ports of one search.
const PORTS_MAX: usize = 1_024;
/// The most ports that are open at once.
const WIDTH_MAX: usize = 16;
/// The longest time from a search's turn to its end.
pub(super) const SEARCH_LIFE: Duration = Duration::from_secs(8);
/// The least wait before an unanswered port is probed again. It doubles with each probe.
const RETRY_MIN: Duration = Duration::from_millis(10);
/// The limits of the wait before a search asks again for its turn, or for a socket.
const RECHECK_MIN: Duration = Duration::from_millis(1);
const RECHECK_MAX: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Search {
    remote: SocketAddr,
    began: Time,
    first_rtt: Option<Duration>,
    /// The latest UNKNOWN on the route in use. Without one, that route may still work.
    on_route: Option<Unknown>,
    /// The turn, and when it began.
    turn: Option<(Turn, Time)>,
    /// The search asks for no turn or socket before this time.
    paused_until: Option<Time>,
    /// The ports that have no answer yet and the witness, by their number in the driver.
    ports: [Option<Port>; WIDTH_MAX],
    witness: Option<usize>,
    /// The port of the latest probe.
    selected: usize,
    opened: usize,
    /// The incarnations that have answered.
    processes: BTreeSet<u64>,
    answered_at: Time,
    /// The server itself has answered with UNKNOWN.
    is_forgotten: bool,
}

#[derive(Debug)]
struct Port {
    opened_at: Time,
    retry_at: Time,
    probes: Vec<PacketNumber>,
}

/// Why a search has ended without its server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::reach) enum Miss {
    /// The ports have led to other processes, in a turn that began at this time.
    Absent(Time),
    /// The server has forgotten the connection, another search has just missed it, or the route in use
    /// leads elsewhere and the driver has no ports to try.
    Known,
    /// The answers have stopped, which says nothing about the server.
    Silence,
}

impl Search {
    /// An UNKNOWN cannot be authenticated. In secure mode, the real server therefore gets one probe
    /// timeout to answer first.
    pub(super) fn new(remote: SocketAddr, first: Unknown, is: &Situation) -> Self {
        let mut search = Search {
            remote,
            began: is.now,
            first_rtt: first.sent_at.map(|it| first.at - it),
            on_route: None,
            turn: None,
            paused_until: None,
            ports: Default::default(),
            witness: None,
            selected: 0,
            opened: 0,
            processes: BTreeSet::from([first.incarnation]),
            answered_at: is.now,
            is_forgotten: false,
        };
        search.paused_until = is.is_secure.then(|| is.now + search.timeout(is));
        search
    }

    pub(super) fn remote(&self) -> SocketAddr {
        self.remote
    }

    pub(super) fn on_route(&self) -> Option<Unknown> {
        self.on_route
    }

    pub(super) fn has_turn(&self) -> bool {
        self.turn.is_some()
    }

    /// Returns when the oldest unanswered port was opened.
    pub(super) fn oldest_port(&self) -> Option<Time> {
        self.unanswered().map(|it| it.opened_at).min()
    }

    fn unanswered(&self) -> impl Iterator<Item = &Port> {
        let ports = self.ports.iter().enumerate();
        ports.filter_map(|(number, it)| it.as_ref().filter(|_| Some(number) != self.witness))
    }

    fn needs_ports(&self) -> bool {
        self.opened < (PORTS_PER_SERVER * (self.processes.len() + 1)).min(PORTS_MAX)
    }

    /// Returns how long an answer may take. A new path has no RTT sample but that of the UNKNOWN.
    fn timeout(&self, is: &Situation) -> Duration {
        let rtt = self.first_rtt.filter(|_| is.srtt.is_none());
        rtt.map_or(is.pto, |it| is.pto.min(it * 2)).max(RETRY_MIN)
    }

    /// Handles an UNKNOWN on the route in use.
    pub(super) fn on_displaced(&mut self, unknown: Unknown) {
        (self.on_route, self.answered_at) = (Some(unknown), unknown.at);
        self.is_forgotten |= unknown.is_from_peer;
    }

    /// Handles an UNKNOWN on one of the ports.
    pub(super) fn on_answer(&mut self, unknown: Unknown) {
        let is_quoted = |port: &Port| port.probes.contains(&unknown.number);
        let Some(number) = (self.ports.iter()).position(|it| it.as_ref().is_some_and(is_quoted))
        else {
            return;
        };
        if self.on_route.is_some() || *self.witness.get_or_insert(number) != number {
            self.ports[number] = None;
            self.witness.take_if(|it| *it == number);
        }
        self.processes.insert(unknown.incarnation);
        self.answered_at = unknown.at;
        self.is_forgotten |= unknown.is_from_peer;
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let end = self.turn.as_ref().map(|(_, at)| *at + SEARCH_LIFE);
        let retries = self.ports.iter().flatten().map(|it| it.retry_at);
        retries.chain(end).chain(self.paused_until).min()
    }

    /// Takes the turn if that is due, and returns the result if the search is over.
    pub(super) fn poll(&mut self, carriers: &mut impl Carriers, is: &Situation) -> Option<Miss> {
        let is_missed = (is.peer_missed_at).is_some_and(|at| is.now < at + SEARCH_LIFE);
        let is_displaced = self.on_route.is_some();
        if (is_displaced && self.is_forgotten)
            || (is_missed && (is_displaced || is.now >= self.began + SEARCH_LIFE / 4))
        {
            return Some(Miss::Known);
        }
        self.paused_until.take_if(|at| *at <= is.now);
        let Some((_, began)) = self.turn else {
            let Some(budget) = carriers.search_budget() else {
                return Some(if is_displaced {
                    Miss::Known
                } else {
                    Miss::Silence
                });
            };
            if self.paused_until.is_none() {
                self.turn = budget.take_turn(is.now).map(|it| (it, is.now));
                match self.turn {
                    Some(_) => carriers.close_spare(),
                    None => self.pause(is),
                }
            }
            return None;
        };
        let is_complete = is_displaced && !self.needs_ports() && self.unanswered().next().is_none();
        if !is_complete && is.now < began + SEARCH_LIFE {
            return None;
        }
        Some(match is.now < self.answered_at + SEARCH_LIFE * 5 / 8 {
            true => Miss::Absent(began),
            false => Miss::Silence,
        })
    }

    /// Another search may have a result within a round trip, so the first waits are shorter.
    fn pause(&mut self, is: &Situation) {
        let wait = (is.srtt.unwrap_or(is.pto) / 2).max((is.now - self.began) / 8);
        self.paused_until = Some(is.now + wait.clamp(RECHECK_MIN, RECHECK_MAX));
    }

    /// Returns how many ports may await their first answer. If the server is known to be there, more
    /// than the pool has servers would be a waste. Otherwise few rounds must reveal a restart.
    fn width(&self, is: &Situation) -> usize {
        let pool = self.processes.len() + 1;
        match is.peer_answered_at >= self.began {
            true => pool,
            false => pool.max(PORTS_PER_SERVER),
        }
    }

    /// Opens a new port, if there is room for one.
    pub(super) fn open_port(
        &mut self,
        carriers: &mut impl Carriers,
        is: &Situation,
    ) -> Option<Trial> {
        let fresh = self.unanswered().filter(|it| it.probes.len() < 2).count();
        let is_due = self.paused_until.is_none() && self.needs_ports() && fresh < self.width(is);
        let (turn, _) = self.turn.as_ref().filter(|_| is_due)?;
        let free = self.ports.iter().position(Option::is_none)?;
        let Ok(trial) = carriers.open_port(free, self.remote) else {
            self.pause(is);
            return None;
        };
        turn.on_port_opened(is.now);
        self.opened += 1;
        self.ports[free] = Some(Port {
            opened_at: is.now,
            retry_at: is.now,
            probes: Vec::new(),
        });
        Some(trial)
    }

    /// Selects a port whose probe is due. Returns false if there is none.
    pub(super) fn select_port(&mut self, carriers: &mut impl Carriers, is: &Situation) -> bool {
        let first = self.timeout(is);
        let mut ports = self.ports.iter_mut().enumerate();
        let due =
            ports.find_map(|(n, it)| Some((n, it.as_mut().filter(|it| it.retry_at <= is.now)?)));
        let Some((number, port)) = due else {
            return false;
        };
        let doubled = first.saturating_mul(1 << port.probes.len().min(16));
        port.retry_at = is.now + doubled.min(DOUBLED_MAX);
        self.selected = number;
        carriers.select_port(number);
        true
    }

    /// Records the number of the probe on the selected port.
    pub(super) fn on_probe_sent(&mut self, number: PacketNumber) {
        if let Some(port) = &mut self.ports[self.selected] {
            port.probes.push(number);
        }
    }
}
