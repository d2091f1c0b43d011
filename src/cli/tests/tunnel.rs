use std::io::{BufRead, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::Duration;

use aqueduct_testkit::relay::{Impairments, Relay};
use tokio::io::Interest;

use crate::process::{CLIENT, PROGRAM, Process, SERVER, Sandbox, TIMEOUT, content};

/// Both ends of a tunnel with a relay between them, and the TCP server behind it.
struct Tunnel {
    sandbox: Sandbox,
    target: TcpListener,
    server: Process,
    udp: SocketAddr,
    relay: Relay,
    client: Process,
    entrance: SocketAddr,
}

impl Tunnel {
    fn new(server_options: &str, impairments: Impairments) -> Self {
        let (sandbox, target) = (Sandbox::new(), TcpListener::bind("127.0.0.1:0").unwrap());
        let to = target.local_addr().unwrap();
        let (server, udp) = sandbox.serve(&format!(
            "tunnel serve 127.0.0.1:0 --to {to} {SERVER}{server_options}"
        ));
        let relay = Relay::start(udp, impairments);
        let (client, entrance) = sandbox.serve(&format!(
            "tunnel connect {} --listen 127.0.0.1:0 {CLIENT}",
            relay.local_addr()
        ));
        Tunnel {
            sandbox,
            target,
            server,
            udp,
            relay,
            client,
            entrance,
        }
    }

    fn plain() -> Self {
        Tunnel::new("", Impairments::default())
    }

    fn enter(&self) -> TcpStream {
        let stream = TcpStream::connect(self.entrance).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    fn open(&self) -> [TcpStream; 2] {
        open_through(self.entrance, &self.target)
    }
}

/// Returns a TCP server for a `--to`, and its address.
pub(crate) fn target() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Opens a connection through a tunnel, on which the server sends first. Returns both ends.
pub(crate) fn open_through(entrance: SocketAddr, target: &TcpListener) -> [TcpStream; 2] {
    // On Linux, this limits the wait of `accept`.
    socket2::SockRef::from(target)
        .set_read_timeout(Some(TIMEOUT))
        .unwrap();
    let ends = [
        TcpStream::connect(entrance).unwrap(),
        target.accept().unwrap().0,
    ];
    for end in &ends {
        end.set_read_timeout(Some(TIMEOUT)).unwrap();
    }
    pass(&ends[1], &ends[0], 10);
    ends
}

pub(crate) fn pass(mut from: &TcpStream, mut to: &TcpStream, len: usize) {
    let mut received = vec![0; len];
    thread::scope(|scope| {
        scope.spawn(|| from.write_all(&content(len)).unwrap());
        to.read_exact(&mut received).unwrap();
    });
    assert!(received == content(len));
}

fn reset(stream: TcpStream) {
    socket2::SockRef::from(&stream)
        .set_linger(Some(Duration::ZERO))
        .unwrap();
}

/// Asserts that the stream ends with a reset, and returns the data before it.
#[track_caller]
pub(crate) fn until_reset(mut stream: &TcpStream) -> Vec<u8> {
    let mut data = Vec::new();
    assert_eq!(
        stream.read_to_end(&mut data).map_err(|it| it.kind()),
        Err(ErrorKind::ConnectionReset)
    );
    data
}

/// Waits for a reset without reading.
pub(crate) fn wait_for_error(stream: &TcpStream) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    stream.set_nonblocking(true).unwrap();
    runtime.block_on(async {
        let stream = tokio::net::TcpStream::from_std(stream.try_clone().unwrap()).unwrap();
        let failed = async {
            if cfg!(windows) {
                while !stream
                    .ready(Interest::WRITABLE)
                    .await
                    .unwrap()
                    .is_write_closed()
                {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            } else {
                assert!(stream.ready(Interest::ERROR).await.unwrap().is_error());
            }
        };
        tokio::time::timeout(TIMEOUT, failed).await.unwrap();
    });
}

/// Writes until the stream blocks, and returns the number of bytes.
fn fill(mut stream: &TcpStream) -> usize {
    stream
        .set_write_timeout(Some(Duration::from_millis(500)))
        .unwrap();
    let mut written = 0;
    while let Ok(len) = stream.write(&[7; 1 << 16]) {
        written += len;
        assert!(written < 200 << 20, "there is no backpressure");
    }
    written
}

/// What a program has written but its peer has not read is what a response must wait for.
#[cfg(target_os = "linux")]
#[test]
fn programs_cannot_write_far_ahead_of_slow_link() {
    let impairments = Impairments {
        rate: 125_000,
        delay: Duration::from_millis(25),
        ..Impairments::default()
    };
    let lead = |first: usize| {
        let tunnel = Tunnel::new("", impairments);
        let ends = tunnel.open();
        let (mut from, mut to) = (&ends[first], &ends[1 - first]);
        // With BBR, the kernel's send buffer depends on how promptly the tunnel is scheduled.
        let controller = socket2::SockRef::from(from).set_tcp_congestion(b"reno");
        controller.unwrap();
        let (sent, mut received) = (content(4_000_000), vec![0; 200_000]);
        from.set_write_timeout(Some(Duration::from_millis(20)))
            .unwrap();
        let mut written = 0;
        thread::scope(|scope| {
            let reader = scope.spawn(|| to.read_exact(&mut received).unwrap());
            while !reader.is_finished() && written < sent.len() {
                match from.write(&sent[written..]) {
                    Ok(len) => written += len,
                    Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
                }
            }
        });
        assert!(sent.starts_with(&received));
        written - received.len()
    };
    let leads = thread::scope(|scope| {
        let download = scope.spawn(|| lead(1));
        [lead(0), download.join().unwrap()]
    });
    // Toward a loopback address such as the relay's, a stream uses its whole send buffer. The TCP
    // buffers may add what the link carries in 5 s.
    let lead_max = aqueduct::Config::new().send_buffer() + 625_000;
    assert!(leads.iter().all(|it| *it < lead_max), "{leads:?}");
}

#[test]
fn either_side_can_half_close_over_a_lossy_path() {
    let impairments = Impairments {
        loss: 0.03,
        delay: Duration::from_millis(5),
        seed: 1,
        ..Impairments::default()
    };
    let tunnel = Tunnel::new("", impairments);
    for first in 0..2 {
        let ends = tunnel.open();
        for (from, mut to) in [
            (&ends[first], &ends[1 - first]),
            (&ends[1 - first], &ends[first]),
        ] {
            pass(from, to, 500_000);
            from.shutdown(Shutdown::Write).unwrap();
            assert_eq!(to.read(&mut [0]).unwrap(), 0);
        }
    }
}

#[cfg(unix)]
#[test]
fn data_is_delivered_before_reset_in_both_directions() {
    let tunnel = Tunnel::plain();
    for swap in 0..2 {
        let mut ends = tunnel.open();
        ends.rotate_left(swap);
        let [mut one, other] = ends;
        one.write_all(b"last").unwrap();
        reset(one);
        assert_eq!(until_reset(&other), b"last");
    }
    tunnel.server.signal("TERM");
    tunnel.server.finish().expect_without(0, "connection lost");
}

#[test]
fn a_stalled_connection_blocks_no_others_and_forwards_reset() {
    let tunnel = Tunnel::plain();
    let ([near, mut far], [other_near, other_far]) = (tunnel.open(), tunnel.open());
    let written = fill(&near);
    pass(&other_near, &other_far, 100_000);
    let mut received = vec![0; written];
    far.read_exact(&mut received).unwrap();
    assert!(received.iter().all(|byte| *byte == 7));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            fill(&near);
            reset(far);
            until_reset(&near);
        });
        fill(&other_near);
        reset(other_near);
        wait_for_error(&other_far);
        until_reset(&other_far);
    });
}

