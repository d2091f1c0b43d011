//! Peers that sleep, vanish or start again.

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::tier;
use aqueduct_testkit::wait::eventually;

use crate::namespace::{enter, set_firewall};
use crate::process::{CLIENT, Process, SERVER, Sandbox, TIMEOUT, content};
use crate::tunnel::{open_through, pass, until_reset};

/// Asserts that nothing happens to `stream` for `seconds`.
#[track_caller]
pub(crate) fn assert_quiet(mut stream: &TcpStream, seconds: u64) {
    let time = Duration::from_secs(seconds);
    stream.set_read_timeout(Some(time)).unwrap();
    let read = stream.read(&mut [0]).map_err(|it| it.kind());
    assert_eq!(read, Err(ErrorKind::WouldBlock));
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
}

/// Lets an outage last, which no event announces.
pub(crate) fn pause(time: Duration) {
    let (_open, never) = mpsc::channel::<()>();
    never.recv_timeout(time).unwrap_err();
}

pub(crate) fn serve(sandbox: &Sandbox, options: &str) -> (Process, SocketAddr, TcpListener) {
    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let to = target.local_addr().unwrap();
    let command = format!("tunnel serve 127.0.0.1:0 --to {to} {SERVER}{options}");
    let (server, udp) = sandbox.serve(&command);
    (server, udp, target)
}

pub(crate) fn connect(sandbox: &Sandbox, udp: SocketAddr, options: &str) -> (Process, SocketAddr) {
    sandbox.serve(&format!(
        "tunnel connect {udp} --listen 127.0.0.1:0 {CLIENT}{options}"
    ))
}

/// Starts to send a file that is too large to finish, and waits until a part has arrived.
pub(crate) fn start_endless(sandbox: &Sandbox, name: &str, arguments: &str) -> Process {
    let file = File::create(sandbox.path(name)).unwrap();
    file.set_len(1 << 40).unwrap();
    let sender = sandbox.start(&format!("send {name} {arguments}"));
    eventually("a part arrives", || {
        let mut files = fs::read_dir(sandbox.path("inbox")).unwrap();
        files.any(|it| it.unwrap().metadata().is_ok_and(|it| it.len() > 0))
    });
    sender
}

/// Returns a relay with a low rate, so that a transfer takes little CPU time.
pub(crate) fn slow_relay(address: SocketAddr) -> Relay {
    let impairments = Impairments {
        rate: 1_000_000,
        ..Impairments::default()
    };
    Relay::start(address, impairments)
}

#[test]
fn sleeping_client_survives_a_rejecting_nat() {
    if !enter() {
        return;
    }
    let sandbox = Sandbox::new();
    let (_server, udp, target) = serve(&sandbox, "");
    let (client, entrance) = connect(&sandbox, udp, "");
    let half = tier(10, 50);
    let sessions = Vec::from_iter((0..2 * half).map(|_| open_through(entrance, &target)));
    client.signal("STOP");
    set_firewall(&format!("udp sport {} reject", udp.port()));
    for [_, far] in &sessions[..half] {
        (&mut &*far).write_all(b"news").unwrap();
    }
    assert_quiet(&sessions[0][1], tier(2, 40));
    set_firewall("");
    client.signal("CONT");
    for (index, [near, far]) in sessions.iter().enumerate() {
        pass(near, far, 100);
        let mut news = vec![0; if index < half { 4 } else { 0 }];
        (&mut &*near).read_exact(&mut news).unwrap();
        assert!(b"news".starts_with(&news));
    }
}

#[test]
fn outage_flag_sets_when_both_ends_reset() {
    let sandbox = Sandbox::new();
    let (_server, udp, target) = serve(&sandbox, " --outage 2s");
    let relay = Relay::start(udp, Impairments::default());
    let (client, entrance) = connect(&sandbox, relay.local_addr(), " --outage 2s");
    let [idle, busy] = [(); 2].map(|()| open_through(entrance, &target));
    let start = Instant::now();
    relay.cut(true);
    (&busy[0]).write_all(b"lost").unwrap();
    for end in idle.iter().chain(&busy) {
        until_reset(end);
        assert!((2..10).contains(&start.elapsed().as_secs()));
    }
    client.wait_for("--outage sets how long to wait");
    for time in ["0s", "721h", "soon"] {
        let command = format!("tunnel connect {udp} --stdio --insecure --outage {time}");
        sandbox.run(&command).expect(2, "--outage");
    }
}

