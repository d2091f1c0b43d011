//! Named targets, the reverse direction and the startup check of `tunnel`.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use aqueduct::{CloseReason, Config, Listener, Stream, StreamError};
use aqueduct_testkit::tier;

use crate::outage::pause;
use crate::process::{CLIENT, Process, SERVER, Sandbox, TIMEOUT};
use crate::tunnel::{open_through, pass, target, until_reset};

const OTHER: &str = "--key unknown --peer server.pub";

fn reset_code(error: std::io::Error) -> Option<u16> {
    match error.downcast().unwrap() {
        StreamError::Failed {
            reason: CloseReason::Reset(code),
            ..
        } => Some(code.get()),
        other => panic!("{other}"),
    }
}

fn address_of(process: &Process, name: &str) -> SocketAddr {
    let line = process.wait_for(&format!("{name}: listening on "));
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[track_caller]
fn assert_refused(address: SocketAddr) {
    // The reset may arrive before `connect` returns.
    match TcpStream::connect(address) {
        Ok(stream) => {
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            assert_eq!(until_reset(&stream), b"");
        }
        Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset),
    }
}

#[track_caller]
fn assert_unused(target: &TcpListener) {
    target.set_nonblocking(true).unwrap();
    assert_eq!(target.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    target.set_nonblocking(false).unwrap();
}

#[test]
fn each_listener_reaches_its_own_target() {
    let (sandbox, [a, b, unnamed]) = (Sandbox::new(), [(); 3].map(|()| target()));
    let to = format!("--to a={} --to b={} --to {}", a.1, b.1, unnamed.1);
    let (_server, udp) = sandbox.serve(&format!("tunnel serve 127.0.0.1:0 {to} {SERVER}"));
    let listen = ["", "b=", "a=", "c="].map(|it| format!("--listen {it}127.0.0.1:0"));
    let (client, first) = sandbox.serve(&format!(
        "tunnel connect {udp} {} {CLIENT}",
        listen.join(" ")
    ));
    let [to_b, to_a, to_c] = ["b", "a", "c"].map(|name| address_of(&client, name));
    client.wait_for("warning: c: the tunnel server has no such --to");
    assert_refused(to_c);
    for (entrance, (target, _)) in [(to_a, &a), (to_b, &b), (first, &unnamed)] {
        assert_unused(target);
        let [near, far] = open_through(entrance, target);
        pass(&near, &far, 100_000);
    }
    let stdio = |name| sandbox.start(&format!("tunnel connect --stdio={name} {udp} {CLIENT}"));
    let proxy = stdio("b");
    b.0.accept().unwrap().0.write_all(b"from b").unwrap();
    assert_eq!(proxy.finish().expect(0, ""), "from b");
    stdio("c").finish().expect(7, "no such --to");
}

#[test]
fn inconsistent_service_flags_are_usage_errors() {
    let sandbox = Sandbox::new();
    for (flags, message) in [
        ("--to a=x:1 --to a=x:2", "more than one --to named a"),
        ("--to a/b=x:1", "a name has"),
        ("--listen 127.0.0.1:0", "expected NAME="),
        ("--listen a=127.0.0.1:0", "needs an --owner"),
        ("--to x:1 --owner a=client.pub", "needs a --listen named a"),
        (
            "--listen a=127.0.0.1:0 --owner a=client.pub --max-connections 2",
            "leaves none",
        ),
    ] {
        let command = format!("tunnel serve 127.0.0.1:0 {flags} {SERVER}");
        sandbox.run(&command).expect(2, message);
    }
}

/// A stream with the default configuration is a peer of version 1.
#[test]
fn client_of_version_1_reaches_only_the_unnamed_target() {
    let (sandbox, (target, to)) = (Sandbox::new(), target());
    let request = b"aqtunl\0\x02\x02\x01a";
    let serve = |flags| sandbox.serve(&format!("tunnel serve 127.0.0.1:0 {flags} --insecure"));
    let refusal = |udp, config: Config, bytes: &[u8]| {
        // The server may reset the stream before `connect_with` returns.
        let mut stream = match Stream::connect_with(udp, &config) {
            Ok(stream) => stream,
            Err(error) => return reset_code(error),
        };
        stream
            .write_all(bytes)
            .and_then(|()| stream.read(&mut [0]))
            .unwrap_err();
        stream.info().reset_code
    };
    let (server, udp) = serve(format!("--to a={to}"));
    assert_eq!(refusal(udp, Config::new(), request), Some(258));
    server.wait_for("there is no --to without a name");
    let tunnel = Config::new().with_role(3);
    assert_eq!(refusal(udp, tunnel, b"GET / HTTP/1.1"), Some(263));
    assert_unused(&target);

    let (_server, udp) = serve(format!("--to {to} --to a=127.0.0.1:1"));
    let mut stream = Stream::connect(udp).unwrap();
    stream.write_all(request).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let received = std::io::read_to_string(target.accept().unwrap().0).unwrap();
    assert_eq!(received.as_bytes(), request);
}

#[test]
fn server_of_version_1_gets_no_request() {
    let (sandbox, listener) = (Sandbox::new(), Listener::bind("127.0.0.1:0").unwrap());
    let udp = listener.local_addr().unwrap();
    let start = |flags| sandbox.start(&format!("tunnel connect {udp} {flags} --insecure"));
    let mut unnamed = start("--stdio");
    unnamed
        .child
        .stdin
        .take()
        .unwrap()
        .write_all(b"data")
        .unwrap();
    assert_eq!(
        std::io::read_to_string(listener.accept().unwrap().0).unwrap(),
        "data"
    );
    unnamed.finish().expect(0, "");
    start("--stdio=a").finish().expect(11, "omit the name");
    start("--listen a=127.0.0.1:0").wait_for("omit the name");
    start("--to a=127.0.0.1:1").wait_for("omit the name");
    listener.set_nonblocking(true).unwrap();
    while let Ok((stream, _)) = listener.accept() {
        assert_eq!(stream.info().bytes_received, 0);
    }
}

#[test]
fn wrong_keys_are_reported_at_startup() {
    let (sandbox, (target, to)) = (Sandbox::new(), target());
    let (server, udp) = sandbox.serve(&format!("tunnel serve 127.0.0.1:0 --to {to} {SERVER}"));
    let start = |keys| sandbox.serve(&format!("tunnel connect {udp} --listen 127.0.0.1:0 {keys}"));
    start(OTHER).0.wait_for("does not allow");
    start("--key client --peer unknown.pub")
        .0
        .wait_for("not trusted");
    start("--insecure").0.wait_for("secure mode required");
    assert_unused(&target);
    drop(server);
    let (client, entrance) = start(CLIENT);
    client.wait_for("warning: cannot connect");
    let _server = sandbox.serve(&format!("tunnel serve {udp} --to {to} {SERVER}"));
    open_through(entrance, &target);
}

/// A server with a port for the key `client`, which also allows the key `unknown`.
struct Reverse {
    sandbox: Sandbox,
    server: Process,
    udp: SocketAddr,
    port: SocketAddr,
    target: TcpListener,
}

impl Reverse {
    const KEYS: &str = "--key server --allow allowed,unknown.pub --owner web=server.pub,client.pub";

    fn new(flags: &str) -> Self {
        let sandbox = Sandbox::new();
        fs::copy(sandbox.path("client.pub"), sandbox.path("allowed")).unwrap();
        let (server, udp) = sandbox.serve(&format!(
            "tunnel serve 127.0.0.1:0 --listen web=127.0.0.1:0 {}{flags}",
            Reverse::KEYS
        ));
        let (port, target) = (address_of(&server, "web"), target().0);
        Reverse {
            sandbox,
            server,
            udp,
            port,
            target,
        }
    }

    fn client(&self, keys: &str, awaited: &str) -> Process {
        let (udp, to) = (self.udp, self.target.local_addr().unwrap());
        let client = self
            .sandbox
            .start(&format!("tunnel connect {udp} --to web={to} {keys}"));
        client.wait_for(awaited);
        client
    }

    fn open(&self) -> [TcpStream; 2] {
        open_through(self.port, &self.target)
    }
}

#[test]
fn only_an_allowed_owner_serves_a_port() {
    let reverse = Reverse::new("");
    reverse.client(OTHER, "with this key as its --owner");
    assert_refused(reverse.port);
    let client = reverse.client(CLIENT, "serving");
    let ends = Vec::from_iter((0..tier(20, 100)).map(|_| reverse.open()));
    ends.iter().for_each(|[near, far]| pass(near, far, 1_000));
    let [near, far] = reverse.open();
    near.shutdown(Shutdown::Write).unwrap();
    assert_eq!((&far).read(&mut [0]).unwrap(), 0);
    pass(&far, &near, 500_000);

    fs::write(reverse.sandbox.path("allowed"), "# none").unwrap();
    ends.iter().flatten().for_each(|it| _ = until_reset(it));
    client.wait_for("does not allow");
    assert_refused(reverse.port);
    assert_unused(&reverse.target);
}

#[test]
fn reverse_port_works_after_either_side_restarts() {
    let mut reverse = Reverse::new("");
    drop(reverse.client(CLIENT, "serving"));
    // A connection that was announced to the killed client waits for the next one.
    let near = TcpStream::connect(reverse.port).unwrap();
    let replaced = reverse.client(CLIENT, "serving");
    pass(&near, &reverse.target.accept().unwrap().0, 10);
    drop(near);
    let client = reverse.client(CLIENT, "serving");
    replaced.wait_for("another client has taken over");
    let (udp, port) = (reverse.udp, reverse.port);
    let serve = format!("tunnel serve {udp} --listen web={port} {}", Reverse::KEYS);
    for signal in ["TERM", "KILL"] {
        reverse.server.signal(signal);
        reverse.server.finish();
        reverse.server = reverse.sandbox.serve(&serve).0;
        client.wait_for("serving");
        let [near, far] = reverse.open();
        pass(&near, &far, 10);
    }
}

#[test]
fn reverse_connections_take_half_of_the_limit() {
    let reverse = Reverse::new(" --max-connections 5");
    let _client = reverse.client(CLIENT, "serving");
    let ends = [(); 2].map(|()| reverse.open());
    assert_refused(reverse.port);
    reverse
        .server
        .wait_for("limit of 2 connections for --listen");
    pass(&ends[0][0], &ends[0][1], 10);
}

#[test]
fn visitor_evicts_only_another_visitor() {
    let (target, to) = target();
    let reverse = Reverse::new(&format!(" --to {to} --max-connections 9 --outage 8s"));
    let owner = reverse.client(CLIENT, "serving");
    let connect = format!(
        "tunnel connect {} --listen 127.0.0.1:0 {OTHER}",
        reverse.udp
    );
    let (sleeper, entrance) = reverse.sandbox.serve(&connect);
    let [near, far] = open_through(entrance, &target);
    sleeper.signal("STOP");
    let _visitors = [(); 4].map(|()| reverse.open());
    owner.signal("STOP");
    pause(Duration::from_secs(5));
    let _visitor = TcpStream::connect(reverse.port).unwrap();
    reverse.server.wait_for("to make room");
    sleeper.signal("CONT");
    pass(&near, &far, 10);
}

#[test]
fn visitors_leave_the_last_places_to_clients() {
    let (target, to) = target();
    let reverse = Reverse::new(&format!(" --to {to} --max-connections 17"));
    let owner = reverse.client(CLIENT, "serving");
    let connect = format!(
        "tunnel connect {} --listen 127.0.0.1:0 {OTHER}",
        reverse.udp
    );
    let (_client, entrance) = reverse.sandbox.serve(&connect);
    let _forward = [(); 13].map(|()| open_through(entrance, &target));
    owner.signal("STOP");
    let visitors = [(); 5].map(|()| TcpStream::connect(reverse.port));
    reverse.server.wait_for("refused at the limit");
    let _last = open_through(entrance, &target);
    owner.signal("CONT");
    let far = reverse.target.accept().unwrap().0;
    pass(visitors[0].as_ref().unwrap(), &far, 10);
}

/// Other systems have a shorter TCP backlog.
#[cfg(target_os = "linux")]
#[test]
fn refused_visitors_take_no_place() {
    let (target, to) = target();
    let reverse = Reverse::new(&format!(" --to {to} --max-connections 17"));
    let _owner = reverse.client(CLIENT, "serving");
    let connect = format!(
        "tunnel connect {} --listen 127.0.0.1:0 {OTHER}",
        reverse.udp
    );
    let (_client, entrance) = reverse.sandbox.serve(&connect);
    let visitors = [(); 8].map(|()| reverse.open());
    let round = |[near, far]: &[TcpStream; 2]| {
        reverse.server.signal("STOP");
        // On a busy host, earlier rounds may have filled the backlog of the stopped server.
        let connect = |_| TcpStream::connect_timeout(&reverse.port, Duration::from_secs(1)).ok();
        (0..1_000).map_while(connect).for_each(drop);
        reverse.server.signal("CONT");
        let forward = open_through(entrance, &target);
        pass(near, far, 10);
        forward
    };
    let _forward = Vec::from_iter(visitors[..7].iter().map(round));
}

#[test]
fn a_burst_of_visitors_is_served_by_the_client_that_takes_over() {
    let reverse = Reverse::new("");
    let first = reverse.client(CLIENT, "serving");
    first.signal("STOP");
    let visitors = [(); 100].map(|()| TcpStream::connect(reverse.port).unwrap());
    let _second = reverse.client(CLIENT, "serving");
    let target = socket2::SockRef::from(&reverse.target);
    target.set_read_timeout(Some(TIMEOUT)).unwrap();
    for far in reverse.target.incoming().take(visitors.len()) {
        far.unwrap().write_all(b"hello").unwrap();
    }
    for visitor in visitors {
        assert_eq!(std::io::read_to_string(visitor).unwrap(), "hello");
    }
}

#[test]
fn unreachable_reverse_target_resets_at_once() {
    let reverse = Reverse::new("");
    let client = reverse.client(CLIENT, "serving");
    drop(reverse.target);
    assert_refused(reverse.port);
    client.wait_for("web: cannot connect to");
    reverse.server.wait_for("the client refused");
}

#[cfg(target_os = "linux")]
#[test]
fn both_tcp_connections_of_a_tunnel_have_keep_alive() {
    let (sandbox, (target, to)) = (Sandbox::new(), target());
    let (_server, udp) = sandbox.serve(&format!("tunnel serve 127.0.0.1:0 --to {to} {SERVER}"));
    let connect = format!("tunnel connect {udp} --listen 127.0.0.1:0 {CLIENT}");
    let (_client, entrance) = sandbox.serve(&connect);
    for end in &open_through(entrance, &target) {
        let [near, far] = [end.peer_addr(), end.local_addr()].map(|it| it.unwrap().port());
        let ports = format!(":{near:04X} 0100007F:{far:04X} ");
        // Timer 2 is that of keep-alive.
        aqueduct_testkit::wait::eventually("the timer runs", || {
            let sockets = fs::read_to_string("/proc/net/tcp").unwrap();
            (sockets.lines()).any(|it| it.contains(&ports) && it.contains(" 02:"))
        });
    }
}