#[test]
fn tunnel_survives_address_change_and_server_restart() {
    let mut tunnel = Tunnel::plain();
    let [near, far] = tunnel.open();
    tunnel.relay.rebind();
    pass(&near, &far, 100_000);
    pass(&far, &near, 100_000);
    drop(tunnel.server);
    until_reset(&far);
    let (udp, to) = (tunnel.udp, tunnel.target.local_addr().unwrap());
    tunnel.server = tunnel
        .sandbox
        .serve(&format!("tunnel serve {udp} --to {to} {SERVER}"))
        .0;
    if cfg!(windows) {
        // Under Wine, a socket of the relay receives nothing more after an ICMP error.
        tunnel.relay.rebind();
    }
    let [new_near, new_far] = tunnel.open();
    pass(&new_near, &new_far, 100_000);
    (&near).write_all(b"anyone?").unwrap();
    until_reset(&near);
}

#[test]
fn client_reports_why_the_server_refused() {
    let tunnel = Tunnel::new(" --max-connections 1", Impairments::default());
    let [near, far] = tunnel.open();
    until_reset(&tunnel.enter());
    tunnel.client.wait_for("--max-connections");
    pass(&near, &far, 10);

    let Tunnel {
        sandbox,
        target,
        udp,
        server,
        ..
    } = Tunnel::plain();
    drop(target);
    let stdio = |keys: &str| sandbox.run(&format!("tunnel connect {udp} --stdio {keys}"));
    stdio(CLIENT).expect(7, "cannot connect to its --to address");
    stdio("--key unknown --peer server.pub").expect(7, "does not allow");
    server.wait_for("refused a secure connection");
    stdio("--key client --peer unknown.pub").expect(7, "not trusted");
    stdio("--insecure").expect(7, "secure mode required");
}

