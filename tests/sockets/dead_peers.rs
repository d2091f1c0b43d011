//! Firewall reloads, killed peers and restarts, between network namespaces with Linux's default
//! limit on ICMP errors.
//!
//! Each scene mostly waits, so all run at once, each in its own process and pair of namespaces.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use aqueduct::{Config, Listener, Stream, TcpMode};
use aqueduct_secure::{PrivateKey, Security};
use aqueduct_testkit::tier;
use nix::sched::{CloneFlags, setns};

use crate::path_mtu::Link;
use crate::{reserve_machine, share_machine};

/// Names the scene or peer that a child process runs, and its mode.
const ROLE: &str = "AQUEDUCT_TEST_DEAD_PEER_ROLE";
const TEST: &str = "dead_peers::streams_outlast_firewalls_but_not_their_peers";
/// The address of host 0, where the scene runs.
const HERE: &str = "10.77.0.1:7000";
/// The address of host 1, where the peer runs.
const THERE: &str = "10.77.0.2:7000";

type Role = fn(&Mode);

const SCENES: [(&str, Role); 8] = [
    ("server_rejects", server_rejects),
    ("client_rejects", client_rejects),
    ("killed_client", killed_client),
    ("closed_port", closed_port),
    ("closed_ports_with_fallback", closed_ports_with_fallback),
    ("closed_port_after_silence", closed_port_after_silence),
    ("restarted_server", restarted_server),
    ("one_rejected_flow", one_rejected_flow),
];
const PEERS: [(&str, Role); 2] = [("echo", echo), ("pool", pool)];

#[test]
fn streams_outlast_firewalls_but_not_their_peers() {
    if let Ok(role) = env::var(ROLE) {
        let (name, mode) = role.split_once(' ').expect("a name and a mode");
        let role = SCENES.iter().chain(&PEERS).find(|it| it.0 == name);
        return role.expect("a known role").1(&Mode(mode.to_owned()));
    }
    // The full tier's thousand connections per scene need the whole machine.
    let is_full = tier(false, true);
    let _guard = (
        is_full.then(reserve_machine),
        (!is_full).then(share_machine),
    );
    if Command::new("nft").arg("--version").output().is_err() {
        return aqueduct_testkit::skip("`nft` is not installed");
    }
    if Link::new(1_500).is_none() {
        return;
    }
    let directory = tempfile::tempdir().expect("a directory");
    let key = directory.path().join("key");
    PrivateKey::generate()
        .expect("a key")
        .save(&key)
        .expect("a file");
    // With a thousand connections per scene, run one mode at a time.
    for modes in ["plain", key.to_str().expect("UTF-8")].chunks(tier(2, 1)) {
        let roles = modes
            .iter()
            .flat_map(|mode| SCENES.map(|it| format!("{} {mode}", it.0)));
        let children = Vec::from_iter(roles.map(|role| (spawn(&[], &role), role)));
        let failures = children.into_iter().filter_map(|(child, role)| {
            let output = child.wait_with_output().expect("a child");
            let stdout = String::from_utf8_lossy(&output.stdout);
            (!stdout.contains("ok. 1 passed")).then_some(role)
        });
        assert_eq!(Vec::from_iter(failures), [""; 0]);
    }
}

/// Streams in both directions survive 5 s of port-unreachable errors from the peer's address.
fn server_rejects(mode: &Mode) {
    survive_rejection(mode, 1, "input", Duration::from_secs(5));
}

/// Errors from any other address never end a stream, even beyond the unreachable timeout.
fn client_rejects(mode: &Mode) {
    survive_rejection(mode, 0, "output", Duration::from_secs(7));
}

#[expect(clippy::disallowed_methods, reason = "the rule expires in real time")]
fn survive_rejection(mode: &Mode, host: usize, hook: &str, duration: Duration) {
    let link = enter_link();
    let _server = Peer::start(&link, "echo", mode);
    let streams = connect(mode, THERE, 100);
    // Without the limit, every probe gets an error.
    let unlimited = "echo 0 >/proc/sys/net/ipv4/icmp_ratemask";
    let set = "nft 'table ip t { set rejected { type inet_proto; flags timeout; }; }'";
    let rule = reject(hook, "meta l4proto @rejected");
    shell(&link, host, &format!("{unlimited}; {set}; {rule}"));
    // The kernel ends the rejection, because a busy host may need over a second to start `nft`.
    let (start, seconds) = (Instant::now(), duration.as_secs());
    let begin = format!("nft 'add element ip t rejected {{ udp timeout {seconds}s }}'");
    shell(&link, host, &begin);
    for mut stream in &streams {
        stream.write_all(b"ping").expect("buffer space");
    }
    expect_ping(&streams[0]);
    assert!(start.elapsed() >= duration, "nothing was rejected");
    streams[1..].iter().for_each(expect_ping);
}

