//! Serves the transport's totals to Prometheus. No label comes from a peer.

use std::sync::{Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Instant;

use aqueduct::monitor::{CloseKind, Monitor, Peer, Totals};
use hyper::StatusCode;
use prometheus_client::encoding::prometheus_text::encode;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use tokio::sync::oneshot;

use crate::error::{Code, Error, announce};
use crate::{http, threads};

const FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";
/// A scrape visits every connection. Its text is reused for this multiple of the time that it took,
/// so that those visits take at most a tenth of a core.
const REUSE_FACTOR: u32 = 9;

// The flag of `tunnel` and `receive`.
#[derive(clap::Args)]
pub(crate) struct Metrics {
    /// Serve Prometheus /metrics on this TCP address, such as 127.0.0.1:9100
    ///
    /// It serves 64 connections, and a new one replaces the oldest once that is 100 ms old.
    /// Frequent scrapes get the same text, so that they take at most a tenth of a core. A tunnel
    /// that drains closes this port, so that its successor can have it.
    #[arg(long, value_name = "TCP_ADDR")]
    http: Option<String>,
}

/// Closes the port when it is dropped.
#[must_use]
pub(crate) struct Serving(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl Drop for Serving {
    fn drop(&mut self) {
        if let Some((running, thread)) = self.0.take() {
            drop(running);
            let _ = thread.join();
        }
    }
}

impl Metrics {
    /// Serves from a thread of its own, so that a scrape never delays the connections.
    pub(crate) fn start(&self) -> Result<Serving, Error> {
        let Some(address) = &self.http else {
            return Ok(Serving(None));
        };
        let failed = |error| Error::new(Code::Other, format!("cannot serve HTTP: {error}"));
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().map_err(failed)?;
        let entered = runtime.enter();
        for (listener, local) in http::bind(address).map_err(|it| Error::new(Code::Other, it))? {
            announce(format_args!("serving metrics at http://{local}/metrics"));
            runtime.spawn(http::serve(listener, |path| match path {
                "/metrics" => http::response(StatusCode::OK, FORMAT, scrape()),
                _ => http::text(StatusCode::NOT_FOUND, "try /metrics"),
            }));
        }
        drop(entered);
        let (running, stopped) = oneshot::channel();
        let thread = threads::spawn(move || _ = runtime.block_on(stopped)).map_err(failed)?;
        Ok(Serving(Some((running, thread))))
    }
}

fn scrape() -> String {
    static LAST: Mutex<Option<(Instant, String)>> = Mutex::new(None);
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    let start = Instant::now();
    last.take_if(|(expiry, _)| *expiry <= start);
    let (_, text) = last.get_or_insert_with(|| {
        let monitor = Monitor::process();
        let text = render(&monitor.totals(), &monitor.peers());
        (Instant::now() + start.elapsed() * REUSE_FACTOR, text)
    });
    text.clone()
}

fn register_peers(registry: &mut Registry, peers: &[Peer]) {
    let (silent, others): (Vec<_>, Vec<_>) = peers.iter().partition(|it| it.is_silent());
    let rtt = others.iter().filter_map(|it| it.srtt).max();
    let mut gauge = |name, help, value: f64| registry.register(name, help, ConstGauge::new(value));
    gauge("peers", "Peers with open connections", peers.len() as f64);
    gauge(
        "silent_peers",
        "Peers that have not answered for 5 s",
        silent.len() as f64,
    );
    gauge(
        "rtt_max_seconds",
        "The highest smoothed RTT of a peer that answers, or 0",
        rtt.unwrap_or_default().as_secs_f64(),
    );
}

fn render(totals: &Totals, peers: &[Peer]) -> String {
    let mut registry = Registry::with_prefix("aqueduct");
    register_peers(&mut registry, peers);
    let open = Family::<_, Gauge>::default();
    for (transport, count) in [("udp", totals.over_udp), ("tcp", totals.over_tcp)] {
        open.get_or_create(&[("transport", transport)])
            .set(count as _);
    }
    registry.register("connections_open", "Open connections", open);
    let closed = Family::<_, Counter>::default();
    for kind in CloseKind::ALL {
        closed
            .get_or_create(&[("reason", kind.name())])
            .inc_by(totals.closed(*kind) as _);
    }
    registry.register("connections_closed", "Connections that have ended", closed);
    let mut gauge =
        |name, help, value: usize| registry.register(name, help, ConstGauge::new(value as f64));
    gauge(
        "accept_queue",
        "Connections that wait to be accepted",
        totals.accept_queue,
    );
    gauge("memory_bytes", "Memory in stream buffers", totals.memory);
    gauge(
        "memory_budget_bytes",
        "The limit on stream buffers",
        totals.memory_budget,
    );
    let mut counter = |name, help, value| registry.register(name, help, ConstCounter::new(value));
    counter(
        "connections_accepted",
        "Incoming connections",
        totals.accepted,
    );
    counter("sent_bytes", "Stream bytes sent", totals.bytes_sent);
    counter(
        "received_bytes",
        "Stream bytes received",
        totals.bytes_received,
    );
    counter(
        "retransmitted_bytes",
        "Stream bytes retransmitted",
        totals.bytes_retransmitted,
    );
    let udp = totals.udp;
    counter("udp_sent_bytes", "UDP payload sent", udp.bytes_sent);
    counter("udp_sent_packets", "UDP packets sent", udp.packets_sent);
    counter(
        "udp_received_bytes",
        "UDP payload received",
        udp.bytes_received,
    );
    counter(
        "udp_received_packets",
        "UDP packets received",
        udp.packets_received,
    );
    counter("sent_packets", "Packets sent", totals.packets_sent);
    counter("lost_packets", "Packets declared lost", totals.packets_lost);
    counter("failovers", "Moves to another route", totals.failovers);
    let mut text = String::new();
    encode(&mut text, &registry).expect("writing to a string cannot fail");
    text
}
