//! Keep-alive pings, which detect a dead peer and measure the application-level RTT.

use std::collections::VecDeque;
use std::time::Duration;

use aqueduct_proto::time::Time;
use bytes::{Buf, Bytes};

use super::{Event, Session};
use crate::detect::{Deadline, PingEvent, Pinger};
use crate::msg::error::RpcError;
use crate::msg::frame::{Frame, Kind};

/// The maximum number of outstanding pings.
const PINGS_MAX: usize = 8;

/// The keep-alive state of a session.
#[derive(Debug, Default)]
pub(super) struct KeepAlive {
    pinger: Option<Pinger<Deadline>>,
    heard_at: Time,
    outstanding: VecDeque<(u64, Time)>,
    last_number: u64,
}

impl KeepAlive {
    /// Returns when the next ping or liveness check is due.
    pub(super) fn next_check(&self, now: Time) -> Option<Time> {
        self.pinger.as_ref()?.next_check(now)
    }

    fn begin_ping(&mut self, now: Time) -> Option<u64> {
        if self.outstanding.len() >= PINGS_MAX {
            return None;
        }
        self.last_number += 1;
        self.outstanding.push_back((self.last_number, now));
        Some(self.last_number)
    }

    fn on_pong(&mut self, now: Time, number: u64) -> Option<Duration> {
        let at = self
            .outstanding
            .iter()
            .position(|(sent, _)| *sent == number)?;
        let (_, sent) = self.outstanding.remove(at)?;
        Some(now - sent)
    }
}

impl Session {
    /// Pings a silent peer, and ends the session if it is dead.
    #[must_use]
    pub fn with_pings(mut self, pinger: Pinger<Deadline>) -> Self {
        self.keep_alive.pinger = Some(pinger);
        self
    }

    /// Records that the transport received something from the peer.
    pub fn on_peer_activity(&mut self, at: Time) {
        self.keep_alive.heard_at = self.keep_alive.heard_at.max(at);
        if let Some(pinger) = &mut self.keep_alive.pinger {
            pinger.evidence(at);
        }
    }

    /// Sends a ping and returns its number, which the matching [`Event::Pong`] will carry. Returns
    /// `None` if the session is not open or too many pings are pending.
    pub fn ping(&mut self, now: Time) -> Option<u64> {
        if !self.is_open() {
            return None;
        }
        let number = self.keep_alive.begin_ping(now)?;
        let payload = [number.to_be_bytes(), now.as_nanos().to_be_bytes()].concat();
        self.frame_queue
            .push(&Frame::new(Kind::Ping, 0).with_payload(payload.into()));
        Some(number)
    }

    pub(super) fn on_ping(&mut self, payload: Bytes) {
        if self.frame_queue.accepts_pong() && payload.len() <= 16 {
            self.frame_queue
                .push(&Frame::new(Kind::Pong, 0).with_payload(payload));
        }
    }

    pub(super) fn on_pong(&mut self, mut payload: Bytes) {
        let Ok(number) = payload.try_get_u64() else {
            return;
        };
        if let Some(rtt) = self.keep_alive.on_pong(self.latest, number) {
            self.events.push_back(Event::Pong { number, rtt });
        }
    }

    /// Sends a ping if one is due, and ends the session if the peer has been silent for too long.
    pub(super) fn poll_keep_alive(&mut self, now: Time) {
        while self.is_open() {
            let event = self.keep_alive.pinger.as_mut().and_then(|it| it.poll(now));
            match event {
                None => return,
                Some(PingEvent::Ping(_)) => _ = self.ping(now),
                Some(PingEvent::Down) => {
                    let silence = now - self.keep_alive.heard_at;
                    let why = format!("the peer has been silent for {silence:.1?}");
                    self.fail(&RpcError::NotSent(why));
                }
                Some(PingEvent::Up | PingEvent::Suspect(_)) => {}
            }
        }
    }
}
