//! Tests path MTU discovery between two network namespaces that are joined by a veth pair.
//!
//! The tests need root and `ip`, and otherwise print SKIPPED with the reason. Each child
//! process is another instance of this test binary, running inside a namespace.

use std::env;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aqueduct::{Listener, Stream};
use aqueduct_testkit::wait::{assert_bytes, bytes, bytes_from, each_ip, eventually};
use aqueduct_testkit::{skip, tier};

use crate::share_machine;

/// The environment variables that give the child its role and the server's address.
const ROLE: &str = "AQUEDUCT_TEST_PATH_ROLE";
const PEER: &str = "AQUEDUCT_TEST_PATH_PEER";
/// The environment variable with the discovery results that the writer waits for, in the format of
/// [`Path::to_text`]. It is empty if the test expects none.
const EXPECTED: &str = "AQUEDUCT_TEST_PATH_FINDS";
/// Until discovery finishes, the writer sends up to `CHUNKS_MAX` extra chunks of this size.
const CHUNK: usize = 256 << 10;
const CHUNKS_MAX: usize = 1_024;

/// Returns the size of a transfer in bytes, without extra chunks.
fn transfer_len() -> usize {
    tier(6 << 20, 24 << 20)
}

/// The expected result of discovery: the largest UDP payload that the path carries, and the number
/// of black holes detected so far.
#[derive(Clone, Copy)]
struct Path {
    payload_max: u32,
    holes: u64,
}

impl Path {
    /// Returns true if the discovered payload `size` is within 16 bytes of the expected one, and
    /// `holes` is the expected number of black holes.
    fn is_found(self, size: u16, holes: u64) -> bool {
        let least = self.payload_max - 15;
        (least..=self.payload_max).contains(&size.into()) && holes == self.holes
    }

    /// Encodes `paths` for the child's environment.
    fn to_text(paths: &[Path]) -> String {
        let words = paths
            .iter()
            .map(|it| format!("{},{}", it.payload_max, it.holes));
        words.collect::<Vec<_>>().join(" ")
    }

    fn from_text(text: &str) -> Vec<Path> {
        let number = |word: &str| word.parse::<u32>().expect("a number");
        let words = text.split_whitespace().filter_map(|it| it.split_once(','));
        let paths = words.map(|(payload_max, holes)| Path {
            payload_max: number(payload_max),
            holes: number(holes).into(),
        });
        paths.collect()
    }
}

/// The entry point of a child process. Does nothing when run as an ordinary test.
#[test]
fn child() {
    let Ok(role) = env::var(ROLE) else { return };
    let peer: SocketAddr = env::var(PEER)
        .expect("set with the role")
        .parse()
        .expect("an address");
    match role.as_str() {
        "reads" => read(peer),
        "writes" => write(peer),
        "gives" => serve_download(peer),
        "takes" => take(peer),
        other => panic!("no such role: {other}"),
    }
    // The writer stays to acknowledge the reader's FIN. `Child::wait` closes its stdin.
    std::io::stdin().lines().for_each(drop);
}

/// Accepts one stream, reads it to EOF, and checks every byte.
fn read(at: SocketAddr) {
    let listener = Listener::bind(at).expect("a free port");
    println!("listening");
    let (mut stream, _) = listener.accept().expect("a connection");
    let mut got = Vec::new();
    stream.read_to_end(&mut got).expect("a clean EOF");
    assert_bytes(9, &got);
    println!("complete {}", got.len());
}

/// Uploads in two halves. Each half continues with extra data until path MTU discovery reaches the
/// expected result. After each half, prints the path MTU and waits for a line on stdin.
fn write(to: SocketAddr) {
    let expected = Path::from_text(&env::var(EXPECTED).unwrap_or_default());
    let mut stream = Stream::connect(to).expect("a listener");
    let mut written = 0;
    for half in 0..2 {
        write_chunk(&mut stream, &mut written, transfer_len() / 2);
        if let Some(path) = expected.get(half) {
            let found = (0..CHUNKS_MAX).any(|_| {
                let info = stream.info();
                let is_found = path.is_found(info.path_mtu, info.black_holes);
                if !is_found {
                    write_chunk(&mut stream, &mut written, CHUNK);
                }
                is_found
            });
            println!("found: {found}, after {written} bytes");
        }
        let info = stream.info();
        println!("mtu {} holes {}", info.path_mtu, info.black_holes);
        let mut line = String::new();
        std::io::stdin().read_line(&mut line).expect("the parent");
    }
    let delivered = stream.close(Duration::from_secs(30));
    println!("delivered {} of {written}", delivered.is_ok());
}