fn killed_client(mode: &Mode) {
    let link = enter_link();
    let config = mode.config().with_idle_probe(Some(Duration::from_secs(1)));
    // Without a chosen time, the server would also wait for the next probe of an idle client.
    let config = config.with_unreachable_timeout(Config::new().unreachable_timeout());
    let listener = Listener::bind_with(HERE, &config).expect("a free port");
    let accepting = thread::spawn(move || {
        let streams = listener.incoming().take(connections());
        streams.collect::<io::Result<Vec<_>>>().expect("streams")
    });
    let client = Peer::start(&link, "pool", mode);
    let streams = accepting.join().expect("no panic");
    drop(client);
    expect_resets(&streams, Duration::from_secs(15));
}

fn closed_port(mode: &Mode) {
    expect_refusals(mode.config());
}

fn closed_ports_with_fallback(mode: &Mode) {
    expect_refusals(mode.config().with_tcp(TcpMode::Fallback));
}

/// Only a further port of the connect gets the refusal, as happens when the host limits their rate.
fn closed_port_after_silence(mode: &Mode) {
    let link = enter_link();
    let rules =
        "udp dport 7000 numgen inc mod 1000 == 0 add @first { udp sport }; udp sport @first drop";
    let set = "set first { type inet_service; flags dynamic; }";
    let chain = format!("chain c {{ type filter hook input priority 0; {rules}; }}");
    shell(&link, 1, &format!("nft 'table ip t {{ {set}; {chain}; }}'"));
    let config = mode.config().with_connect_timeout(Duration::from_secs(10));
    let error = Stream::connect_with(THERE, &config).expect_err("a closed port");
    assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
}

fn expect_refusals(config: Config) {
    let _link = enter_link();
    let config = config.with_connect_timeout(Duration::from_secs(5));
    thread::scope(|scope| {
        let connect = || Stream::connect_with(THERE, &config).expect_err("a closed port");
        for attempt in Vec::from_iter((0..30).map(|_| scope.spawn(connect))) {
            let error = attempt.join().expect("no panic");
            assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
        }
    });
}

fn restarted_server(mode: &Mode) {
    let link = enter_link();
    let server = Peer::start(&link, "echo", mode);
    let streams = connect(mode, THERE, connections());
    drop(server);
    let _server = Peer::start(&link, "echo", mode);
    for mut stream in &streams {
        stream.write_all(b"ping").expect("buffer space");
    }
    let fresh = connect(mode, THERE, 1);
    expect_resets(&streams, Duration::from_secs(5));
    fresh.iter().for_each(ping);
}

/// Reports about one connection do not end the others, whose peer still responds.
fn one_rejected_flow(mode: &Mode) {
    let link = enter_link();
    let config = mode
        .config()
        .with_unreachable_timeout(Duration::from_secs(3));
    let listener = Listener::bind_with(HERE, &config).expect("a free port");
    let accepting = thread::spawn(move || {
        let streams = listener.incoming().take(connections());
        streams.collect::<io::Result<Vec<_>>>().expect("streams")
    });
    let _client = Peer::start(&link, "pool", mode);
    let streams = accepting.join().expect("no panic");
    let (mut rejected, others) = streams.split_first().expect("streams");
    let port = rejected.peer_addr().expect("an address").port();
    shell(&link, 1, &reject("input", &format!("udp dport {port}")));
    rejected.write_all(b"ping").expect("buffer space");
    expect_resets(&streams[..1], Duration::from_secs(10));
    assert!(others.iter().all(|it| it.failure().is_none()));
}

fn echo(mode: &Mode) {
    let listener = Listener::bind_with(THERE, &mode.config()).expect("a free port");
    println!("ready");
    for stream in listener.incoming().flatten() {
        thread::spawn(move || io::copy(&mut &stream, &mut &stream));
    }
}

