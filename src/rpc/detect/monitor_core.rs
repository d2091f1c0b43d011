//! The state and polling logic that the blocking and async heartbeat monitors share.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use aqueduct_net::Stream;
use aqueduct_proto::TcpState;
use aqueduct_proto::error::CloseReason;
use aqueduct_proto::time::Time;

use super::beat::{BEAT_BYTES, Beat};
use super::heartbeats::{Heartbeats, HeartbeatsConfig, PeerEvent};
use super::node::Evidence;

/// The number of polls per heartbeat interval. A datagram is noticed within a quarter of an
/// interval.
const POLLS_PER_INTERVAL: u32 = 4;
/// The most datagrams read from one stream per poll, so that a flood cannot starve other streams.
const DATAGRAMS_MAX: usize = 64;

/// The monitored nodes and their streams.
#[derive(Debug)]
pub(super) struct MonitorCore<N> {
    heartbeats: Heartbeats<N>,
    peers: BTreeMap<N, PeerStream>,
    interval: Duration,
    incarnation: u64,
    next_beat: Time,
}

/// The stream to a node, and the number of heartbeats sent on it.
#[derive(Debug)]
pub(super) struct PeerStream {
    stream: Stream,
    beats: u64,
    /// Whether the stream was already closed when it was attached. If so, heartbeats still queued
    /// on it do not show that the node is alive.
    was_closed: bool,
    /// The end of the stream has been reported, so it is no longer polled.
    has_ended: bool,
}

impl<N: Ord + Clone> MonitorCore<N> {
    /// Creates the state, and chooses the random number that identifies this run of the process in
    /// heartbeats (its incarnation).
    ///
    /// # Errors
    /// If the system's random generator fails.
    pub(super) fn new(config: HeartbeatsConfig) -> io::Result<Self> {
        let mut incarnation = [0; 8];
        getrandom::fill(&mut incarnation).map_err(io::Error::other)?;
        Ok(MonitorCore {
            heartbeats: Heartbeats::new(config),
            peers: BTreeMap::new(),
            interval: config.interval.max(Duration::from_millis(1)),
            incarnation: u64::from_ne_bytes(incarnation),
            next_beat: Time::ZERO,
        })
    }

    pub(super) fn attach(&mut self, node: N, peer: PeerStream) {
        self.heartbeats.watch(node.clone());
        self.peers.insert(node, peer);
    }

    pub(super) fn detach(&mut self, node: &N) -> Option<PeerStream> {
        self.heartbeats.forget(node);
        self.peers.remove(node)
    }

    pub(super) fn level(&self, now: Time, node: &N) -> Option<f64> {
        self.heartbeats.level(now, node)
    }

    /// Returns the time between two polls.
    pub(super) fn poll_interval(&self) -> Duration {
        self.interval / POLLS_PER_INTERVAL
    }

    /// Receives heartbeats, sends those that are due, and returns the status changes.
    pub(super) fn poll(&mut self, now: Time) -> Vec<PeerEvent<N>> {
        let is_beat_due = now >= self.next_beat;
        if is_beat_due {
            self.next_beat = now + self.interval;
        }
        for (node, peer) in self.peers.iter_mut().filter(|(_, peer)| !peer.has_ended) {
            peer.receive(now, node, &mut self.heartbeats);
            if is_beat_due {
                peer.send_beat(self.interval, self.incarnation);
            }
        }
        std::iter::from_fn(|| self.heartbeats.poll(now)).collect()
    }
}

impl PeerStream {
    /// Clones the stream's handle for sending and receiving heartbeats.
    ///
    /// # Errors
    /// `Unsupported` if the stream is open and the peer accepts no datagrams.
    pub(super) fn new(stream: &Stream) -> io::Result<Self> {
        stream.prefer_fast_failure();
        let len_max = stream.datagram_len_max();
        // `len_max` is `None` both without datagram support and on a closed stream. Check for a
        // close after reading `len_max`, so that a concurrent failure is not mistaken for missing
        // support.
        let was_closed = stream.failure().is_some()
            || matches!(stream.info().state, TcpState::Closed | TcpState::TimeWait);
        if !was_closed && len_max.is_none_or(|len_max| len_max < BEAT_BYTES) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(PeerStream {
            stream: stream.try_clone()?,
            beats: 0,
            was_closed,
            has_ended: false,
        })
    }

    fn receive<N: Ord + Clone>(&mut self, now: Time, node: &N, heartbeats: &mut Heartbeats<N>) {
        self.has_ended = self.was_closed;
        let mut bytes = [0; BEAT_BYTES];
        for _ in 0..DATAGRAMS_MAX {
            match self.stream.try_recv_datagram(&mut bytes) {
                Ok(_) if self.was_closed => {}
                Ok(len) => {
                    if let Some(beat) = Beat::decode(&bytes[..len]) {
                        heartbeats.on_beat(now, node, &beat);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(_) => {
                    self.has_ended = true;
                    break;
                }
            }
        }
        // A graceful close is not a stream failure, but it also ends the heartbeats.
        let ended = self.has_ended.then_some(CloseReason::Ended);
        let failure = self.stream.failure().or(ended);
        heartbeats.observe(now, node, &Evidence::of(&self.stream.info(), failure));
    }

    fn send_beat(&mut self, interval: Duration, incarnation: u64) {
        self.beats += 1;
        let number = self.beats;
        let beat = Beat {
            interval,
            incarnation,
            number,
        };
        // Ignore errors. If heartbeats cannot be sent, the peer should notice their absence.
        let _ = self.stream.send_datagram(&beat.encode());
    }
}