/// Writes the next `len` bytes of the test pattern.
fn write_chunk(stream: &mut Stream, written: &mut usize, len: usize) {
    let chunk = bytes_from(9, *written as u64, len);
    stream.write_all(&chunk).expect("open");
    *written += len;
}

/// Accepts one stream and writes the test pattern to it.
fn serve_download(at: SocketAddr) {
    let listener = Listener::bind(at).expect("a free port");
    println!("listening");
    let (mut stream, _) = listener.accept().expect("a connection");
    stream.write_all(&bytes(9, transfer_len())).expect("open");
    let delivered = stream.close(Duration::from_secs(30));
    println!("delivered {}", delivered.is_ok());
}

/// Downloads without ever writing. Prints a line after the first quarter, and checks every byte at
/// the end.
fn take(from: SocketAddr) {
    let mut stream = Stream::connect(from).expect("a listener");
    let mut got = vec![0; transfer_len() / 4];
    stream.read_exact(&mut got).expect("open");
    println!("a quarter");
    stream.read_to_end(&mut got).expect("a clean EOF");
    assert_eq!(got.len(), transfer_len());
    assert_bytes(9, &got);
    println!("complete");
}

fn run(program: &str, words: &str) -> std::io::Result<Output> {
    Command::new(program)
        .args(words.split_whitespace())
        .output()
}

/// Two network namespaces joined by a veth pair. Host 0 has the addresses 10.77.0.1 and fd77::1,
/// and host 1 has 10.77.0.2 and fd77::2.
pub(crate) struct Link {
    names: [String; 2],
}

impl Link {
    /// Creates a link with the given interface MTU. Returns `None`, and reports the test as
    /// skipped, if the system does not allow it.
    pub(crate) fn new(mtu: u32) -> Option<Link> {
        static LINKS: AtomicUsize = AtomicUsize::new(0);
        let number = LINKS.fetch_add(1, Ordering::Relaxed);
        let names = [1, 2].map(|host| format!("aq{}n{number}h{host}", std::process::id()));
        let link = Link { names };
        let [a, b] = link.names.clone();
        for name in [&a, &b] {
            let made = run("ip", &format!("netns add {name}"));
            let made = made.map_err(|error| error.to_string());
            let reason = match made {
                Ok(output) if output.status.success() => continue,
                Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
                Err(error) => error,
            };
            skip(format_args!(
                "no network namespace can be made here ({reason})"
            ));
            return None;
        }
        let pair = format!("link add v netns {a} type veth peer name v netns {b}");
        if !run("ip", &pair).is_ok_and(|output| output.status.success()) {
            skip("no virtual Ethernet devices can be made here");
            return None;
        }
        for (host, name) in [(1, &a), (2, &b)] {
            link.ip(name, &format!("addr add 10.77.0.{host}/24 dev v"));
            link.ip(name, &format!("addr add fd77::{host}/64 dev v nodad"));
            // Limit GSO to one segment, because a veth device forwards a whole batch regardless of
            // its MTU.
            link.ip(name, &format!("link set v mtu {mtu} gso_max_segs 1 up"));
        }
        Some(link)
    }

    /// Returns the namespace of one side.
    pub(crate) fn name(&self, host: usize) -> &str {
        &self.names[host]
    }

    /// Runs `ip` with the arguments `words` in the namespace of `host`.
    pub(crate) fn change(&self, host: usize, words: &str) {
        self.ip(&self.names[host], words);
    }

    fn ip(&self, name: &str, words: &str) {
        let output = run("ip", &format!("-n {name} {words}")).expect("`ip` is installed");
        assert!(output.status.success(), "{words}: {output:?}");
    }

