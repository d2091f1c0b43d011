//! Servers whose tables are full. A refusal must cost little, and useful work must continue.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use aqueduct::{Endpoint, Stream};
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::wait::eventually;

use crate::metrics::get;
use crate::outage::pause;
use crate::process::{Process, Sandbox, TIMEOUT};

/// Enough connections that a visit to each costs far more than one request.
const FULL: usize = 400;

/// Also returns the CPU time that `server` has used during `work`, in clock ticks.
fn cost<T>(server: &Process, work: impl FnOnce() -> T) -> (T, u64) {
    let ticks = || -> u64 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", server.child.id())).unwrap();
        let times = stat.split(' ').skip(13).take(2);
        times.map(|it| it.parse::<u64>().unwrap()).sum()
    };
    let before = ticks();
    (work(), ticks() - before)
}

fn address_in(line: &str) -> SocketAddr {
    let mut words = line.split([' ', '/']);
    words.find_map(|it| it.parse().ok()).unwrap()
}

fn endpoint() -> Endpoint {
    Endpoint::builder().bind("127.0.0.1:0").unwrap()
}

fn assert_reset(connected: std::io::Result<Stream>) {
    let read = connected.and_then(|mut stream| {
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.read(&mut [0])
    });
    assert_eq!(
        read.unwrap_err().kind(),
        std::io::ErrorKind::ConnectionReset
    );
}

