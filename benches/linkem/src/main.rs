//! Runs two commands in two network namespaces joined by an emulated link. See README.md.

mod ns;
mod tool;

use linkem::link::{Config, Fade, Link};
use ns::Ns;
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering::SeqCst};
use std::sync::{mpsc, Arc};
use std::time::{Duration, Instant};

const HELP: &str = "\
usage: linkem [options] -- SERVER-CMD [args] :: CLIENT-CMD [args]

The server command runs in namespace A (10.88.0.1, fd88::1), the client command in namespace B
(10.88.0.2, fd88::2). When the client ends, the server is ended too. The exit code is the client's
(124: over --limit; 125: over --late-max; 130: interrupted; or the server's, when it failed by itself and the client did not).

link, both directions (or one: --down-X for A to B, --up-X for B to A):
  --rate R            bit rate: 100mbit, 1gbit, 500kbit, or bits per second; without it, unlimited
  --capacity FILE     recorded capacity instead of --rate: each line is a time in ms at which 1500 bytes may leave
  --delays FILE       recorded one-way delay, added to --delay: each line is the delay in ms for 10 ms
  --delay T           one-way delay: 20ms, 500us, 1s
  --jitter T          uniform extra delay 0..T, order kept
  --loss P            loss: 0.01 or 1%
  --loss-burst N      mean length of a loss burst (default 1: independent)
  --queue Q           bottleneck queue: 250kb, 64kib, bytes, or 1.5bdp (of rate x both delays); default 1bdp, at least 30kb
  --reorder P         fraction of packets held back by --reorder-by T (default 5ms)
  --duplicate P       fraction delivered twice
  --corrupt P         fraction with payload words exchanged (passes the UDP and TCP checksums!)
  --blackout AT+LEN   drop all from AT for LEN after the start (repeatable: 5s+2s)
  --fade AT+LEN:P     also lose the fraction P from AT for LEN after the start: 8s+5s:60%
run:
  --skip T            start this far into the recordings, which repeat (at most a day)
  --seed N            random seed (default 1); same seed, same fate for packet number n of a direction
  --mtu N             default 1500
  --wait T            pause between server and client (default 0.3s)
  --limit T           end both after this (default 120s)
  --drain T           after the client's end, let the server end by itself for so long (default 0)
  --late-max T        fail if the emulator delivers a packet later than this, or drops one unread
  --sysctl K=V        set in both namespaces (repeatable: net.ipv4.tcp_congestion_control=bbr)
  --pcap FILE         packets as delivered, both directions
  --json              link statistics as one JSON line on stdout (else as text on stderr)
  --quiet             no statistics
  --no-rt             do not run the link thread with real-time priority
  --no-hot            do not keep the processors awake (see README, Precision)
$LINKEM_OPTIONS holds further options, separated by spaces
times without a unit are seconds, sizes are bytes, rates are bits per second";

fn usage(msg: &str) -> ! {
    eprintln!("linkem: {msg}\n\n{HELP}");
    std::process::exit(2)
}

/// Parses a number followed by one of `units`, ignoring case.
pub fn parse_unit(s: &str, units: &[(&str, f64)]) -> Option<f64> {
    let s = s.trim().to_ascii_lowercase();
    let at = s
        .find(|c: char| !(c.is_ascii_digit() || c == '.'))
        .unwrap_or(s.len());
    let n: f64 = s[..at].parse().ok()?;
    let u = s[at..].trim();
    units.iter().find(|(k, _)| *k == u).map(|(_, f)| n * f)
}
const TIME: &[(&str, f64)] = &[("", 1e9), ("s", 1e9), ("ms", 1e6), ("us", 1e3), ("ns", 1.0)];
const RATE: &[(&str, f64)] = &[
    ("", 1.0),
    ("bit", 1.0),
    ("kbit", 1e3),
    ("mbit", 1e6),
    ("gbit", 1e9),
];
const SIZE: &[(&str, f64)] = &[
    ("", 1.0),
    ("b", 1.0),
    ("kb", 1e3),
    ("mb", 1e6),
    ("kib", 1024.0),
    ("mib", 1048576.0),
];
const FRAC: &[(&str, f64)] = &[("", 1.0), ("%", 0.01)];

/// Parses `AT+LEN` into a start and an end in ns.
fn parse_period(s: &str) -> Option<(u64, u64)> {
    let (at, len) = s.split_once('+')?;
    let (at, len) = (parse_unit(at, TIME)?, parse_unit(len, TIME)?);
    Some((at as u64, (at + len) as u64))
}

/// Parses `AT+LEN:P`.
fn parse_fade(s: &str) -> Option<Fade> {
    let (period, loss) = s.split_once(':')?;
    let (start, end) = parse_period(period)?;
    Some(Fade {
        period: start..end,
        loss: parse_unit(loss, FRAC).filter(|loss| *loss <= 1.0)?,
    })
}

struct Opts {
    one: HashMap<String, String>,
    many: Vec<(String, String)>,
    server: Vec<String>,
    client: Vec<String>,
}

fn parse_args() -> Opts {
    const FLAGS: &[&str] = &["json", "quiet", "no-rt", "no-hot"];
    const LINK: &[&str] = &[
        "rate",
        "capacity",
        "delays",
        "delay",
        "jitter",
        "loss",
        "loss-burst",
        "queue",
        "reorder",
        "reorder-by",
        "duplicate",
        "corrupt",
        "fade",
    ];
    const RUN: &[&str] = &[
        "skip", "seed", "mtu", "wait", "limit", "drain", "pcap", "late-max",
    ];
    let mut o = Opts {
        one: HashMap::new(),
        many: vec![],
        server: vec![],
        client: vec![],
    };
    let inherited = std::env::var("LINKEM_OPTIONS").unwrap_or_default();
    let mut it = inherited
        .split_whitespace()
        .map(String::from)
        .chain(std::env::args().skip(1));
    loop {
        let Some(a) = it.next() else {
            usage("no commands: use -- SERVER-CMD :: CLIENT-CMD")
        };
        if a == "--" {
            break;
        }
        if a == "--help" || a == "-h" {
            println!("{HELP}");
            std::process::exit(0);
        }
        let Some(k) = a.strip_prefix("--") else {
            usage(&format!("unexpected argument {a:?}"))
        };
        let (k, inline) = match k.split_once('=') {
            Some((k, v)) => (k.to_string(), Some(v.to_string())),
            None => (k.to_string(), None),
        };
        if FLAGS.contains(&k.as_str()) {
            o.one.insert(k, "1".into());
            continue;
        }
        let base = k
            .strip_prefix("up-")
            .or(k.strip_prefix("down-"))
            .unwrap_or(&k);
        let repeat = base == "blackout" || k == "sysctl";
        if !repeat && !LINK.contains(&base) && !RUN.contains(&k.as_str()) {
            usage(&format!("unknown option --{k}"));
        }
        let Some(v) = inline.or_else(|| it.next()) else {
            usage(&format!("--{k} needs a value"))
        };
        if repeat {
            o.many.push((k, v));
        } else {
            o.one.insert(k, v);
        }
    }
    let rest: Vec<String> = it.collect();
    let Some(at) = rest.iter().position(|x| x == "::") else {
        usage("no :: between the server and the client command")
    };
    o.server = rest[..at].to_vec();
    o.client = rest[at + 1..].to_vec();
    if o.server.is_empty() || o.client.is_empty() {
        usage("empty command");
    }
    o
}

impl Opts {
    fn val(&self, k: &str, units: &[(&str, f64)], d: f64) -> f64 {
        match self.one.get(k) {
            None => d,
            Some(s) => parse_unit(s, units)
                .unwrap_or_else(|| usage(&format!("bad value for --{k}: {s:?}"))),
        }
    }
    fn dir(&self, dir: &str, k: &str) -> Option<(String, String)> {
        for key in [format!("{dir}-{k}"), k.to_string()] {
            if let Some(v) = self.one.get(&key) {
                return Some((key, v.clone()));
            }
        }
        None
    }
    /// Loads the recording that option `k` names for a direction.
    fn recording<T: FromStr<Err = String>>(&self, dir: &str, k: &str) -> Option<T> {
        let (key, file) = self.dir(dir, k)?;
        let text = std::fs::read_to_string(&file).map_err(|e| e.to_string());
        let parsed = text.and_then(|text| text.parse());
        Some(parsed.unwrap_or_else(|e| usage(&format!("--{key} {file:?}: {e}"))))
    }
    /// Rejects options that have no meaning together with a recording.
    fn check_recordings(&self, dir: &str) {
        let has = |k| self.dir(dir, k).is_some();
        if has("capacity") && has("rate") {
            usage(&format!(
                "the {dir} direction has both --rate and --capacity"
            ));
        }
        let rtt_varies = self.one.keys().any(|k| k.ends_with("delays"));
        let bytes = self.dir(dir, "queue").and_then(|q| parse_unit(&q.1, SIZE));
        if (has("capacity") || has("rate") && rtt_varies) && bytes.is_none() {
            usage("a recorded link has no fixed bandwidth-delay product: give --queue in bytes");
        }
        if self.val("skip", TIME, 0.0) > linkem::recording::MAX_MS * 1e6 {
            usage("--skip must be at most a day");
        }
    }
    fn config(&self, dir: &str) -> Config {
        let get = |k: &str, units: &[(&str, f64)], d: f64| match self.dir(dir, k) {
            None => d,
            Some((key, v)) => parse_unit(&v, units)
                .unwrap_or_else(|| usage(&format!("bad value for --{key}: {v:?}"))),
        };
        let frac = |k: &str| {
            let f = get(k, FRAC, 0.0);
            if !(0.0..=1.0).contains(&f) {
                usage(&format!("--{k} must be between 0 and 1 (or 0% and 100%)"));
            }
            f
        };
        self.check_recordings(dir);
        let rate = get("rate", RATE, 0.0);
        let capacity = self.recording(dir, "capacity");
        // The RTT is the sum of both propagation delays. It is needed to convert a queue size from
        // bandwidth-delay products to bytes.
        let both: f64 = ["up", "down"]
            .iter()
            .map(|d| {
                self.dir(d, "delay").map_or(0.0, |(k, v)| {
                    parse_unit(&v, TIME).unwrap_or_else(|| usage(&format!("bad value for --{k}")))
                })
            })
            .sum();
        let bdp = rate / 8.0 * both / 1e9;
        let queue = match self.dir(dir, "queue") {
            None => bdp.max(30_000.0),
            Some((k, v)) => match v.to_ascii_lowercase().strip_suffix("bdp") {
                Some(n) => {
                    n.parse::<f64>()
                        .unwrap_or_else(|_| usage(&format!("bad value for --{k}: {v:?}")))
                        * bdp
                }
                None => parse_unit(&v, SIZE)
                    .unwrap_or_else(|| usage(&format!("bad value for --{k}: {v:?}"))),
            },
        };
        if (rate > 0.0 || capacity.is_some()) && queue < self.val("mtu", SIZE, 1500.0) {
            usage("the queue must hold one packet at least");
        }
        let mut blackouts = vec![];
        for (k, v) in &self.many {
            if k == "blackout" || *k == format!("{dir}-blackout") {
                let Some(period) = parse_period(v) else {
                    usage(&format!("bad value for --{k}: {v:?} (like 5s+2s)"))
                };
                blackouts.push(period);
            }
        }
        Config {
            rate: rate as u64,
            capacity,
            delays: self.recording(dir, "delays"),
            skip_ns: self.val("skip", TIME, 0.0) as u64,
            delay_ns: get("delay", TIME, 0.0) as u64,
            jitter_ns: get("jitter", TIME, 0.0) as u64,
            loss: frac("loss"),
            burst: get("loss-burst", FRAC, 1.0),
            queue: queue as u64,
            reorder: frac("reorder"),
            reorder_ns: get("reorder-by", TIME, 5e6) as u64,
            duplicate: frac("duplicate"),
            corrupt: frac("corrupt"),
            blackouts,
            fade: self.dir(dir, "fade").map(|(k, v)| {
                parse_fade(&v).unwrap_or_else(|| {
                    usage(&format!("bad value for --{k}: {v:?} (like 8s+5s:60%)"))
                })
            }),
        }
    }
}

static SIGNAL: AtomicI32 = AtomicI32::new(0);
extern "C" fn on_signal(s: i32) {
    SIGNAL.store(s, SeqCst);
}

pub fn now_ns() -> u64 {
    unsafe {
        let mut t: libc::timespec = std::mem::zeroed();
        libc::clock_gettime(libc::CLOCK_MONOTONIC, &mut t);
        t.tv_sec as u64 * 1_000_000_000 + t.tv_nsec as u64
    }
}

struct Pcap(io::BufWriter<File>);
impl Pcap {
    fn new(path: &str) -> io::Result<Pcap> {
        let mut w = io::BufWriter::new(File::create(path)?);
        // The pcap file header, with nanosecond timestamps and LINKTYPE_RAW.
        for x in [0xa1b2_3c4du32, 0x0004_0002, 0, 0, 65_535, 101] {
            w.write_all(&x.to_le_bytes())?;
        }
        Ok(Pcap(w))
    }
    fn put(&mut self, p: &[u8]) {
        let t = std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .unwrap_or_default();
        for x in [
            t.as_secs() as u32,
            t.subsec_nanos(),
            p.len() as u32,
            p.len() as u32,
        ] {
            self.0.write_all(&x.to_le_bytes()).ok();
        }
        self.0.write_all(p).ok();
    }
}

fn read_all(fd: RawFd, link: &mut Link, buf: &mut [u8]) {
    // Limit the reads, so that a flood cannot delay packets that are due.
    for _ in 0..64 {
        let n = unsafe { libc::read(fd, buf.as_mut_ptr() as *mut _, buf.len()) };
        if n <= 0 {
            break;
        }
        link.enter(now_ns(), &buf[..n as usize]);
    }
}

/// Forwards packets in both directions until `stop` is set. This is the link thread.
fn pump(
    a: RawFd,
    b: RawFd,
    mut down: Link,
    mut up: Link,
    stop: Arc<AtomicBool>,
    rt: bool,
    mut pcap: Option<Pcap>,
) -> (Link, Link) {
    unsafe {
        libc::prctl(libc::PR_SET_TIMERSLACK, 1, 0, 0, 0);
        if rt {
            let p = libc::sched_param { sched_priority: 1 };
            libc::sched_setscheduler(0, libc::SCHED_FIFO, &p);
        }
    }
    let mut buf = vec![0u8; 70_000];
    let write = |fd: RawFd, p: &[u8], pcap: &mut Option<Pcap>| {
        // A write to a TUN device never blocks, and fails only if the interface is down.
        unsafe { libc::write(fd, p.as_ptr() as *const _, p.len()) };
        if let Some(c) = pcap {
            c.put(p);
        }
    };
    while !stop.load(SeqCst) {
        let now = now_ns();
        down.deliver(now, |p| write(b, p, &mut pcap));
        up.deliver(now, |p| write(a, p, &mut pcap));
        let due = [down.next_due(), up.next_due()].into_iter().flatten().min();
        let wait = due
            .map_or(50_000_000, |d| d.saturating_sub(now_ns()))
            .min(50_000_000);
        let ts = libc::timespec {
            tv_sec: 0,
            tv_nsec: wait as i64,
        };
        let mut fds = [
            libc::pollfd {
                fd: a,
                events: libc::POLLIN,
                revents: 0,
            },
            libc::pollfd {
                fd: b,
                events: libc::POLLIN,
                revents: 0,
            },
        ];
        let r = unsafe { libc::ppoll(fds.as_mut_ptr(), 2, &ts, std::ptr::null()) };
        if r > 0 {
            if fds[0].revents != 0 {
                read_all(a, &mut down, &mut buf);
            }
            if fds[1].revents != 0 {
                read_all(b, &mut up, &mut buf);
            }
        }
    }
    (down, up)
}

/// Starts one spinning thread per CPU, so that no virtual CPU ever halts. A hypervisor may wake a
/// halted CPU milliseconds late, which delays every timer. The threads use the lowest scheduling
/// class (SCHED_IDLE), so any other work preempts them at once.
fn keep_hot(stop: &Arc<AtomicBool>) {
    let n = std::thread::available_parallelism().map_or(1, |n| n.get());
    for cpu in 0..n {
        let stop = stop.clone();
        std::thread::spawn(move || unsafe {
            let mut set: libc::cpu_set_t = std::mem::zeroed();
            libc::CPU_SET(cpu, &mut set);
            libc::sched_setaffinity(0, std::mem::size_of_val(&set), &set);
            let p = libc::sched_param { sched_priority: 0 };
            if libc::sched_setscheduler(0, libc::SCHED_IDLE, &p) != 0 {
                return;
            }
            // Avoid the PAUSE instruction, which may make a hypervisor deschedule this CPU.
            let mut x = 0u64;
            while !stop.load(SeqCst) {
                for _ in 0..1000 {
                    x = std::hint::black_box(x.wrapping_add(1));
                }
            }
        });
    }
}

/// Starts a command in a namespace, in its own process group. It is killed when linkem exits.
fn start(cmd: &[String], ns: &Ns, stdin: bool) -> io::Result<Child> {
    let fd = ns.ns.as_raw_fd();
    let parent = std::process::id() as i32;
    let mut c = Command::new(&cmd[0]);
    c.args(&cmd[1..]).process_group(0);
    if !stdin || io::stdin().is_terminal() {
        c.stdin(Stdio::null());
    }
    unsafe {
        c.pre_exec(move || {
            if libc::setns(fd, libc::CLONE_NEWNET) != 0 {
                return Err(io::Error::last_os_error());
            }
            libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
            if libc::getppid() != parent {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            Ok(())
        });
    }
    c.spawn()
        .map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", cmd[0])))
}

/// Sends SIGTERM to the child's process group, and SIGKILL at most two seconds later.
fn end(c: &mut Child) {
    let pg = -(c.id() as i32);
    unsafe { libc::kill(pg, libc::SIGTERM) };
    let t = Instant::now();
    while t.elapsed() < Duration::from_secs(2) {
        if matches!(c.try_wait(), Ok(Some(_)) | Err(_)) {
            break;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    unsafe { libc::kill(pg, libc::SIGKILL) };
    c.wait().ok();
}

fn code(s: ExitStatus) -> i32 {
    s.code().unwrap_or_else(|| 128 + s.signal().unwrap_or(0))
}

fn main() {
    let first = std::env::args().nth(1);
    if first.as_deref() == Some("tool") {
        tool::main(std::env::args().skip(2).collect());
        return;
    }
    let o = parse_args();
    match run(&o) {
        Ok(c) => std::process::exit(c),
        Err(e) => {
            eprintln!("linkem: {e}");
            std::process::exit(1);
        }
    }
}

fn run(o: &Opts) -> io::Result<i32> {
    let (cd, cu) = (o.config("down"), o.config("up"));
    let mtu = o.val("mtu", SIZE, 1500.0) as u32;
    let secs = |k: &str, d: f64| Duration::from_nanos(o.val(k, TIME, d * 1e9) as u64);
    let (wait, limit, drain) = (secs("wait", 0.3), secs("limit", 120.0), secs("drain", 0.0));
    let late_max = o
        .one
        .contains_key("late-max")
        .then(|| secs("late-max", 0.0));
    let seed: u64 = o.one.get("seed").map_or(1, |s| {
        s.parse().unwrap_or_else(|_| usage("bad value for --seed"))
    });
    let sysctls: Vec<(String, String)> = o
        .many
        .iter()
        .filter(|(k, _)| k == "sysctl")
        .map(|(_, v)| {
            v.split_once('=')
                .map(|(a, b)| (a.into(), b.into()))
                .unwrap_or_else(|| usage("--sysctl needs K=V"))
        })
        .collect();
    let pcap = o.one.get("pcap").map(|p| Pcap::new(p)).transpose()?;

    unsafe {
        for s in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP] {
            libc::signal(s, on_signal as *const () as libc::sighandler_t);
        }
    }
    let ip = |s: &str| s.parse().unwrap();
    let a = Ns::new(
        ip("10.88.0.1"),
        "fd88::1".parse().unwrap(),
        mtu,
        sysctls.clone(),
    )?;
    let b = Ns::new(ip("10.88.0.2"), "fd88::2".parse().unwrap(), mtu, sysctls)?;

    let t0 = now_ns();
    let stop = Arc::new(AtomicBool::new(false));
    let th = {
        let (down, up) = (
            Link::new(cd, seed.wrapping_mul(2), t0),
            Link::new(cu, seed.wrapping_mul(2).wrapping_add(1), t0),
        );
        let (fa, fb, stop, rt) = (
            a.tun.as_raw_fd(),
            b.tun.as_raw_fd(),
            stop.clone(),
            !o.one.contains_key("no-rt"),
        );
        std::thread::Builder::new()
            .name("link".into())
            .spawn(move || pump(fa, fb, down, up, stop, rt, pcap))?
    };

    if !o.one.contains_key("no-hot") {
        keep_hot(&stop);
    }
    let begin = Instant::now();
    let mut server = start(&o.server, &a, false)?;
    let mut rc = 0;
    let mut server_rc = None;
    let mut client = None;
    // Poll for every way in which the run can end. A resolution of 5 ms is sufficient.
    let (_keep, tick) = mpsc::channel::<()>();
    loop {
        if client.is_none() && begin.elapsed() >= wait {
            match start(&o.client, &b, true) {
                Ok(c) => client = Some(c),
                Err(e) => {
                    eprintln!("linkem: {e}");
                    rc = 127;
                    break;
                }
            }
        }
        if server_rc.is_none() {
            if let Some(s) = server.try_wait()? {
                server_rc = Some(code(s));
                eprintln!(
                    "linkem: the server ended by itself with {} after {:.2} s",
                    code(s),
                    begin.elapsed().as_secs_f64()
                );
                if client.is_none() && code(s) != 0 {
                    break;
                }
            }
        }
        if let Some(s) = client.as_mut().map(|c| c.try_wait()).transpose()?.flatten() {
            rc = code(s);
            break;
        }
        if SIGNAL.load(SeqCst) != 0 {
            eprintln!("linkem: interrupted");
            rc = 130;
            break;
        }
        if begin.elapsed() > limit {
            eprintln!(
                "linkem: stopping both commands at the time limit of {:.1} s",
                limit.as_secs_f64()
            );
            rc = 124;
            break;
        }
        tick.recv_timeout(Duration::from_millis(5)).ok();
    }
    let ran = begin.elapsed().as_secs_f64();
    let t = Instant::now();
    while server_rc.is_none() && rc == 0 && t.elapsed() < drain && SIGNAL.load(SeqCst) == 0 {
        server_rc = server.try_wait()?.map(code);
        tick.recv_timeout(Duration::from_millis(5)).ok();
    }
    if let Some(c) = client.as_mut() {
        end(c);
    }
    end(&mut server);
    if rc == 0 {
        rc = server_rc.unwrap_or(0);
    }
    let over = [a.overruns(), b.overruns()];
    stop.store(true, SeqCst);
    let (down, up) = th
        .join()
        .map_err(|_| io::Error::other("the link thread panicked"))?;
    if !o.one.contains_key("quiet") {
        report(
            &[("down", &down, over[0]), ("up", &up, over[1])],
            ran,
            o.one.contains_key("json"),
        );
    }
    let late = Duration::from_nanos(down.stats.late.max.max(up.stats.late.max));
    let unread = over[0] + over[1];
    if late_max.is_some_and(|max| late > max || unread > 0) && matches!(rc, 0 | 124) {
        eprintln!("linkem: invalid run: a packet was {late:.1?} late, and {unread} were dropped unread. If the host throttles busy CPUs, try --no-hot");
        return Ok(125);
    }
    Ok(rc)
}

fn report(dirs: &[(&str, &Link, u64)], ran: f64, json: bool) {
    if json {
        let v: Vec<String> = dirs
            .iter()
            .map(|(n, l, over)| {
                let s = &l.stats;
                format!(
                    "{{\"dir\":\"{n}\",\"in_pkts\":{},\"in_bytes\":{},\"out_pkts\":{},\"out_bytes\":{},\"drop_queue\":{},\"drop_loss\":{},\"drop_blackout\":{},\"reordered\":{},\"duplicated\":{},\"corrupted\":{},\"overruns\":{over},\"queue_p50_us\":{},\"queue_p95_us\":{},\"queue_max_us\":{},\"late_p50_us\":{},\"late_p99_us\":{},\"late_max_us\":{}}}",
                    s.in_pkts, s.in_bytes, s.out_pkts, s.out_bytes, s.drop_queue, s.drop_loss, s.drop_blackout, s.reordered, s.duplicated, s.corrupted,
                    s.queue_delay.pct(0.5) / 1000, s.queue_delay.pct(0.95) / 1000, s.queue_delay.max / 1000,
                    s.late.pct(0.5) / 1000, s.late.pct(0.99) / 1000, s.late.max / 1000
                )
            })
            .collect();
        println!("{{\"link\":[{}],\"seconds\":{ran:.3}}}", v.join(","));
        return;
    }
    for (n, l, over) in dirs {
        let s = &l.stats;
        let ms = |ns: u64| ns as f64 / 1e6;
        eprintln!(
            "linkem {n:>4}: in {} pkt, out {} pkt {:.3} MB ({:.2} Mbit/s mean over {ran:.1} s), {} still in flight",
            s.in_pkts, s.out_pkts, s.out_bytes as f64 / 1e6, s.out_bytes as f64 * 8.0 / ran / 1e6, l.in_flight()
        );
        eprintln!(
            "             dropped: queue {}, loss {}, blackout {}; reordered {}, duplicated {}, corrupted {}",
            s.drop_queue, s.drop_loss, s.drop_blackout, s.reordered, s.duplicated, s.corrupted
        );
        eprintln!(
            "             queue wait ms: p50 {:.2}, p95 {:.2}, max {:.2}; handed over late by us: p50 {:.0}, p99 {:.0}, max {:.0}",
            ms(s.queue_delay.pct(0.5)), ms(s.queue_delay.pct(0.95)), ms(s.queue_delay.max),
            s.late.pct(0.5) as f64 / 1e3, s.late.pct(0.99) as f64 / 1e3, s.late.max as f64 / 1e3
        );
        if *over > 0 {
            eprintln!("             WARNING: the kernel dropped {over} packets because the emulator was too slow; results are not valid");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_with_units_are_parsed() {
        assert_eq!(parse_unit("20ms", TIME), Some(2e7));
        assert_eq!(parse_unit("1.5", TIME), Some(1.5e9));
        assert_eq!(parse_unit("100Mbit", RATE), Some(1e8));
        assert_eq!(parse_unit("250kb", SIZE), Some(250_000.0));
        assert_eq!(parse_unit("64KiB", SIZE), Some(65_536.0));
        assert_eq!(parse_unit("1%", FRAC), Some(0.01));
        for bad in ["", "ms", "20 parsecs", "-1ms", "1..5ms"] {
            assert_eq!(parse_unit(bad, TIME), None, "{bad}");
        }
    }

    #[test]
    fn fade_needs_a_period_and_a_fraction() {
        let period = 8_000_000_000..8_500_000_000;
        assert_eq!(parse_fade("8s+500ms:0.6"), Some(Fade { period, loss: 0.6 }));
        for bad in ["8s+5s", "8s:60%", "8s+5s:60"] {
            assert_eq!(parse_fade(bad), None, "{bad}");
        }
    }

    fn opts(kv: &[(&str, &str)]) -> Opts {
        Opts {
            one: kv
                .iter()
                .map(|(k, v)| (k.to_string(), v.to_string()))
                .collect(),
            many: vec![("up-blackout".into(), "5s+2s".into())],
            server: vec![],
            client: vec![],
        }
    }

    #[test]
    fn up_and_down_options_override_only_their_direction() {
        let o = opts(&[
            ("rate", "100mbit"),
            ("delay", "20ms"),
            ("up-rate", "10mbit"),
            ("down-loss", "2%"),
        ]);
        let (d, u) = (o.config("down"), o.config("up"));
        assert_eq!((d.rate, u.rate), (100_000_000, 10_000_000));
        assert_eq!((d.queue, u.queue), (500_000, 50_000));
        assert_eq!((d.loss, u.loss), (0.02, 0.0));
        assert_eq!(
            (d.blackouts.len(), u.blackouts),
            (0, vec![(5_000_000_000, 7_000_000_000)])
        );
        assert_eq!(
            opts(&[("rate", "50mbit"), ("delay", "20ms"), ("queue", "5bdp")])
                .config("up")
                .queue,
            1_250_000
        );
    }
}