#[cfg(unix)]
#[test]
fn sigterm_refuses_new_connections_and_lets_open_ones_finish() {
    let tunnel = Tunnel::plain();
    let [near, far] = tunnel.open();
    tunnel.server.signal("TERM");
    tunnel.server.wait_for("draining");
    until_reset(&tunnel.enter());
    pass(&far, &near, 1_000_000);
    drop((near, far));
    tunnel.server.finish().expect(0, "");

    let tunnel = Tunnel::new(" --drain 100ms", Impairments::default());
    let ends = tunnel.open();
    tunnel.server.signal("TERM");
    tunnel
        .server
        .finish()
        .expect(0, "resetting the open connections (1)");
    ends.iter().for_each(|end| _ = until_reset(end));
}

#[test]
fn stdio_carries_a_request_and_its_response() {
    let tunnel = Tunnel::plain();
    let mut proxy = tunnel
        .sandbox
        .start(&format!("tunnel connect {} --stdio {CLIENT}", tunnel.udp));
    let (mut far, _) = tunnel.target.accept().unwrap();
    proxy
        .child
        .stdin
        .take()
        .unwrap()
        .write_all(b"request")
        .unwrap();
    assert_eq!(std::io::read_to_string(&far).unwrap(), "request");
    far.write_all(b"response").unwrap();
    drop(far);
    assert_eq!(proxy.finish().expect(0, ""), "response");
}

#[cfg(unix)]
#[test]
fn tunnel_works_within_a_low_descriptor_limit() {
    let tunnel = Tunnel::plain();
    let start = |limit: &str, arguments: String| {
        let mut shell = Command::new("sh");
        shell.args([
            "-c",
            &format!("ulimit {limit} && exec \"$@\""),
            "sh",
            PROGRAM,
        ]);
        let process = tunnel
            .sandbox
            .start_as(shell, &format!("tunnel {arguments}"));
        let address = process
            .wait_for("listening on ")
            .replace("listening on ", "");
        (process, address.parse::<SocketAddr>().unwrap())
    };
    let connect = |limit, udp| {
        start(
            limit,
            format!("connect {udp} --listen 127.0.0.1:0 {CLIENT}"),
        )
    };
    // The soft limit is raised. Under a hard one, most connections take only one descriptor.
    for limit in ["-Sn 64", "-n 160"] {
        let (_client, entrance) = connect(limit, tunnel.udp);
        let ends = Vec::from_iter((0..110).map(|_| open_through(entrance, &tunnel.target)));
        ends.iter().for_each(|[near, far]| pass(near, far, 10));
    }
    let to = tunnel.target.local_addr().unwrap();
    let (server, udp) = start("-n 50", format!("serve 127.0.0.1:0 --to {to} {SERVER}"));
    let (_client, entrance) = connect("-Sn 64", udp);
    let _ends = [(); 2].map(|()| open_through(entrance, &tunnel.target));
    until_reset(&TcpStream::connect(entrance).unwrap());
    server.wait_for("refused at the limit of 2 connections");
}

/// A pipe holds 64 KiB, which is fewer than 800 of the lines that these connections cause.
#[test]
fn blocked_stderr_stalls_no_connection() {
    let (sandbox, target) = (Sandbox::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let to = target.local_addr().unwrap();
    let (_server, udp) = sandbox.serve(&format!("tunnel serve 127.0.0.1:0 --to {to} --insecure"));
    let arguments =
        format!("tunnel connect {udp} --listen 127.0.0.1:0 --insecure --max-connections 1");
    let (_client, entrance, stderr) = sandbox.serve_without_reading(&arguments);
    let [near, far] = open_through(entrance, &target);
    for _ in 0..1_500 {
        // The reset may arrive before `connect` returns.
        if let Ok(refused) = TcpStream::connect(entrance) {
            until_reset(&refused);
        }
    }
    pass(&near, &far, 10);
    let lines = stderr.lines().take(1_500).map(Result::unwrap);
    assert_eq!(lines.filter(|it| it.contains("refused")).count(), 1_500);
}

// Some tests above rely on these two properties of TCP. An emulator may lack them.

#[test]
fn control_tcp_reports_a_reset_right_after_the_handshake() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || listener.incoming().flatten().for_each(reset));
    for stream in (0..1_500).flat_map(|_| TcpStream::connect(address)) {
        until_reset(&stream);
    }
}

#[test]
fn control_tcp_reports_a_reset_behind_unread_data() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let [near, far] = open_through(listener.local_addr().unwrap(), &listener);
    fill(&near);
    reset(near);
    wait_for_error(&far);
    until_reset(&far);
}
