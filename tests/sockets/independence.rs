//! A healthy client beside a crowd in trouble, which shares the server's socket and event loop.
//!
//! The crowd's trouble lasts until the scene ends. So a request that completes has not waited for the
//! crowd, and no time needs to be measured.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, thread};

use aqueduct::{Endpoint, EndpointConfig, Listener, Stream};
use aqueduct_testkit::random::Random;
use aqueduct_testkit::wait::{assert_bytes, bytes, eventually};
use aqueduct_testkit::{in_seed_set, skip, tier};
use nix::sched::{CloneFlags, setns};

use crate::dead_peers::shell;
use crate::path_mtu::Link;
use crate::share_machine;

/// Gives a child process its subnet, its number of hosts, and whether they read.
const GROUP: &str = "AQUEDUCT_TEST_CROWD_GROUP";
const TEST: &str = "independence::healthy_client_does_not_wait_for_a_crowd";
const PORT: u16 = 7_000;
const TIMEOUT: Duration = Duration::from_secs(20);
/// The default of `net.core.wmem_max` on many kernels. Linux doubles it for its accounting.
const STOCK_BUFFER: usize = 212_992;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Trouble {
    Slow,
    Absent,
    Paused,
    Killed,
    Lossy,
    NotReading,
}

#[test]
fn healthy_client_does_not_wait_for_a_crowd() {
    use Trouble::*;
    if let Ok(group) = env::var(GROUP) {
        return run_group(&group);
    }
    for seed in (0..tier(2, 16)).map(in_seed_set) {
        let mut random = Random::new(seed);
        // These two fill the socket's send buffer.
        let mut groups = vec![([Slow, Absent][seed as usize % 2], 90 + random.below(20))];
        for trouble in [Slow, Absent, Paused, Killed, Lossy, NotReading] {
            if trouble != groups[0].0 && random.happens(0.6) {
                groups.push((trouble, 1 + random.below(20)));
            }
        }
        let buffer = [STOCK_BUFFER, 8 << 20][random.below(2)];
        println!("{groups:?}, with a buffer of {buffer}");
        at_server(|link| serve_crowd(link, &groups, buffer, &mut random));
    }
}

fn serve_crowd(link: &Link, groups: &[(Trouble, usize)], buffer: usize, random: &mut Random) {
    let (server, client) = (bind(PORT, buffer), bind(PORT + 1, buffer));
    let listeners = [&server, &client].map(|it| it.listen().expect("an open endpoint"));
    let inward = || open(&client, &listeners[0]);
    let outward = || open(&server, &listeners[1]);
    let earlier = [inward(), outward()];
    let groups = (groups.iter().zip(1..)).map(|(&(trouble, hosts), subnet)| {
        Group::start(link, &listeners[0], trouble, subnet, hosts)
    });
    let mut groups = Vec::from_iter(groups);
    groups.iter_mut().for_each(|it| it.begin_trouble(link));
    for mut stream in groups.iter().flat_map(|it| &it.streams) {
        assert!(stream.write(&[0; 64 << 10]).is_ok_and(|len| len > 0));
    }
    eventually("the crowd fills the send buffer", || {
        queued()[0] >= 2 * buffer.min(STOCK_BUFFER)
    });
    for len in [1, 1 + random.below(5_000), 1_000_000] {
        for [one, other] in earlier.iter().chain(&[inward(), outward()]) {
            let seed = random.next();
            pass(one, other, seed, len);
            pass(other, one, seed, len);
        }
    }
    assert!(queued()[0] >= STOCK_BUFFER, "the trouble has ended early");
}

/// The reserve is for bystanders, and must not lengthen the queue of the sender that causes it.
#[test]
fn lone_sender_queues_one_send_buffer_on_a_slow_device() {
    const BUFFER: usize = 32 << 10;
    at_server(|link| {
        let listener = bind(PORT, BUFFER).listen().expect("an open endpoint");
        let mut group = Group::start(link, &listener, Trouble::Slow, 1, 1);
        let data = bytes(1, 4 << 20);
        (&group.streams[0]).write_all(&data).expect("a reader");
        let delivered = group.streams[0].wait_delivered(aqueduct::Delivered::Acked, TIMEOUT);
        delivered.expect("a reader");
        group.begin_trouble(link);
        let mut stream = &group.streams[0];
        stream.set_nonblocking(true).expect("an open stream");
        eventually("the sender has been delayed for seconds", || {
            let _ = stream.write(&data);
            stream.info().oldest_unacked >= Some(Duration::from_secs(2))
        });
        let queued = queued();
        println!("{queued:?}");
        assert!(queued[0] >= 2 * BUFFER);
        // The reserve has at most the probes, and what a sender that is not yet delayed may send.
        assert!(queued[1..].iter().sum::<usize>() < 200_000);
    });
}

/// Runs `scene` on a thread in the server's namespace.
fn at_server(scene: impl FnOnce(&Link) + Send) {
    let _shared = share_machine();
    if Command::new("nft").arg("--version").output().is_err() {
        return skip("`nft` is not installed");
    }
    let Some(link) = Link::new(1_500) else { return };
    link.change(0, "link set lo up");
    link.change(1, "link set lo up");
    let namespace = File::open(format!("/run/netns/{}", link.name(0))).expect("a namespace");
    thread::scope(|scope| {
        scope.spawn(|| {
            setns(namespace, CloneFlags::CLONE_NEWNET).expect("root");
            scene(&link);
        });
    });
}

