//! Keep-alive pings, which detect a dead peer and measure the application-level RTT.
//!
//! The transport of a hung process still sends ACKs, so only frames show that the peer is alive. But
//! a ping may wait long behind other data, so the timeout runs from its delivery.

use std::collections::VecDeque;
use std::time::Duration;

use aqueduct_proto::Info;
use aqueduct_proto::time::Time;
use bytes::{Buf, Bytes};

use super::{Event, Session, WRITE_TIMEOUT};
use crate::detect::{Deadline, PingEvent, Pinger};
use crate::msg::error::RpcError;
use crate::msg::frame::{Frame, Kind};

/// The maximum number of outstanding pings.
const PINGS_MAX: usize = 8;
/// The round trips that a pong may take before the timeout begins. They let the peer retransmit
/// through a long queue.
const PONG_RTTS: u32 = 4;

/// What the transport knows about the delivery of a session's bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::msg) struct Delivery {
    /// The stream offset up to which the peer has acknowledged.
    pub(in crate::msg) acked: u64,
    /// How many of those bytes the peer's application has yet to read.
    pub(in crate::msg) unread_at_peer: u64,
    /// Whether this side has yet to read bytes that have arrived.
    pub(in crate::msg) has_input: bool,
    pub(in crate::msg) since_heard: Duration,
    pub(in crate::msg) rtt: Duration,
}

impl From<Info> for Delivery {
    fn from(info: Info) -> Self {
        Delivery {
            acked: info.bytes_acked,
            unread_at_peer: info.unread_at_peer.into(),
            has_input: info.bytes_unread > 0,
            since_heard: info.since_heard,
            rtt: info.srtt.max(info.latest_rtt).unwrap_or_default(),
        }
    }
}

#[derive(Debug)]
struct Ping {
    number: u64,
    queued_at: Time,
    /// The stream offset at which the frame ends, once it has left the session.
    end: Option<u64>,
}

/// The keep-alive state of a session.
#[derive(Debug, Default)]
pub(super) struct KeepAlive {
    pinger: Option<Pinger<Deadline>>,
    heard_at: Time,
    outstanding: VecDeque<Ping>,
    last_number: u64,
    /// The stream offset of the next frame.
    offset: u64,
    /// The offsets that the peer has acknowledged and read, up to the end of the oldest ping.
    progress: [u64; 2],
    progress_at: Time,
}

impl KeepAlive {
    /// Returns when the next ping or liveness check is due.
    pub(super) fn next_check(&self, now: Time) -> Option<Time> {
        self.pinger.as_ref()?.next_check(now)
    }

    /// Records that a frame has been handed to the stream.
    pub(super) fn on_output(&mut self, kind: Kind, bytes: usize) {
        self.offset += bytes as u64;
        if kind != Kind::Ping {
            return;
        }
        if let Some(ping) = self.outstanding.iter_mut().find(|it| it.end.is_none()) {
            ping.end = Some(self.offset);
        }
    }

    /// Restarts the timeout at the transport's last packet, unless a pong could be here by now.
    fn on_delivery(&mut self, now: Time, delivery: Delivery) {
        let end = self.outstanding.front().and_then(|ping| ping.end);
        let end = end.unwrap_or(u64::MAX);
        let read = delivery.acked.saturating_sub(delivery.unread_at_peer);
        let progress = [delivery.acked.min(end), read.min(end)];
        if progress > self.progress {
            (self.progress, self.progress_at) = (progress, now);
        }
        let allowed = match delivery.acked < end {
            true => WRITE_TIMEOUT,
            false => delivery.rtt.saturating_mul(PONG_RTTS),
        };
        let is_early = delivery.has_input || now - self.progress_at.max(self.heard_at) <= allowed;
        if let Some(pinger) = self.pinger.as_mut().filter(|_| is_early) {
            pinger.restart_timeout(now - delivery.since_heard);
        }
    }

    fn begin_ping(&mut self, now: Time) -> Option<u64> {
        if self.outstanding.len() >= PINGS_MAX {
            return None;
        }
        self.last_number += 1;
        self.outstanding.push_back(Ping {
            number: self.last_number,
            queued_at: now,
            end: None,
        });
        Some(self.last_number)
    }

    fn on_pong(&mut self, now: Time, number: u64) -> Option<Duration> {
        let at = self
            .outstanding
            .iter()
            .position(|ping| ping.number == number)?;
        Some(now - self.outstanding.remove(at)?.queued_at)
    }
}

impl Session {
    /// Pings a silent peer, and ends the session if it is dead.
    #[must_use]
    pub fn with_pings(mut self, pinger: Pinger<Deadline>) -> Self {
        self.keep_alive.pinger = Some(pinger);
        self
    }

    /// Sets how many bytes were written to the stream before the session began.
    pub(in crate::msg) fn with_offset(mut self, offset: u64) -> Self {
        self.keep_alive.offset = offset;
        self
    }

    /// Records the transport's progress. Call it before [`Session::handle_timeout`].
    pub(in crate::msg) fn on_delivery(&mut self, now: Time, delivery: Delivery) {
        self.keep_alive.on_delivery(now, delivery);
    }

    /// Records a sign of life from the peer, which postpones the next ping and the timeout. A driver
    /// that reports every ACK here does not notice a hung peer.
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
                    self.end(&RpcError::NotSent(why), "pings went unanswered");
                }
                Some(PingEvent::Up | PingEvent::Suspect(_)) => {}
            }
        }
    }
}
