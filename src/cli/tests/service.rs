//! What the operator of a long-running tunnel or receiver relies on: restarts, and a visible outage.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, UdpSocket};
use std::thread;
use std::time::Duration;

use aqueduct::Listener;
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::wait::eventually;

use crate::metrics::get;
use crate::namespace::enter;
use crate::outage::{assert_quiet, connect, pause, serve, slow_relay, start_endless};
use crate::process::{CLIENT, Process, SERVER, Sandbox, TIMEOUT, content};
use crate::tunnel::{open_through, pass, until_reset};

const RUNS: &str = "state/aqueduct-tunnel";

#[test]
fn new_client_ends_only_the_connections_of_dead_ones() {
    let (sandbox, other_host) = (Sandbox::new(), Sandbox::new());
    for name in ["client", "server.pub"] {
        fs::copy(sandbox.path(name), other_host.path(name)).unwrap();
    }
    let (server, udp, target) = serve(&sandbox, "");
    let hosts = [&sandbox, &sandbox, &sandbox, &other_host];
    let clients = hosts.map(|it| connect(it, udp, " --drain 1h"));
    let ends = clients.each_ref().map(|it| open_through(it.1, &target));
    let second = open_through(clients[0].1, &target);
    let [killed, draining, asleep, elsewhere] = clients.map(|it| it.0);
    draining.signal("TERM");
    draining.wait_for("draining");
    // These would also end the connections of the killed one, so they stop first.
    let paused = [&draining, &asleep, &elsewhere];
    paused.iter().for_each(|it| it.signal("STOP"));
    drop(killed);

    let _new = connect(&sandbox, udp, "");
    server.wait_for("reset the connections of its predecessor (2)");
    until_reset(&ends[0][1]);
    until_reset(&second[1]);
    assert_quiet(&ends[1][1], 2);
    paused.iter().for_each(|it| it.signal("CONT"));
    ends[1..]
        .iter()
        .for_each(|[near, far]| pass(near, far, 100));

    drop(draining);
    until_reset(&ends[1][1]);
    let files = || fs::read_dir(sandbox.path(RUNS)).unwrap().count();
    eventually("only the living have files", || files() == 2);
}

#[test]
fn dead_client_delivers_what_has_arrived_and_then_ends() {
    let sandbox = Sandbox::new();
    let (server, udp, target) = serve(&sandbox, "");
    let (killed, entrance) = connect(&sandbox, udp, "");
    // The small uploads fit the buffers of the server's kernel, and the large ones do not.
    let cases = [0, 50_000, 200_000].map(|len| [(len, false), (len, true)]);
    let upload = |&(len, is_complete)| {
        let [mut near, far] = open_through(entrance, &target);
        near.write_all(&content(len)).unwrap();
        if is_complete {
            near.shutdown(Shutdown::Write).unwrap();
        }
        (near, far)
    };
    let ends = Vec::from_iter(cases.as_flattened().iter().map(upload));
    // This upload fills all buffers, and gives the others a second to arrive.
    let (mut endless, second) = (open_through(entrance, &target), Duration::from_secs(1));
    endless[0].set_write_timeout(Some(second)).unwrap();
    io::copy(&mut io::repeat(0), &mut endless[0]).unwrap_err();
    drop(killed);

    let _new = connect(&sandbox, udp, "");
    server.wait_for("reset the connections of its predecessor (7)");
    pause(3 * second);
    until_reset(&endless[1]);
    for (&(len, is_complete), (_, mut far)) in cases.as_flattened().iter().zip(ends) {
        if len == 200_000 {
            // A target may have to write before it reads on.
            far.set_write_timeout(Some(TIMEOUT)).unwrap();
            far.write_all(&vec![0; 10 << 20]).unwrap();
        }
        let mut received = Vec::new();
        match is_complete {
            true => _ = far.read_to_end(&mut received).unwrap(),
            false => received = until_reset(&far),
        }
        assert!(received == content(len), "{len}, {is_complete}");
        eventually("the connection ends", || far.write(b"line").is_err());
    }
    server.signal("TERM");
    server.finish().expect_without(0, "another client");
}

/// The client cannot answer a retransmission, because it has exited.
#[test]
fn finished_client_repeats_its_last_ack() {
    let (sandbox, listener) = (Sandbox::new(), Listener::bind("127.0.0.1:0").unwrap());
    let (server, relay) = (
        listener.local_addr().unwrap(),
        UdpSocket::bind("127.0.0.1:0").unwrap(),
    );
    let udp = relay.local_addr().unwrap();
    relay.set_read_timeout(Some(TIMEOUT)).unwrap();
    thread::spawn(move || {
        let (mut buffer, mut client, mut since_fin) = ([0; 65_536], server, None);
        while let Ok((len, from)) = relay.recv_from(&mut buffer) {
            let packet = &buffer[..len];
            if from != server {
                client = from;
                since_fin = since_fin.map(|count| count + 1);
                if since_fin.is_none_or(|count| count > 2) {
                    relay.send_to(packet, server).unwrap();
                }
            } else if since_fin.is_none() {
                // A longer RTT gives a busy host time for the client's exit.
                pause(Duration::from_millis(100));
                since_fin = aqueduct::protocol::wire::decode(packet)
                    .unwrap()
                    .flags
                    .fin
                    .then_some(0);
                relay.send_to(packet, client).unwrap();
            }
        }
    });
    let client = sandbox.start(&format!("tunnel connect {udp} --stdio --insecure"));
    let (mut stream, _) = listener.accept().unwrap();
    thread::scope(|scope| {
        scope.spawn(|| client.finish().expect(0, ""));
        stream.read_to_end(&mut Vec::new()).unwrap();
        stream.write_all(b"response").unwrap();
        stream.close(TIMEOUT).unwrap();
    });
}