fn pool(mode: &Mode) {
    // Without idle probes, the client does not notice a rejected flow and move away from it.
    let config = mode.config().with_idle_probe(None);
    let connect = |_| Stream::connect_with(HERE, &config).expect("a listener");
    let _streams = Vec::from_iter((0..connections()).map(connect));
    println!("ready");
    io::stdin().read_line(&mut String::new()).expect("a pipe");
}

fn connections() -> usize {
    tier(40, 1_000)
}

/// Either "plain", or the path of the key that both sides use.
struct Mode(String);

impl Mode {
    fn config(&self) -> Config {
        match self.0.as_str() {
            "plain" => Config::default(),
            path => {
                let key = PrivateKey::load(path).expect("a key file");
                Config::default().with_security(Security::new(&key, [key.public_key()]))
            }
        }
    }
}

/// A process on host 1. Dropping it kills the process.
struct Peer(Child);

impl Peer {
    fn start(link: &Link, name: &str, mode: &Mode) -> Self {
        let prefix = ["ip", "netns", "exec", link.name(1)];
        let mut child = spawn(&prefix, &format!("{name} {}", mode.0));
        let mut lines = BufReader::new(child.stdout.as_mut().expect("piped")).lines();
        assert!(lines.any(|line| line.expect("text").ends_with("ready")));
        Peer(child)
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.0.kill().expect("a child");
        self.0.wait().expect("a child");
    }
}

/// Runs this test again in another role, behind the command `prefix`.
fn spawn(prefix: &[&str], role: &str) -> Child {
    Command::new("sh")
        .args(["-c", "ulimit -n $(ulimit -Hn) && exec \"$@\"", "sh"])
        .args(prefix)
        .arg(env::current_exe().expect("this binary"))
        .args(["--exact", TEST, "--nocapture"])
        .env(ROLE, role)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("this binary runs")
}

/// Creates two hosts, and moves the calling thread to host 0.
fn enter_link() -> Link {
    let link = Link::new(1_500).expect("namespaces");
    link.change(0, "link set lo up");
    let namespace = File::open(format!("/run/netns/{}", link.name(0))).expect("a namespace");
    setns(namespace, CloneFlags::CLONE_NEWNET).expect("root");
    link
}

pub(crate) fn shell(link: &Link, host: usize, script: &str) {
    let arguments = ["netns", "exec", link.name(host), "sh", "-ec", script];
    let status = Command::new("ip").args(arguments).status();
    assert!(status.expect("`ip` is installed").success(), "{script}");
}

/// Returns the command that rejects the packets that `matching` selects.
fn reject(hook: &str, matching: &str) -> String {
    let chain = format!("chain c {{ type filter hook {hook} priority 0; {matching} reject; }}");
    format!("nft 'table ip t {{ {chain}; }}'")
}

fn connect(mode: &Mode, to: &str, count: usize) -> Vec<Stream> {
    let config = mode.config();
    let connect = |_| Stream::connect_with(to, &config).expect("a listener");
    let streams = Vec::from_iter((0..count).map(connect));
    streams.iter().for_each(ping);
    streams
}

fn ping(mut stream: &Stream) {
    stream.write_all(b"ping").expect("buffer space");
    expect_ping(stream);
}

fn expect_ping(mut stream: &Stream) {
    let (mut got, timeout) = ([0; 4], Some(Duration::from_secs(20)));
    stream.set_read_timeout(timeout).expect("a valid timeout");
    stream.read_exact(&mut got).expect("an echo");
    assert_eq!(&got, b"ping");
}

fn read_error(mut stream: &Stream, timeout: Duration) -> ErrorKind {
    stream.set_read_timeout(Some(timeout)).expect("not zero");
    stream.read(&mut [0]).expect_err("no data").kind()
}

/// Checks that every stream is reset within `timeout`. All of them wait at once.
fn expect_resets(streams: &[Stream], timeout: Duration) {
    thread::scope(|scope| {
        let readers = streams
            .iter()
            .map(|it| scope.spawn(move || read_error(it, timeout)));
        let errors = Vec::from_iter(readers)
            .into_iter()
            .map(|it| it.join().expect("no panic"));
        let others = Vec::from_iter(errors.filter(|it| *it != ErrorKind::ConnectionReset));
        assert_eq!(others, []);
    });
}
