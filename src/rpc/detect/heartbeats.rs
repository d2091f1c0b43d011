//! A sans-I/O failure detector for a set of nodes that send heartbeats.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::beat::Beat;
use super::guard::PauseGuard;
use super::node::{Assessment, Evidence, Incarnation, Node, Reported, Verdict};
use super::phi::PhiConfig;

/// The longest interval that a peer can announce, as a multiple of this side's. It bounds how far an
/// announcement can postpone the peer's detection.
const INTERVAL_RATIO_MAX: u32 = 100;

/// The heartbeat interval and the detection thresholds.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct HeartbeatsConfig {
    /// The heartbeat interval, from 1 ms to 65 s.
    pub interval: Duration,
    /// The settings of each node's detector. They are relaxed for a node that announces a longer
    /// interval.
    pub phi: PhiConfig,
    /// A node is considered stalled if its application leaves received data waiting, and reads none
    /// of it, for this long.
    pub stall_after: Duration,
}

impl HeartbeatsConfig {
    /// Returns settings for this heartbeat interval.
    ///
    /// A node is down after slightly less than 7 intervals of silence, and stalled after 50
    /// intervals without reading.
    ///
    /// That tolerates six lost heartbeats in a row, and more if they were irregular. With an
    /// interval of 100 ms, false alarms are rare even at 5% loss and 50 ms of jitter.
    pub fn for_interval(interval: Duration) -> Self {
        HeartbeatsConfig {
            interval,
            phi: PhiConfig::for_interval(interval),
            stall_after: interval * 50,
        }
    }
}

impl Default for HeartbeatsConfig {
    /// Returns settings for a heartbeat interval of 100 ms.
    fn default() -> Self {
        HeartbeatsConfig::for_interval(Duration::from_millis(100))
    }
}

/// A change in a node's status.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub enum PeerEvent<N> {
    /// The peer is reachable, for the first time or again.
    Up(N),
    /// The node has been silent for longer than usual. The `f64` is the suspicion level (`phi`).
    Suspect(N, f64),
    /// The node's transport responds, but its application sends no heartbeats or reads nothing.
    Stalled(N),
    /// The node is considered dead. If it returns, `Up` or `Restarted` follows.
    Down(N, Verdict),
    /// The node is up and its process has restarted, whether or not `Down` was reported before.
    Restarted(N),
}

/// A failure detector for a set of nodes, based on their heartbeats and on transport activity.
///
/// Each start of a node has a random *incarnation*. A new one is reported as
/// [`PeerEvent::Restarted`], however fast the restart, and the heartbeats of older ones are
/// ignored. A node that is down is still monitored, and neither an outage nor a stall delays the
/// next detection.
///
/// Nodes may have different intervals. Each heartbeat announces its sender's, and the longer of the
/// two counts, up to 100 times the receiver's. A driver of your own passes the heartbeat to
/// [`Heartbeats::on_beat`] for that.
///
/// ```
/// # mod aqueduct { pub use aqueduct_proto as protocol; pub use {aqueduct_proto::*, aqueduct_rpc::*}; }
/// use aqueduct::detect::{Heartbeats, HeartbeatsConfig, PeerEvent, Verdict};
/// use aqueduct::protocol::time::Time;
/// use std::time::Duration;
///
/// let mut nodes = Heartbeats::new(HeartbeatsConfig::default());
/// nodes.watch("b");
/// let mut now = Time::from_millis(1);
/// for _ in 0..20 {
///     nodes.on_heartbeat(now, &"b", 0xb0b);
///     while let Some(event) = nodes.poll(now) {
///         assert_eq!(event, PeerEvent::Up("b"));
///     }
///     now += Duration::from_millis(100);
/// }
/// // Node b goes silent. Poll at each deadline that the detector returns.
/// let mut events = Vec::new();
/// while events.len() < 2 {
///     now = nodes.next_check(now).expect("a node is monitored");
///     events.extend(nodes.poll(now));
/// }
/// assert!(matches!(
///     events[..],
///     [PeerEvent::Suspect("b", _), PeerEvent::Down("b", Verdict::PathDead)]
/// ));
/// ```
#[derive(Debug)]
pub struct Heartbeats<N> {
    config: HeartbeatsConfig,
    guard: PauseGuard,
    nodes: BTreeMap<N, Node>,
    /// The events that have not been returned yet. There are at most two per node: `Restarted` and
    /// one later event.
    events: VecDeque<PeerEvent<N>>,
}

impl<N: Ord + Clone> Heartbeats<N> {
    /// Creates a tracker with no nodes.
    pub fn new(config: HeartbeatsConfig) -> Self {
        Heartbeats {
            config,
            guard: PauseGuard::new(config.interval),
            nodes: BTreeMap::new(),
            events: VecDeque::new(),
        }
    }