#[test]
fn dead_run_is_forgotten_at_a_server_of_version_1() {
    let (sandbox, listener) = (Sandbox::new(), Listener::bind("127.0.0.1:0").unwrap());
    let udp = listener.local_addr().unwrap();
    let command = format!("tunnel connect {udp} --listen 127.0.0.1:0 --insecure");
    let files = || Vec::from_iter(fs::read_dir(sandbox.path(RUNS)).unwrap().flatten());
    let first = sandbox.serve(&command);
    // A client creates its file after it has printed its address, and connects after that.
    listener.accept().unwrap();
    let dead = files()[0].path();
    drop(first);
    let (second, _) = sandbox.serve(&command);
    eventually("the dead run is forgotten", || !dead.exists());
    second.signal("TERM");
    second.finish().expect(0, "");
    assert_eq!(files().len(), 0);
}

#[test]
fn client_without_a_state_directory_warns_and_works() {
    let sandbox = Sandbox::new();
    fs::write(sandbox.path("state"), "a file").unwrap();
    let (_server, udp, target) = serve(&sandbox, "");
    let (client, entrance) = connect(&sandbox, udp, "");
    client.wait_for("set STATE_DIRECTORY");
    open_through(entrance, &target);
}

/// Starts a process with `--http`, and returns that address and the one that it listens on.
fn start_with_metrics(sandbox: &Sandbox, command: &str) -> (Process, String, String) {
    let process = sandbox.start(&format!("{command} --http 127.0.0.1:0"));
    let lines = ["serving metrics", "listening on"].map(|it| process.wait_for(it));
    let http = lines[0].split('/').nth(2).unwrap().to_owned();
    (process, http, lines[1].rsplit(' ').next().unwrap().into())
}

#[test]
fn both_ends_show_an_outage_once_for_all_connections() {
    let (sandbox, target) = (Sandbox::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let to = target.local_addr().unwrap();
    let command = format!("tunnel serve 127.0.0.1:0 --to {to} {SERVER}");
    let server = start_with_metrics(&sandbox, &command);
    let relay = Relay::start(server.2.parse().unwrap(), Impairments::default());
    let udp = relay.local_addr();
    let command = format!("tunnel connect {udp} --listen 127.0.0.1:0 {CLIENT}");
    let client = start_with_metrics(&sandbox, &command);
    let ends = [(); 3].map(|()| open_through(client.2.parse().unwrap(), &target));
    let shows = |http: &str, line: &str| get(http, "/metrics").contains(&format!("\n{line}"));

    relay.cut(true);
    ends[..2]
        .iter()
        .flatten()
        .for_each(|mut it| it.write_all(b"x").unwrap());
    for (process, http, _) in [&server, &client] {
        process.wait_for("the peer is silent; keeping its connections (3)");
        assert!(shows(http, "aqueduct_silent_peers 1") && shows(http, "aqueduct_peers 1"));
    }
    relay.cut(false);
    for (process, http, _) in [server, client] {
        assert!(
            process
                .wait_for("the peer")
                .contains("responds again after")
        );
        assert!(shows(&http, "aqueduct_silent_peers 0"));
        assert!(shows(&http, "aqueduct_rtt_max_seconds "));
        assert!(!shows(&http, "aqueduct_rtt_max_seconds 0.0\n"));
    }
}

/// Each successor starts right after the signal, with the same ports.
#[test]
fn successors_of_a_tunnel_get_all_ports_while_it_drains() {
    if !enter() {
        return;
    }
    let (sandbox, target) = (Sandbox::new(), TcpListener::bind("127.0.0.1:7000").unwrap());
    let commands = [
        format!("tunnel serve 127.0.0.1:4000 --to 127.0.0.1:7000 --http 127.0.0.1:9100 {SERVER}"),
        format!(
            "tunnel connect 127.0.0.1:4000 --listen 127.0.0.1:2222 --http 127.0.0.1:9101 {CLIENT}"
        ),
    ];
    let old = commands.each_ref().map(|it| sandbox.serve(it));
    let [near, far] = open_through(old[1].1, &target);
    old[0].0.signal("TERM");
    old[1].0.signal("HUP");
    let new = commands.each_ref().map(|it| sandbox.serve(it));
    open_through(new[1].1, &target);
    pass(&near, &far, 100);
    assert!(get("127.0.0.1:9101", "/metrics").contains("aqueduct_peers"));
    drop((near, far));
    let [server, client] = old.map(|it| it.0.finish());
    server.expect(0, "draining");
    client.expect(130, "stopped by SIGHUP");
}

#[test]
fn silent_sender_does_not_delay_the_restart_of_a_receiver() {
    if !enter() {
        return;
    }
    let sandbox = Sandbox::new();
    let command = format!("receive 127.0.0.1:4000 --into inbox --http 127.0.0.1:9100 {SERVER}");
    let (old, address) = sandbox.serve(&command);
    let relay = slow_relay(address);
    let _sender = start_endless(
        &sandbox,
        "large",
        &format!("{} {CLIENT}", relay.local_addr()),
    );
    relay.cut(true);
    old.signal("TERM");
    old.wait_for("stopped");
    let _new = sandbox.serve(&command);
    sandbox
        .run(&format!("send client.pub {address} {CLIENT}"))
        .expect(0, "1 file");
    old.finish().expect(130, "");
}
