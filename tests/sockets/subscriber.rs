//! The application's `tracing` subscriber and trace outputs cannot stop the event loop.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::UdpSocket;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread;

use aqueduct::trace::Traces;
use aqueduct::{Config, Listener, Stream};
use aqueduct_testkit::wait::{eventually, with_watchdog};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::isolated;

static LINES: AtomicUsize = AtomicUsize::new(0);

/// Panics at its second line, blocks at its fourth, and writes the others to a stream.
struct Output(Stream);

impl Write for &Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match LINES.fetch_add(1, SeqCst) {
            1 => panic!("a subscriber's fault"),
            3 => loop {
                thread::park();
            },
            _ => (&self.0).write_all(line).map(|()| line.len()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn subscriber_may_use_a_stream_or_panic_or_block() {
    isolated(|| with_watchdog(serve_beside_subscriber));
}

fn serve_beside_subscriber() {
    // From the second connection on, the event loop warns about each one's trace.
    let opened = AtomicUsize::new(0);
    let traces = Traces::new(move |_| match opened.fetch_add(1, SeqCst) {
        0 => Ok(None),
        1 => panic!("a trace's fault"),
        _ => Err(io::Error::other("no space")),
    });
    let config = Config::new().with_traces(traces);
    let listener = Listener::bind_with("127.0.0.1:0", &config).expect("a free port");
    let open = || {
        let client = Stream::connect(listener.local_addr().expect("bound")).expect("a listener");
        let (mut server, mut received) = (listener.accept().expect("a connection").0, [0; 4]);
        (&client).write_all(b"ping").expect("buffer space");
        server.read_exact(&mut received).expect("data");
        assert_eq!(&received, b"ping");
        (client, server)
    };
    let (collector, log) = open();
    let subscriber = tracing_subscriber::fmt().with_max_level(Level::WARN);
    let subscriber = subscriber.with_writer(std::sync::Arc::new(Output(log)));
    tracing::subscriber::set_global_default(subscriber.finish()).expect("the first");
    let _streams = [(); 10].map(|()| open());
    let mut lines = BufReader::new(collector).lines();
    for cause in ["panicked", "no space"] {
        let line = lines.next().expect("a line").expect("text");
        assert!(line.contains("cannot open the trace output"), "{line}");
        assert!(line.contains(cause), "{line}");
    }
    eventually("the subscriber blocks", || LINES.load(SeqCst) == 4);
    open();
}

#[test]
fn event_keeps_the_subscriber_and_the_span_of_its_caller() {
    isolated(|| with_watchdog(connect_in_a_span));
}

fn connect_in_a_span() {
    let listener = Listener::bind("127.0.0.1:0").expect("a free port");
    let (collector, log) = io::pipe().expect("descriptors");
    let subscriber = tracing_subscriber::fmt().with_writer(std::sync::Arc::new(log));
    let config = Config::new().with_traces(Traces::new(|_| Err(io::Error::other("no space"))));
    let _stream = tracing::subscriber::with_default(subscriber.finish(), || {
        let _span = tracing::info_span!("request_17").entered();
        Stream::connect_with(listener.local_addr().expect("bound"), &config).expect("a listener")
    });
    let mut lines = BufReader::new(collector).lines().map_while(Result::ok);
    let line = lines.find(|it| it.contains("no space")).expect("a warning");
    assert!(line.contains("request_17"), "{line}");
}

/// Causes a warning, and the verbose event for a stray datagram.
fn cause_events() {
    let config = Config::new().with_traces(Traces::new(|_| Err(io::Error::other("no space"))));
    let listener = Listener::bind_with("127.0.0.1:0", &config).expect("a free port");
    let address = listener.local_addr().expect("bound");
    let stray = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    stray.send_to(&[0; 40], address).expect("a route");
    // The listener reads its datagrams in order.
    let _client = Stream::connect(address).expect("a listener");
    listener.accept().expect("a connection");
}

#[test]
fn events_that_no_subscriber_wants_start_no_thread() {
    isolated(|| {
        cause_events();
        let filter = Targets::new().with_target("my_program", Level::TRACE);
        let subscriber = tracing_subscriber::registry().with(tracing_subscriber::fmt::layer());
        subscriber.with(filter).init();
        cause_events();
        assert!(!has_log_thread());
    });
}

/// Wants the verbose events of the library, once it is on.
struct Logger(AtomicBool);

impl log::Log for Logger {
    fn enabled(&self, event: &log::Metadata<'_>) -> bool {
        let is_verbose = event.level() > log::Level::Info;
        self.0.load(SeqCst) && is_verbose && event.target().starts_with("aqueduct")
    }

    fn log(&self, _: &log::Record<'_>) {}
    fn flush(&self) {}
}

/// The thread emits them, and `tracing` passes them on if the program enables its `log` feature.
#[test]
fn verbose_events_are_emitted_if_a_logger_wants_them() {
    static LOGGER: Logger = Logger(AtomicBool::new(false));
    isolated(|| {
        log::set_logger(&LOGGER).expect("the first");
        log::set_max_level(log::LevelFilter::Trace);
        cause_events();
        assert!(!has_log_thread());
        LOGGER.0.store(true, SeqCst);
        cause_events();
        eventually("the thread starts", has_log_thread);
    });
}

fn has_log_thread() -> bool {
    let mut tasks = std::fs::read_dir("/proc/self/task")
        .into_iter()
        .flatten()
        .flatten();
    tasks.any(|it| std::fs::read(it.path().join("comm")).is_ok_and(|it| it == b"aqueduct-log\n"))
}
