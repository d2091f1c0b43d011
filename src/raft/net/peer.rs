//! [`Peer`]: the connections to one node, and the calls on them.

mod refused_snapshots;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aqueduct_proto::time::Time;
use aqueduct_rpc::internal::TaskClock;
use aqueduct_rpc::msg::CallOptions;
use aqueduct_rpc::msg::tokio::RpcClient;
use bytes::Bytes;
use portable_atomic::AtomicU64;
use serde::de::DeserializeOwned;

use self::refused_snapshots::RefusedSnapshot;
use super::connection::{Connection, Target};
use super::failure::{Failure, FailureHandling};
use super::health::{ClassHealth, PeerHealth};
use crate::admission::identify::ConnectError;
use crate::timing::latency::{EXTENSION_FACTOR, Latency, Source};
use crate::wire::decode_response;

use super::lock;

/// How long a peer that still acknowledges packets may take to respond to a vote request or
/// heartbeat (a call on the control connection).
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection counts as unresponsive only after this many RTTs without a packet from the peer.
/// That leaves time for a retransmission.
const SILENT_RTTS: u32 = 4;

/// The response to a call, or its failure with the number of the connection that it used.
pub(super) type Called<T> = Result<T, (Failure, Option<u64>)>;

/// The kind of a call. Each class has its own connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Class {
    /// Votes and empty appends.
    Control,
    /// Appends with entries.
    Log,
    Snapshot,
    /// Requests for the read index.
    Reads,
    /// Forwarded writes.
    Writes,
}

/// The connections to one node.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) addr: String,
    /// One connection for each kind of call, in the order of the [`Class`] variants.
    connections: [Arc<Connection>; 5],
    faults: AtomicU64,
    refused_snapshot: Mutex<Option<RefusedSnapshot>>,
    /// Whether the warning that this peer lost acknowledged entries has been logged.
    pub(super) has_lost_entries: AtomicBool,
    pub(super) clock: TaskClock,
    pub(super) seed: u64,
    latency: Arc<Latency>,
}

impl Peer {
    pub(super) fn new(target: Target, latency: Arc<Latency>, seed: u64) -> Self {
        let (addr, clock) = (target.addr.clone(), latency.clock);
        let connection = |class: u64| {
            let seed = seed.wrapping_add(class);
            Arc::new(Connection::new(target.clone(), clock, seed))
        };
        Peer {
            addr,
            connections: [0, 1, 2, 3, 4].map(connection),
            faults: AtomicU64::new(0),
            refused_snapshot: Mutex::default(),
            has_lost_entries: AtomicBool::new(false),
            clock,
            seed,
            latency,
        }
    }

    pub(super) fn addr(&self) -> &str {
        &self.addr
    }

    pub(super) fn health(&self) -> PeerHealth {
        let mut incarnation = None;
        let [control, log, snapshot] = [Class::Control, Class::Log, Class::Snapshot].map(|class| {
            let connection = self.connection(class);
            let open = connection.health();
            let evidence = open
                .as_ref()
                .and_then(|(health, _)| health.evidence.clone());
            incarnation = open
                .as_ref()
                .map(|(_, hello)| hello.incarnation)
                .or(incarnation);
            ClassHealth {
                is_open: open.is_some_and(|(health, _)| health.is_open),
                opened: connection.opened(),
                missed: connection.missed(),
                since_heard: evidence.as_ref().and_then(|evidence| evidence.since_heard),
                rtt: evidence.and_then(|evidence| evidence.srtt),
            }
        });
        let problem = self.connection(Class::Control).problem();
        PeerHealth {
            control,
            log,
            snapshot,
            incarnation,
            faults: self.faults.load(Ordering::Relaxed),
            is_refused: matches!(problem, Some(ConnectError::Refused(_))),
            problem: problem
                .map(|it| it.to_string())
                .or_else(|| Some(lock(&self.refused_snapshot).as_ref()?.why.clone())),
        }
    }

    /// Returns the smoothed RTT of the connection for this kind of call, or zero if it is not open.
    pub(super) fn srtt(&self, class: Class) -> Duration {
        let health = self.connection(class).health();
        let srtt = health.and_then(|(health, _)| health.evidence?.srtt);
        srtt.unwrap_or_default()
    }

    /// Returns how long a connection may receive nothing before it counts as unresponsive. The
    /// limit is `silence`, or more on a long path. A slow disk also extends the limit, because
    /// reconnecting would have to wait for disk writes.
    pub(super) fn silence_limit(&self, class: Class, silence: Duration) -> Duration {
        silence.max(self.srtt(class) * SILENT_RTTS)
            + self.latency.election_extension() / EXTENSION_FACTOR
    }