    /// Limits the send rate of `host` to 40 Mbit/s. Returns false if `tc` fails.
    fn slow_down(&self, host: usize) -> bool {
        let name = &self.names[host];
        let shape = "tc qdisc add dev v root tbf rate 40mbit burst 16k latency 30ms";
        run("ip", &format!("netns exec {name} {shape}")).is_ok_and(|output| output.status.success())
    }

    /// Sets the MTU of one side.
    fn set_mtu(&self, host: usize, mtu: u32) {
        self.ip(&self.names[host], &format!("link set v mtu {mtu}"));
    }

    fn spawn(
        &self,
        host: usize,
        role: &str,
        peer: &str,
        expected: &[Path],
    ) -> (Child, BufReader<std::process::ChildStdout>) {
        let this = env::current_exe().expect("this binary");
        // `timeout` kills a hung child, so that the test cannot hang.
        let mut child = Command::new("timeout")
            .args(["50", "ip", "netns", "exec", &self.names[host]])
            .arg(this)
            .args([
                "--exact",
                "path_mtu::child",
                "--nocapture",
                "--test-threads=1",
            ])
            .env(ROLE, role)
            .env(PEER, peer)
            .env(EXPECTED, Path::to_text(expected))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("this binary runs");
        let stdout = BufReader::new(child.stdout.take().expect("piped"));
        (child, stdout)
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        for name in &self.names {
            let _ = run("ip", &format!("netns del {name}"));
        }
    }
}

/// Reads lines until one contains `word`, and returns the rest of that line.
fn read_line_after(stdout: &mut impl BufRead, word: &str) -> String {
    let mut line = String::new();
    while stdout.read_line(&mut line).expect("text") > 0 {
        if let Some((_, rest)) = line.split_once(word) {
            return rest.trim().to_owned();
        }
        line.clear();
    }
    panic!("the child exited without printing {word:?}");
}

/// Uploads from host 0 to the address `to` on host 1, and calls `between` after the first half.
/// That half lasts until discovery has found the link's MTU, which must be 1,500 bytes.
/// Returns the path MTU after each half, and the total number of black holes detected.
pub(crate) fn transfer(link: &Link, to: &str, between: impl FnOnce(&Link)) -> ([u32; 2], u32) {
    let is_v4 = to.parse::<SocketAddr>().expect("an address").is_ipv4();
    let path = Path {
        payload_max: if is_v4 { 1_472 } else { 1_452 },
        holes: 0,
    };
    search(link, to, &[path], between)
}

/// Uploads in two halves and calls `between` after the first, as [`transfer`] does. Each half
/// continues with extra data until path MTU discovery reaches the expected result.
fn search(
    link: &Link,
    to: &str,
    expected: &[Path],
    between: impl FnOnce(&Link),
) -> ([u32; 2], u32) {
    let (mut reader, mut reader_stdout) = link.spawn(1, "reads", to, &[]);
    read_line_after(&mut reader_stdout, "listening");
    let (mut writer, mut stdout) = link.spawn(0, "writes", to, expected);
    let stdin = writer.stdin.as_mut().expect("piped");
    let mut sizes = [0; 2];
    let (mut holes, mut between) = (0, Some(between));
    for size in &mut sizes {
        let words = read_line_after(&mut stdout, "mtu ");
        let (found, rest) = words.split_once(" holes ").expect("both");
        (*size, holes) = (
            found.parse().expect("a number"),
            rest.parse().expect("a number"),
        );
        if let Some(between) = between.take() {
            between(link);
        }
        stdin.write_all(b"on\n").expect("the child reads");
    }
    let delivered = read_line_after(&mut stdout, "delivered ");
    let complete = read_line_after(&mut reader_stdout, "complete ");
    assert_eq!(delivered, format!("true of {complete}"));
    assert!(reader.wait().expect("the process exits").success());
    assert!(writer.wait().expect("the process exits").success());
    (sizes, holes)
}