#[test]
fn longest_silent_connection_makes_room() {
    let sandbox = Sandbox::new();
    let (server, udp, target) = serve(&sandbox, " --outage 8s --max-connections 3");
    let [awake, later, first] = [(); 3].map(|()| connect(&sandbox, udp, ""));
    let ends = [&awake, &later, &first].map(|it| open_through(it.1, &target));
    first.0.signal("STOP");
    assert_quiet(&ends[2][1], 1);
    pass(&ends[1][0], &ends[1][1], 10);
    later.0.signal("STOP");
    until_reset(&TcpStream::connect(awake.1).unwrap());
    assert_quiet(&ends[1][1], 5);
    let _new = open_through(awake.1, &target);
    server.wait_for("to make room");
    until_reset(&ends[2][1]);
    later.0.signal("CONT");
    for [near, far] in &ends[..2] {
        pass(near, far, 10);
    }
}

#[test]
fn transfer_continues_after_an_outage() {
    let sandbox = Sandbox::new();
    fs::create_dir(sandbox.path("tree")).unwrap();
    for number in 0..600 {
        fs::write(sandbox.path(&format!("tree/{number:03}")), content(2_000)).unwrap();
    }
    fs::write(sandbox.path("large"), content(1_500_000)).unwrap();
    let (_receiver, address) = sandbox.serve(&format!("receive 127.0.0.1:0 --into inbox {SERVER}"));
    let relays = [(); 2].map(|()| slow_relay(address));
    let send = |(name, relay): (&str, &Relay)| {
        let sender = sandbox.start(&format!("send {name} {} {CLIENT}", relay.local_addr()));
        eventually("data flows", || relay.counts().passed > 100);
        relay.cut(true);
        sender
    };
    let senders = [("tree", &relays[0]), ("large", &relays[1])].map(send);
    pause(Duration::from_secs(tier(1, 65)));
    assert!(!sandbox.path("inbox/large").exists() && !sandbox.path("inbox/tree/599").exists());
    relays.iter().for_each(|it| it.cut(false));
    for sender in senders {
        sender.finish().expect(0, "sent and verified");
    }
    assert!(fs::read(sandbox.path("inbox/large")).unwrap() == content(1_500_000));
    assert!(fs::read(sandbox.path("inbox/tree/599")).unwrap() == content(2_000));
}

#[test]
fn transfer_fails_after_its_outage_time() {
    let sandbox = Sandbox::new();
    let command = format!("receive 127.0.0.1:0 --into inbox --once --outage 2s {SERVER}");
    let (receiver, address) = sandbox.serve(&command);
    let relay = slow_relay(address);
    let arguments = format!("{} --outage 2s {CLIENT}", relay.local_addr());
    let (sender, start) = (start_endless(&sandbox, "a", &arguments), Instant::now());
    relay.cut(true);
    sender.finish().expect(8, "connection lost during a");
    receiver.finish().expect(8, "connection lost during a");
    assert!(start.elapsed() < Duration::from_secs(18));
}

/// Each case waits out the same seconds of silence, so they run at once.
#[test]
fn only_silent_senders_lose_their_place() {
    thread::scope(|scope| {
        for once in ["", " --once"] {
            for resume in ["", " --resume"] {
                scope.spawn(move || restarted_sender_replaces_killed_one(once, resume));
            }
        }
        scope.spawn(once_flag_refuses_all_but_the_first_sender);
        scope.spawn(silent_senders_make_room_at_the_limit);
    });
}

fn restarted_sender_replaces_killed_one(once: &str, resume: &str) {
    let sandbox = Sandbox::new();
    let command = format!("receive 127.0.0.1:0 --into inbox {SERVER}{once}");
    let (receiver, address) = sandbox.serve(&command);
    let relay = slow_relay(address);
    let arguments = format!("{} {CLIENT}", relay.local_addr());
    drop(start_endless(&sandbox, "a", &arguments));
    fs::write(sandbox.path("a"), content(1_000)).unwrap();
    let sent = sandbox.run(&format!("send a {address} {CLIENT}{resume}"));
    sent.expect(0, "1 file");
    assert!(fs::read(sandbox.path("inbox/a")).unwrap() == content(1_000));
    if !once.is_empty() {
        receiver.finish().expect(0, "1 file");
    }
}