    /// Starts monitoring a node. Events begin with its first sign of life or failed connection.
    pub fn watch(&mut self, node: N) {
        self.nodes
            .entry(node)
            .or_insert_with(|| Node::new(self.config.phi));
    }

    /// Stops monitoring a node.
    pub fn forget(&mut self, node: &N) {
        self.nodes.remove(node);
    }

    /// Like [`Heartbeats::on_heartbeat`], but expects the next heartbeat after the interval that this
    /// one announces, within 1 to 100 times this side's interval.
    pub fn on_beat(&mut self, now: Time, node: &N, beat: &Beat) -> bool {
        let HeartbeatsConfig {
            interval, mut phi, ..
        } = self.config;
        if beat.interval > interval {
            let longest = interval.saturating_mul(INTERVAL_RATIO_MAX);
            phi = phi.at_least(beat.interval.min(longest));
        }
        self.record(now, node, beat.incarnation, phi)
    }

    /// Records a heartbeat of a node that has this side's interval. `incarnation` is the random
    /// number that the node chose at startup.
    ///
    /// Returns false if the node is not monitored, or the heartbeat is from before a restart.
    pub fn on_heartbeat(&mut self, now: Time, node: &N, incarnation: u64) -> bool {
        self.record(now, node, incarnation, self.config.phi)
    }

    fn record(&mut self, now: Time, node: &N, incarnation: u64, phi: PhiConfig) -> bool {
        let Some(state) = self.nodes.get_mut(node) else {
            return false;
        };
        match state.on_beat(now, incarnation, phi) {
            Incarnation::Same => {}
            Incarnation::Old => return false,
            Incarnation::New => {
                state.reported = Reported::Up;
                self.events.retain(|event| event.node() != node);
                self.events.push_back(PeerEvent::Restarted(node.clone()));
            }
        }
        true
    }

    /// Records what the transport knows about a node. Call it whenever `evidence` may have changed.
    pub fn observe(&mut self, now: Time, node: &N, evidence: &Evidence) {
        if let Some(state) = self.nodes.get_mut(node) {
            state.on_evidence(now, evidence);
        }
    }

    /// Returns the next event. Call it until `None`, no later than [`Heartbeats::next_check`].
    ///
    /// If the call comes much later, this process is assumed to have been paused, and the delay is
    /// not counted against the nodes.
    pub fn poll(&mut self, now: Time) -> Option<PeerEvent<N>> {
        if let Some(paused) = self.guard.on_wakeup(now) {
            for node in self.nodes.values_mut() {
                node.forgive(now, paused);
            }
        }
        if self.events.is_empty() {
            self.queue_changes(now);
        }
        self.events.pop_front()
    }

    fn queue_changes(&mut self, now: Time) {
        for (name, node) in &mut self.nodes {
            let name = || name.clone();
            let (reported, event) = match node.assess(now, self.config.stall_after) {
                Assessment::Unknown => continue,
                Assessment::Up => (Reported::Up, PeerEvent::Up(name())),
                Assessment::Suspect(level) => {
                    (Reported::Suspect, PeerEvent::Suspect(name(), level))
                }
                Assessment::Stalled => (Reported::Stalled, PeerEvent::Stalled(name())),
                Assessment::Down(verdict) => (Reported::Down, PeerEvent::Down(name(), verdict)),
            };
            if std::mem::replace(&mut node.reported, reported) != reported {
                self.events.push_back(event);
            }
        }
    }

    /// Returns the deadline for the next [`Heartbeats::poll`], at most one interval away.
    pub fn next_check(&self, now: Time) -> Option<Time> {
        let checks = self
            .nodes
            .values()
            .filter_map(|node| node.next_check(now, self.config.stall_after));
        checks.chain(self.guard.due()).min()
    }

    /// Returns a node's suspicion level (`phi`), or `None` if it is not monitored.
    pub fn level(&self, now: Time, node: &N) -> Option<f64> {
        self.nodes.get(node).map(|node| node.level(now))
    }

    /// Returns the random number that a node chose at its latest startup, or `None` if the node has
    /// not been heard from.
    pub fn incarnation(&self, node: &N) -> Option<u64> {
        self.nodes.get(node)?.incarnation()
    }
}

impl<N> PeerEvent<N> {
    /// Returns the node that the event concerns.
    pub fn node(&self) -> &N {
        match self {
            PeerEvent::Up(node)
            | PeerEvent::Suspect(node, _)
            | PeerEvent::Stalled(node)
            | PeerEvent::Down(node, _)
            | PeerEvent::Restarted(node) => node,
        }
    }
}
