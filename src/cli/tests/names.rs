//! Host names with several addresses, and resolvers that fail.

use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use crate::namespace::{add_address, enter, set_addresses, set_firewall};
use crate::process::{CLIENT, SERVER, Sandbox, TIMEOUT};
use crate::tunnel::{open_through, pass, until_reset};

/// Less than any timeout of one address or one lookup.
const SOON: Duration = Duration::from_millis(4_500);

#[test]
fn silent_address_delays_no_client_for_long() {
    if !enter() {
        return;
    }
    set_addresses(&["::1", "127.0.0.1"]);
    let (sandbox, target) = (Sandbox::new(), TcpListener::bind("127.0.0.1:80").unwrap());
    let _servers = [
        "tunnel serve 127.0.0.1:4000 --to server.test:80",
        "receive 127.0.0.1:4001 --into inbox",
        "perf serve 127.0.0.1:4002",
    ]
    .map(|it| sandbox.serve(&format!("{it} {SERVER}")));
    set_firewall("meta nfproto ipv6 drop");
    let (_client, entrance) = sandbox.serve(&format!(
        "tunnel connect server.test:4000 --listen 127.0.0.1:0 {CLIENT}"
    ));
    let start = Instant::now();
    let near = Vec::from_iter((0..100).map(|_| TcpStream::connect(entrance).unwrap()));
    let far = Vec::from_iter(near.iter().map(|_| target.accept().unwrap().0));
    assert!(start.elapsed() < 3 * SOON);
    for mut far in &far {
        far.write_all(b"hello").unwrap();
    }
    drop(far);
    for near in near {
        assert_eq!(std::io::read_to_string(near).unwrap(), "hello");
    }
    for (command, message) in [
        ("send client.pub server.test:4001", "sent and verified"),
        ("perf connect server.test:4002 --rate 1", "measuring"),
    ] {
        let start = Instant::now();
        let client = sandbox.start(&format!("{command} {CLIENT}"));
        client.wait_for(message);
        assert!(start.elapsed() < SOON, "{command}");
    }
}

#[test]
fn listeners_serve_every_address_of_their_name() {
    if !enter() {
        return;
    }
    // The namespace lacks the last address.
    set_addresses(&["::1", "127.0.0.1", "127.0.0.1", "192.0.2.1"]);
    let (sandbox, target) = (Sandbox::new(), TcpListener::bind("127.0.0.1:80").unwrap());
    let serve = |command: &str| {
        let server = sandbox.start(&format!("{command} --insecure"));
        server.wait_for("warning: cannot listen on 192.0.2.1");
        let addresses = [(); 2].map(|()| {
            let line = server.wait_for("listening on ");
            line["listening on ".len()..].parse::<SocketAddr>().unwrap()
        });
        assert!(addresses[0].port() == addresses[1].port() && addresses[0] != addresses[1]);
        (server, addresses)
    };
    let (_server, addresses) = serve("tunnel serve server.test:0 --to 127.0.0.1:80");
    for address in addresses {
        let (_client, entrances) =
            serve(&format!("tunnel connect {address} --listen server.test:0"));
        for entrance in entrances {
            open_through(entrance, &target);
        }
    }
    let (_receiver, addresses) = serve("receive server.test:0 --into inbox --force");
    for address in addresses {
        let sent = sandbox.run(&format!("send client.pub {address} --insecure"));
        sent.expect(0, "1 file");
    }
    let (perf, addresses) = serve("perf serve server.test:0");
    for address in addresses {
        let _client = sandbox.start(&format!("perf connect {address} --rate 1 --insecure"));
        perf.wait_for("measuring");
        TcpStream::connect(address).unwrap();
    }
    let mut node = sandbox
        .start("kv node --id 1 --listen 127.0.0.1:7001 --data n --http server.test:81 --insecure");
    node.wait_for_output("listens at");
    for address in ["127.0.0.1:81", "[::1]:81"] {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        assert!(std::io::read_to_string(stream).unwrap().contains("200 OK"));
    }
    let _taken = UdpSocket::bind("127.0.0.1:4000").unwrap();
    let refused = sandbox.run("receive server.test:4000 --into inbox --insecure");
    refused.expect(1, "cannot listen on 127.0.0.1:4000");
}