fn once_flag_refuses_all_but_the_first_sender() {
    let sandbox = Sandbox::new();
    let command = format!("receive 127.0.0.1:0 --into inbox --once {SERVER},unknown.pub");
    let (receiver, address) = sandbox.serve(&command);
    let relay = slow_relay(address);
    let first = start_endless(&sandbox, "a", &format!("{} {CLIENT}", relay.local_addr()));
    for key in ["unknown", "client"] {
        let command = format!("send server.pub {address} --key {key} --peer server.pub");
        sandbox.run(&command).expect(7, "busy with other senders");
    }
    drop(first);
    receiver.signal("INT");
    receiver.finish().expect(130, "");
}

fn silent_senders_make_room_at_the_limit() {
    let sandbox = Sandbox::new();
    let (receiver, address) = sandbox.serve("receive 127.0.0.1:0 --into inbox --insecure");
    let relay = Relay::start(address, Impairments::default());
    let connect = |_| aqueduct::Stream::connect(relay.local_addr()).unwrap();
    let _silent = Vec::from_iter((0..64).map(connect));
    // The refusal may arrive before `connect` returns.
    let _refused = aqueduct::Stream::connect(relay.local_addr());
    receiver.wait_for("too many senders");
    relay.cut(true);
    pause(Duration::from_millis(5_200));
    let sent = sandbox.run(&format!("send client.pub {address} --insecure"));
    sent.expect(0, "1 file");
    receiver.wait_for("to make room");
}

#[test]
fn outage_does_not_count_as_idle_time() {
    let sandbox = Sandbox::new();
    let (receiver, address) = sandbox.serve("receive 127.0.0.1:0 --into inbox --once --insecure");
    let relay = Relay::start(address, Impairments::default());
    let mut stream = aqueduct::Stream::connect(relay.local_addr()).unwrap();
    stream.write_all(&[0]).unwrap();
    stream
        .wait_delivered(aqueduct::Delivered::Acked, TIMEOUT)
        .unwrap();
    relay.cut(true);
    pause(Duration::from_millis(tier(1_100, 35_000)));
    relay.cut(false);
    // The receiver is still reading the greeting, and only now finds that it is wrong.
    stream.write_all(&[0; 100]).unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    receiver.finish().expect(11, "does not begin like a sender");
}

#[test]
fn sender_reports_an_interrupted_receiver_at_once() {
    let sandbox = Sandbox::new();
    let (receiver, address) = sandbox.serve(&format!("receive 127.0.0.1:0 --into inbox {SERVER}"));
    let relay = slow_relay(address);
    let sender = start_endless(&sandbox, "a", &format!("{} {CLIENT}", relay.local_addr()));
    let start = Instant::now();
    receiver.signal("INT");
    sender.finish().expect(8, "the receiver has closed");
    assert!(start.elapsed() < Duration::from_secs(5));
    receiver.finish().expect(130, "interrupted");
}

#[test]
fn stopping_an_idle_receiver_is_an_error_only_if_it_awaits_one_transfer() {
    let sandbox = Sandbox::new();
    let stop = |flags| {
        let (receiver, _) = sandbox.serve(&format!("receive 127.0.0.1:0 {flags} {SERVER}"));
        receiver.signal("TERM");
        receiver.finish()
    };
    stop("--into inbox").expect_without(130, "error");
    stop("--stdout").expect(130, "error: interrupted");
}

#[test]
fn stopping_a_receiver_is_no_error_while_it_closes_a_failed_transfer() {
    let sandbox = Sandbox::new();
    let (receiver, address) = sandbox.serve("receive 127.0.0.1:0 --into inbox --insecure");
    let mut stream = aqueduct::Stream::connect(address).unwrap();
    stream.write_all(b"no preface").unwrap();
    // After its report of the failure, the receiver waits for this stream to end.
    std::io::copy(&mut stream, &mut std::io::sink()).unwrap();
    receiver.signal("TERM");
    let output = receiver.finish();
    assert!(output.stderr.contains("protocol violation"), "{output:?}");
    output.expect(130, "stopped");
}

#[test]
fn revoked_key_is_no_connect_error() {
    let sandbox = Sandbox::new();
    let listener = aqueduct::Listener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let sender = sandbox.start(&format!("send client.pub {address} --insecure"));
    let (mut stream, _) = listener.accept().unwrap();
    stream.read_exact(&mut [0]).unwrap();
    stream.abort(259);
    let message = "error: transfer aborted: the server no longer allows this key";
    sender.finish().expect(7, message);
}