    /// Records how long the peer took to store a vote or entries that were sent at `sent`.
    pub(super) fn record_write(&self, sent: Time) {
        let source = Source::Write(self.addr.clone());
        self.latency.record(source, self.clock.now() - sent);
    }

    /// Records a failed call, and closes its connection if the failure requires it.
    pub(super) fn classify(
        &self,
        class: Class,
        (failure, number): (Failure, Option<u64>),
    ) -> (Failure, FailureHandling) {
        let handling = self.connection(class).on_failure(&failure, number);
        (failure, handling)
    }

    pub(super) fn connection(&self, class: Class) -> &Arc<Connection> {
        &self.connections[class as usize]
    }

    /// Makes a call. `timeout` covers both connecting and the response.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        class: Class,
        method: u16,
        body: Bytes,
        timeout: Duration,
    ) -> Called<T> {
        let begun = self.clock.now();
        let connection = self.connection(class);
        let opened = connection.client(timeout).await;
        let (client, number) = opened.map_err(|failure| (failure, None))?;
        let left = timeout.saturating_sub(self.clock.now() - begun);
        self.call_on(class, (&client, number), method, body, left)
            .await
    }

    /// Makes a call on an open connection.
    pub(super) async fn call_on<T: DeserializeOwned>(
        &self,
        class: Class,
        (client, number): (&RpcClient, u64),
        method: u16,
        body: Bytes,
        timeout: Duration,
    ) -> Called<T> {
        let called = self.clock.now();
        let options = CallOptions::default().with_timeout(timeout);
        let result = client.call_with(method, body, &options).await;
        let body = result.map_err(|error| {
            let heard = was_heard(client, self.clock.now() - called);
            (Failure::of(error, heard), Some(number))
        })?;
        self.decode(class, number, body)
    }

    /// Makes a call on the control connection. Keeps waiting as long as packets arrive from the
    /// peer, because the peer's Raft may be waiting for its disk. `silence` limits both the time
    /// without a packet and the wait for a connection.
    pub(super) async fn call_while_alive<T: DeserializeOwned>(
        &self,
        method: u16,
        body: Bytes,
        silence: Duration,
    ) -> Called<T> {
        let opened = self.connection(Class::Control).client(silence).await;
        let (client, number) = opened.map_err(|failure| (failure, None))?;
        let options = CallOptions::default().with_timeout(RESPONSE_TIMEOUT.max(silence));
        let called = self.clock.now();
        let call = client.call_with(method, body, &options);
        let result = self
            .while_alive(Class::Control, &client, silence, call)
            .await;
        let result = result.ok_or((Failure::TimedOut { heard: false }, Some(number)))?;
        let body = result.map_err(|error| (Failure::of(error, true), Some(number)))?;
        // Both values can overestimate the RTT, so take the smaller. The call's duration includes
        // waits for the disk, and the smoothed RTT lags when a path gets shorter.
        let rtt = self.srtt(Class::Control).min(self.clock.now() - called);
        self.latency.record(Source::Path(self.addr.clone()), rtt);
        self.decode(Class::Control, number, body)
    }

    /// Awaits a call. Returns `None` once no packet has arrived for `silence`, although the peer was
    /// pinged.
    pub(super) async fn while_alive<T>(
        &self,
        class: Class,
        client: &RpcClient,
        silence: Duration,
        call: impl Future<Output = T>,
    ) -> Option<T> {
        let mut call = std::pin::pin!(call);
        loop {
            let (limit, wait_start) = (self.silence_limit(class, silence), self.clock.now());
            match tokio::time::timeout(limit, &mut call).await {
                Ok(result) => return Some(result),
                Err(_) if was_heard(client, self.clock.now() - wait_start) => client.send_ping(),
                Err(_) => return None,
            }
        }
    }

    /// Decodes a response, and updates the failure counters.
    pub(super) fn decode<T: DeserializeOwned>(
        &self,
        class: Class,
        number: u64,
        body: Bytes,
    ) -> Called<T> {
        match decode_response(body) {
            Ok(Ok(response)) => {
                self.connection(class).on_response();
                Ok(response)
            }
            Ok(Err(fault)) => {
                self.faults.fetch_add(1, Ordering::Relaxed);
                Err((Failure::Fault(fault), Some(number)))
            }
            Err(error) => Err((Failure::Malformed(error.to_string()), Some(number))),
        }
    }
}

/// Returns whether any packet, even an ACK, arrived from the peer within this time.
pub(super) fn was_heard(client: &RpcClient, within: Duration) -> bool {
    let evidence = client.health().evidence;
    let since_heard = evidence.and_then(|evidence| evidence.since_heard);
    since_heard.is_some_and(|since| since <= within)
}