#[test]
fn an_address_may_name_its_zone() {
    if !enter() {
        return;
    }
    add_address("fe80::1/64");
    let (sandbox, target) = (Sandbox::new(), TcpListener::bind("[::]:80").unwrap());
    let zoned = |line: &str| format!("{line} --insecure").replace("HOST", "[fe80::1%lo]");
    let [_tunnel, _receiver, perf, client] = [
        "tunnel serve HOST:4000 --to HOST:80",
        "receive HOST:4001 --into inbox --http HOST:81",
        "perf serve HOST:4002",
        "tunnel connect HOST:4000 --listen HOST:4003",
    ]
    .map(|it| sandbox.serve(&zoned(it)));
    open_through(client.1, &target);
    let sent = sandbox.run(&zoned("send client.pub HOST:4001"));
    sent.expect(0, "1 file");
    let _client = sandbox.start(&zoned("perf connect HOST:4002 --rate 1"));
    perf.0.wait_for("measuring");
    let _nodes = [1, 2].map(|id| {
        let join = "--join 1=HOST:7001,2=HOST:7002";
        let node = format!("kv node --id {id} --listen HOST:700{id} --data {id} {join}");
        sandbox.start(&zoned(&node))
    });
    let put = sandbox.run(&zoned("kv put a b --nodes HOST:7001 --timeout 30"));
    put.expect(0, "");
}

#[test]
fn tunnel_client_with_keys_keeps_last_addresses_while_resolver_fails() {
    if !enter() {
        return;
    }
    set_addresses(&["127.0.0.1"]);
    let (sandbox, target) = (Sandbox::new(), TcpListener::bind("127.0.0.1:80").unwrap());
    let serve = |host| sandbox.serve(&format!("tunnel serve {host}:4000 --to {host}:80 {SERVER}"));
    let _server = serve("127.0.0.1");
    let connect = format!("tunnel connect server.test:4000 {CLIENT}");
    let (client, entrance) = sandbox.serve(&format!("{connect} --listen 127.0.0.1:0"));
    open_through(entrance, &target);

    set_addresses(&[]);
    open_through(entrance, &target);
    client.wait_for("using its last addresses");
    let unresolved = sandbox.run(&format!("{connect} --stdio"));
    unresolved.expect(6, "cannot resolve server.test:4000");

    // A new address takes effect as soon as the resolver works.
    set_addresses(&["127.0.0.2"]);
    let moved = TcpListener::bind("127.0.0.2:80").unwrap();
    let _server = serve("127.0.0.2");
    open_through(entrance, &moved);

    let _hung_resolver = UdpSocket::bind("127.0.0.1:53").unwrap();
    set_addresses(&[]);
    let start = Instant::now();
    let ends = Vec::from_iter((0..20).map(|_| open_through(entrance, &moved)));
    assert!(start.elapsed() < SOON);
    pass(&ends[0][0], &ends[0][1], 1_000);
}

#[test]
fn peer_that_proves_nothing_gets_no_data_once_its_name_is_gone() {
    if !enter() {
        return;
    }
    let (sandbox, target) = (Sandbox::new(), TcpListener::bind("127.0.0.1:80").unwrap());
    for (port, server, to, keys) in [
        (4000, "127.0.0.1", "server.test", [SERVER, CLIENT]),
        (4001, "server.test", "127.0.0.1", ["--insecure"; 2]),
    ] {
        set_addresses(&["127.0.0.1"]);
        let ends = [
            format!("serve 127.0.0.1:{port} --to {to}:80 {}", keys[0]),
            format!("connect {server}:{port} --listen 127.0.0.1:0 {}", keys[1]),
        ]
        .map(|it| sandbox.serve(&format!("tunnel {it}")));
        open_through(ends[1].1, &target);

        set_addresses(&[]);
        let near = TcpStream::connect(ends[1].1).unwrap();
        near.set_read_timeout(Some(TIMEOUT)).unwrap();
        let resolver = &ends[usize::from(server == "server.test")].0;
        let line = resolver.wait_for("cannot resolve server.test");
        assert!(!line.contains("last addresses"), "{line}");
        until_reset(&near);

        // The target's next connection is the one that was opened after the name had returned.
        set_addresses(&["127.0.0.1"]);
        open_through(ends[1].1, &target);
    }
}

#[test]
fn store_client_reconnects_while_resolver_fails() {
    if !enter() {
        return;
    }
    set_addresses(&["127.0.0.1"]);
    let sandbox = Sandbox::new();
    let kv = |command: &str| sandbox.start(&format!("kv {command} --insecure"));
    let start = || kv("node --id 1 --listen 127.0.0.1:7001 --join 1=server.test:7001 --data n");
    let node = start();
    let put = kv("put a 1 --nodes server.test:7001 --timeout 50");
    put.finish().expect(0, "");
    let mut watch = kv("watch a --nodes server.test:7001 --timeout 50");
    let lines = watch.output_lines();
    let is_seen = |value: &str| {
        let put = kv(&format!(
            "put a {value} --nodes 127.0.0.1:7001 --timeout 50"
        ));
        put.finish().expect(0, "");
        let mut lines = std::iter::from_fn(|| lines.recv_timeout(Duration::from_secs(1)).ok());
        lines.any(|it| it.ends_with(value))
    };
    assert!((0..20).any(|_| is_seen("before")));
    set_addresses(&[]);
    drop(node);
    let _node = start();
    assert!((0..20).any(|_| is_seen("after")));
}