/// Downloads from the address `from` on host 1 to host 0, at a limited rate so that `between` runs
/// mid-transfer. Returns false if the rate cannot be limited.
pub(crate) fn download(link: &Link, from: &str, between: impl FnOnce(&Link)) -> bool {
    if !link.slow_down(1) {
        skip("no rate can be set here");
        return false;
    }
    let (mut writer, mut writer_stdout) = link.spawn(1, "gives", from, &[]);
    read_line_after(&mut writer_stdout, "listening");
    let (mut reader, mut reader_stdout) = link.spawn(0, "takes", from, &[]);
    read_line_after(&mut reader_stdout, "a quarter");
    between(link);
    read_line_after(&mut reader_stdout, "complete");
    assert_eq!(read_line_after(&mut writer_stdout, "delivered "), "true");
    assert!(reader.wait().expect("the process exits").success());
    assert!(writer.wait().expect("the process exits").success());
    true
}

/// Asserts that `found` is at most `payload_max`, and less than 16 bytes below it.
fn assert_found(found: u32, payload_max: u32) {
    assert!(
        (payload_max - 15..=payload_max).contains(&found),
        "{found} of {payload_max}"
    );
}

#[test]
fn discovery_finds_the_interface_mtu() {
    let _shared = share_machine();
    // Other tests cover 1,500 bytes in the quick tier.
    for mtu in tier(vec![1_280, 9_000], vec![1_280, 1_500, 9_000]) {
        let Some(link) = Link::new(mtu) else { return };
        for (to, headers) in [("10.77.0.2:700", 28), ("[fd77::2]:700", 48)] {
            let path = Path {
                payload_max: mtu - headers,
                holes: 0,
            };
            let (sizes, holes) = search(&link, to, &[path, path], |_| {});
            println!("{mtu}, {to}: {sizes:?}");
            assert_found(sizes[0], mtu - headers);
            assert_found(sizes[1], mtu - headers);
            assert_eq!(holes, 0);
        }
    }
}

/// The MTU of the local interface shrinks, so sends fail with `EMSGSIZE`. This must count neither
/// as a black hole nor as a fatal error.
#[test]
fn transfer_adapts_to_a_smaller_local_mtu() {
    let _shared = share_machine();
    let Some(link) = Link::new(9_000) else { return };
    let expected = [(8_972, 0), (1_372, 0)].map(|(payload_max, holes)| Path { payload_max, holes });
    let (sizes, holes) = search(&link, "10.77.0.2:700", &expected, |link| {
        link.set_mtu(0, 1_400);
    });
    println!("{sizes:?}");
    assert_found(sizes[0], 8_972);
    assert_found(sizes[1], 1_372);
    assert_eq!(holes, 0);
}

/// The peer's interface drops oversized packets without sending an ICMP error.
#[test]
fn mtu_black_hole_falls_back_to_small_datagrams() {
    let _shared = share_machine();
    let Some(link) = Link::new(1_500) else { return };
    let expected = [(1_472, 0), (1_200, 1)].map(|(payload_max, holes)| Path { payload_max, holes });
    let (sizes, holes) = search(&link, "10.77.0.2:700", &expected, |link| {
        link.set_mtu(1, 1_280);
    });
    println!("{sizes:?}");
    assert_found(sizes[0], 1_472);
    assert_eq!((sizes[1], holes), (1_200, 1));
}

#[test]
fn discovery_finds_the_loopback_mtu() {
    each_ip(|addr| {
        let listener = Listener::bind(addr).expect("a free port");
        let client = Stream::connect(listener.local_addr().expect("bound")).expect("open");
        let (mut server, _) = listener.accept().expect("a connection");
        let reader = std::thread::spawn(move || std::io::copy(&mut server, &mut std::io::sink()));
        // The last step of discovery needs queued data and a low RTT, so it may take a while on a
        // busy machine.
        let (block, written) = (bytes(1, 1 << 20), std::cell::Cell::new(0_u64));
        eventually("the path MTU is discovered", || {
            (&client).write_all(&block).expect("open");
            written.set(written.get() + (1 << 20));
            client.info().path_mtu == 65_487
        });
        drop(client);
        assert_eq!(
            reader.join().expect("no panic").expect("a clean EOF"),
            written.get()
        );
    });
}
