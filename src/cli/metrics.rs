//! Serves the transport's totals to Prometheus. No label comes from a peer.

use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use aqueduct::monitor::{CloseKind, Monitor, Totals};
use hyper::StatusCode;
use prometheus_client::encoding::prometheus_text::encode;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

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
    /// Frequent scrapes get the same text, so that they take at most a tenth of a core.
    #[arg(long, value_name = "TCP_ADDR")]
    http: Option<String>,
}

impl Metrics {
    /// Serves from a thread of its own, so that a scrape never delays the connections.
    pub(crate) fn start(&self) -> Result<(), Error> {
        let Some(address) = &self.http else {
            return Ok(());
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
        let serve = move || runtime.block_on(std::future::pending::<()>());
        threads::spawn(serve).map(drop).map_err(failed)
    }
}

fn scrape() -> String {
    static LAST: Mutex<Option<(Instant, String)>> = Mutex::new(None);
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    let start = Instant::now();
    last.take_if(|(expiry, _)| *expiry <= start);
    let (_, text) = last.get_or_insert_with(|| {
        let text = render(&Monitor::process().totals());
        (Instant::now() + start.elapsed() * REUSE_FACTOR, text)
    });
    text.clone()
}

fn render(totals: &Totals) -> String {
    let mut registry = Registry::with_prefix("aqueduct");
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