/// Fills a tunnel server, and asserts that a `request` to its UDP or HTTP address then costs about as
/// much as a connection did.
fn assert_cheap_when_full(request: impl Fn(SocketAddr, SocketAddr)) {
    let (sandbox, target) = (Sandbox::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let (to, endpoint) = (target.local_addr().unwrap(), endpoint());
    let server = sandbox.start(&format!(
        "tunnel serve 127.0.0.1:0 --to {to} --max-connections {FULL} --http 127.0.0.1:0 --insecure"
    ));
    let [http, udp] = ["metrics", "listening on"].map(|it| address_in(&server.wait_for(it)));
    rlimit::increase_nofile_limit(1 << 14).unwrap();
    let open = |_| (endpoint.connect(udp).unwrap(), target.accept().unwrap().0);
    let (mut ends, filling) = cost(&server, || Vec::from_iter((0..FULL).map(open)));
    let ((), requests) = cost(&server, || (0..FULL).for_each(|_| request(udp, http)));
    println!("{filling} ticks to fill the server, and {requests} for the requests");
    assert!(requests <= 3 * filling + 10);
    let ((near, far), mut byte) = (&mut ends[0], [0]);
    near.write_all(b"x").unwrap();
    far.read_exact(&mut byte).unwrap();
    assert_eq!(&byte, b"x");
}

#[test]
fn a_full_tunnel_server_refuses_cheaply() {
    let endpoint = endpoint();
    assert_cheap_when_full(|udp, _| assert_reset(endpoint.connect(udp)));
}

#[test]
fn frequent_scrapes_of_a_full_server_are_cheap() {
    let open = format!("{{transport=\"udp\"}} {FULL}\n");
    assert_cheap_when_full(|_, http| assert!(get(http, "/metrics").contains(&open)));
}

#[test]
fn idle_http_connections_keep_no_request_out() {
    let sandbox = Sandbox::new();
    let server = sandbox.start("receive 127.0.0.1:0 --into inbox --http 127.0.0.1:0 --insecure");
    let http = address_in(&server.wait_for("metrics"));
    rlimit::increase_nofile_limit(1 << 14).unwrap();
    let send = |request: &str| {
        let mut stream = TcpStream::connect(http).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        stream
    };
    server.signal("STOP");
    // If each kept its place until it timed out, they would outlast the wait for a response.
    let _idle = Vec::from_iter((0..14 * 64).map(|_| send("GET")));
    let burst = Vec::from_iter((0..100).map(|_| send("GET /metrics HTTP/1.0\r\n\r\n")));
    server.signal("CONT");
    for stream in burst {
        assert!(std::io::read_to_string(stream).unwrap().contains("200 OK"));
    }
}

#[test]
fn tcp_connections_without_a_token_keep_no_measurement_out() {
    let sandbox = Sandbox::new();
    let (_server, address) = sandbox.serve("perf serve 127.0.0.1:0 --insecure");
    let mut idle = Vec::from_iter((0..64).map(|_| TcpStream::connect(address)));
    let flags = "--time 1s --rate 1 --direction up --insecure";
    let mut client = sandbox.start(&format!("perf connect {address} {flags}"));
    while client.child.try_wait().unwrap().is_none() && idle.len() < 500 {
        idle.push(TcpStream::connect(address));
        pause(Duration::from_millis(20));
    }
    let report = client.finish().expect(0, "");
    assert!(report.contains("TCP up"), "{report}");
}

#[test]
fn a_receiver_with_a_blocked_log_leaves_senders_in_the_backlog() {
    let (sandbox, (log, mut stderr)) = (Sandbox::new(), UnixStream::pair().unwrap());
    let _receiver = sandbox.start_logging_to(
        OwnedFd::from(stderr.try_clone().unwrap()).into(),
        "receive 127.0.0.1:0 --into inbox --http 127.0.0.1:0 --insecure",
    );
    let mut lines = BufReader::new(log).lines().map(Result::unwrap);
    let [http, udp] = ["metrics", "listening on"]
        .map(|text| address_in(&lines.find(|it| it.contains(text)).unwrap()));
    let endpoint = endpoint();
    let _admitted = Vec::from_iter((0..64).map(|_| endpoint.connect(udp).unwrap()));
    assert_reset(endpoint.connect(udp));
    lines.find(|it| it.contains("too many senders")).unwrap();
    stderr.set_nonblocking(true).unwrap();
    while stderr.write(b"\n").is_ok() {}
    stderr.set_nonblocking(false).unwrap();
    let further = Vec::from_iter((0..21).map(|_| endpoint.connect(udp)));
    eventually("they wait", || {
        get(http, "/metrics").contains("\naqueduct_accept_queue 20")
    });
    drop(lines);
    further.into_iter().for_each(assert_reset);
}

#[test]
fn refusals_do_not_delay_the_restart_of_the_only_sender() {
    let (sandbox, endpoint) = (Sandbox::new(), endpoint());
    let (_receiver, udp) = sandbox.serve("receive 127.0.0.1:0 --into inbox --once --insecure");
    let relay = Relay::start(udp, Impairments::default());
    let mut first = endpoint.connect(relay.local_addr()).unwrap();
    first.write_all(&[0]).unwrap();
    first
        .wait_delivered(aqueduct::Delivered::Acked, TIMEOUT)
        .unwrap();
    relay.cut(true);
    let mut restarted = sandbox.start(&format!("send client.pub {udp} --insecure"));
    let other = Endpoint::builder().bind("127.0.0.2:0").unwrap();
    let has_ended = (0..600).any(|_| {
        drop(other.connect(udp));
        pause(Duration::from_millis(50));
        restarted.child.try_wait().unwrap().is_some()
    });
    assert!(has_ended);
    restarted.finish().expect(0, "1 file");
}

#[test]
fn a_tunnel_client_starts_few_handshakes_that_get_no_answer() {
    let (sandbox, target) = (Sandbox::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let to = target.local_addr().unwrap();
    let (server, udp) = sandbox.serve(&format!("tunnel serve 127.0.0.1:0 --to {to} --insecure"));
    server.signal("STOP");
    let flags = "--listen 127.0.0.1:0 --http 127.0.0.1:0 --insecure";
    let client = sandbox.start(&format!("tunnel connect {udp} {flags}"));
    let [http, entrance] = ["metrics", "listening on"].map(|it| address_in(&client.wait_for(it)));
    let mut programs = vec![TcpStream::connect(entrance).unwrap()];
    eventually("a handshake", || {
        get(http, "/metrics").contains("{transport=\"udp\"} 2\n")
    });
    // The limit begins once that handshake is late.
    pause(Duration::from_secs(2));
    programs.extend([(); 99].map(|()| TcpStream::connect(entrance).unwrap()));
    // One more is the check at startup.
    let is_at_limit = || get(http, "/metrics").contains("{transport=\"udp\"} 65\n");
    eventually("64 handshakes", is_at_limit);
    pause(Duration::from_millis(300));
    assert!(is_at_limit());
    server.signal("CONT");
    socket2::SockRef::from(&target)
        .set_read_timeout(Some(TIMEOUT))
        .unwrap();
    for far in target.incoming().take(programs.len()) {
        far.unwrap().write_all(b"hello").unwrap();
    }
    for program in programs {
        assert_eq!(std::io::read_to_string(program).unwrap(), "hello");
    }
}