fn bind(port: u16, buffer: usize) -> Endpoint {
    let config = EndpointConfig::new().with_socket_buffer(buffer);
    let builder = Endpoint::builder().endpoint_config(config);
    builder.bind(("0.0.0.0", port)).expect("a free port")
}

/// Opens a connection over loopback, and returns both ends.
fn open(from: &Endpoint, to: &Listener) -> [Stream; 2] {
    let port = to.local_addr().expect("an address").port();
    let stream = from.connect(("127.0.0.1", port)).expect("a handshake");
    [stream, to.accept().expect("a connection").0]
}

fn pass(mut from: &Stream, mut to: &Stream, seed: u64, len: usize) {
    let mut received = vec![0; len];
    from.set_write_timeout(Some(TIMEOUT)).expect("not zero");
    to.set_read_timeout(Some(TIMEOUT)).expect("not zero");
    thread::scope(|scope| {
        scope.spawn(move || from.write_all(&bytes(seed, len)).expect("no wait"));
        to.read_exact(&mut received).expect("no wait");
    });
    assert_bytes(seed, &received);
}

/// Returns the bytes that the kernel holds for each socket of the server, the oldest socket first.
fn queued() -> Vec<usize> {
    let table = fs::read_to_string("/proc/thread-self/net/udp").expect("Linux");
    let rows = table
        .lines()
        .map(|it| Vec::from_iter(it.split_whitespace()));
    let rows = rows.filter(|row| row[1].ends_with(&format!(":{PORT:04X}")));
    let mut queued = Vec::from_iter(
        rows.map(|row| usize::from_str_radix(&row[4][..8], 16).expect("the column `tx_queue`")),
    );
    // The kernel lists the newest IPv4 socket first.
    queued.reverse();
    queued
}

/// The hosts of one subnet, which run in one process behind an interface of their own.
struct Group {
    trouble: Trouble,
    device: String,
    process: Child,
    /// The server's ends of their connections.
    streams: Vec<Stream>,
}

impl Group {
    fn start(link: &Link, listener: &Listener, trouble: Trouble, subnet: u8, hosts: usize) -> Self {
        let (device, other) = (format!("crowd{subnet}"), link.name(1));
        let pair = format!("ip link add {device} type veth peer name {device} netns {other}");
        let up = |host| {
            format!("ip addr add 10.78.{subnet}.{host}/24 dev {device}; ip link set {device} up")
        };
        shell(link, 0, &format!("{pair}; {}", up(1)));
        let addresses = format!("ip route add local 10.78.{subnet}.128/25 dev lo");
        shell(link, 1, &format!("{}; {addresses}", up(2)));
        let reads = u8::from(trouble != Trouble::NotReading);
        let mut process = Command::new("ip")
            .args(["netns", "exec", other])
            .arg(env::current_exe().expect("this binary"))
            .args(["--exact", TEST, "--nocapture"])
            .env(GROUP, format!("{subnet} {hosts} {reads}"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("this binary runs");
        let mut lines = BufReader::new(process.stdout.as_mut().expect("piped")).lines();
        assert!(lines.any(|line| line.expect("text").ends_with("ready")));
        let streams = listener.incoming().take(hosts);
        Group {
            trouble,
            device,
            process,
            streams: io::Result::from_iter(streams).expect("connections"),
        }
    }

    fn begin_trouble(&mut self, link: &Link) {
        let (device, process) = (&self.device, self.process.id());
        let (host, script) = match self.trouble {
            Trouble::Slow => {
                let shape = "tbf rate 8kbit burst 2k limit 100m";
                (0, format!("tc qdisc add dev {device} root {shape}"))
            }
            Trouble::Absent => {
                shell(
                    link,
                    1,
                    &format!("ip link set {device} arp off; ip route flush dev {device}"),
                );
                // Each packet then waits for ARP until the scene has ended.
                let wait = format!("ip ntable change name arp_cache dev {device} retrans 300000");
                (0, format!("{wait}; ip neigh flush dev {device}"))
            }
            Trouble::Paused => (1, format!("kill -STOP {process}")),
            Trouble::Killed => (1, format!("kill -KILL {process}")),
            Trouble::Lossy => {
                let rule = format!("iif {device} numgen random mod 10 < 3 drop");
                let chain = format!("chain c {{ type filter hook input priority 0; {rule}; }}");
                (1, format!("nft 'table ip t {{ {chain}; }}'"))
            }
            Trouble::NotReading => return,
        };
        shell(link, host, &script);
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.streams.iter().for_each(|it| it.abort(0));
        self.process.kill().expect("a child");
        self.process.wait().expect("a child");
    }
}

fn run_group(group: &str) {
    let numbers = Vec::from_iter(
        group
            .split(' ')
            .map(|it| it.parse::<u8>().expect("a number")),
    );
    let (subnet, hosts, reads) = (numbers[0], numbers[1], numbers[2] == 1);
    let connect = |host: u8| {
        let endpoint = Endpoint::bind(format!("10.78.{subnet}.{}:0", 128 + host));
        let stream = (endpoint.expect("an address")).connect(format!("10.78.{subnet}.1:{PORT}"));
        let mut stream = stream.expect("a listener");
        if !reads {
            return Some(stream);
        }
        thread::spawn(move || io::copy(&mut stream, &mut io::sink()));
        None
    };
    let _unread = Vec::from_iter((0..hosts).map(connect));
    println!("ready");
    io::stdin().read_line(&mut String::new()).expect("a pipe");
}
