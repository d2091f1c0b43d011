//! End-to-end tests of linkem, which need root and /dev/net/tun. The timing limits are generous,
//! because a shared virtual machine can stall for many milliseconds.

use std::process::{Command, Output, Stdio};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

const BIN: &str = env!("CARGO_BIN_EXE_linkem");
// Runs one link at a time, because two would disturb each other's timing.
static ONE: Mutex<()> = Mutex::new(());

fn ready() -> MutexGuard<'static, ()> {
    let g = ONE.lock().unwrap_or_else(|e| e.into_inner());
    let ok = Command::new(BIN)
        .args(["--quiet", "--wait", "0", "--", "sleep", "9", "::", "true"])
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|s| s.success());
    assert!(ok, "linkem cannot run here: it needs root and /dev/net/tun");
    g
}

fn linkem(opts: &str, server: &str, client: &str) -> Output {
    let mut a: Vec<String> = opts.split_whitespace().map(String::from).collect();
    a.push("--".into());
    a.extend(server.split_whitespace().map(|x| x.replace("LINKEM", BIN)));
    a.push("::".into());
    a.extend(client.split_whitespace().map(|x| x.replace("LINKEM", BIN)));
    Command::new(BIN).args(a).output().unwrap()
}

fn field(o: &Output, key: &str) -> f64 {
    let s = String::from_utf8_lossy(&o.stdout);
    let k = format!("\"{key}\":");
    let at = s
        .find(&k)
        .unwrap_or_else(|| panic!("no {key} in {s} {}", String::from_utf8_lossy(&o.stderr)))
        + k.len();
    s[at..]
        .split([',', '}'])
        .next()
        .unwrap()
        .trim_matches('"')
        .parse()
        .unwrap()
}

fn pattern(o: &Output) -> String {
    let s = String::from_utf8_lossy(&o.stdout).to_string();
    s[s.find("pattern").unwrap()..].to_string()
}

const ECHO: &str = "LINKEM tool udp-echo 10.88.0.1:5000";

#[test]
fn kernel_tcp_fills_a_clean_link() {
    let _g = ready();
    let o = linkem(
        "--rate 100mbit --delay 20ms",
        "LINKEM tool tcp-sink 10.88.0.1:5000",
        "LINKEM tool tcp-send 10.88.0.1:5000 8",
    );
    let m = field(&o, "mbit");
    // 1448 of 1500 bytes are payload: 96.5 Mbit/s at most.
    assert!((85.0..=96.6).contains(&m), "{m} Mbit/s");
}

#[test]
fn delay_is_exact_to_a_millisecond() {
    let _g = ready();
    let o = linkem(
        "--delay 20ms",
        ECHO,
        "LINKEM tool udp-ping 10.88.0.1:5000 200 5 64",
    );
    assert_eq!(field(&o, "received"), 200.0);
    let (min, p50) = (field(&o, "rtt_min_ms"), field(&o, "rtt_p50_ms"));
    assert!(min >= 40.0 && p50 < 41.0, "min {min}, p50 {p50}");
}

#[test]
fn link_forwards_ipv6() {
    let _g = ready();
    let o = linkem(
        "--delay 1ms",
        "LINKEM tool udp-echo [fd88::1]:5000",
        "LINKEM tool udp-ping [fd88::1]:5000 20 2 64",
    );
    assert_eq!(field(&o, "received"), 20.0);
}

#[test]
fn same_seed_gives_same_loss_pattern() {
    let _g = ready();
    let go = |seed: u32| {
        linkem(
            &format!("--quiet --delay 5ms --up-loss 5% --seed {seed}"),
            ECHO,
            "LINKEM tool udp-ping 10.88.0.1:5000 1000 0.5 200",
        )
    };
    let (a, b, c) = (go(5), go(5), go(6));
    let n = field(&a, "received");
    assert!((900.0..990.0).contains(&n), "{n}");
    assert_eq!(pattern(&a), pattern(&b));
    assert_ne!(pattern(&a), pattern(&c));
}

#[test]
fn corruption_duplication_and_reordering_reach_the_application() {
    let _g = ready();
    let o = linkem(
        "--quiet --delay 2ms --corrupt 5% --duplicate 5% --reorder 5%",
        ECHO,
        "LINKEM tool udp-ping 10.88.0.1:5000 1000 0.5 500",
    );
    assert!(field(&o, "wrong") > 30.0);
    assert!(field(&o, "out_of_order") > 20.0);
    assert!(field(&o, "received") + field(&o, "wrong") > 1030.0);
}

#[test]
fn blackout_drops_traffic_for_its_duration() {
    let _g = ready();
    let o = linkem(
        "--quiet --delay 1ms --wait 0.2 --blackout 0.5+0.5",
        ECHO,
        "LINKEM tool udp-ping 10.88.0.1:5000 200 10 64",
    );
    let n = field(&o, "received");
    assert!((130.0..=165.0).contains(&n), "{n}");
}

#[test]
fn exit_code_reports_how_the_run_ended() {
    let _g = ready();
    let rc = |o: &str, s: &str, c: &str| linkem(o, s, c).status.code().unwrap();
    assert_eq!(rc("--quiet", "sleep 9", "true"), 0);
    assert_eq!(rc("--quiet", "sleep 9", "false"), 1);
    assert_eq!(rc("--quiet --limit 0.5", "sleep 9", "sleep 9"), 124);
    assert_eq!(rc("--quiet", "sleep 9", "no-such-command-here"), 127);
    assert_eq!(rc("--quiet", "false", "sleep 9"), 1);
    assert_eq!(rc("--quiet --drain 2", "sleep 0.6", "true"), 0);
    assert_eq!(rc("--loss 3", "a", "b"), 2);
    assert_eq!(rc("--nonsense 3", "a", "b"), 2);
}

#[test]
fn signals_leave_no_child_processes() {
    let _g = ready();
    for (i, sig) in [libc::SIGINT, libc::SIGTERM, libc::SIGKILL]
        .into_iter()
        .enumerate()
    {
        // A unique `sleep` argument identifies this run's processes.
        let mark = format!("{}", 70_000 + std::process::id() as usize % 10_000 * 3 + i);
        let mut c = Command::new(BIN)
            .args(["--quiet", "--", "sleep", &mark, "::", "sleep", &mark])
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        std::thread::sleep(Duration::from_millis(700));
        assert_eq!(running(&mark), 2);
        unsafe { libc::kill(c.id() as i32, sig) };
        let t = Instant::now();
        while c.try_wait().unwrap().is_none() {
            assert!(
                t.elapsed() < Duration::from_secs(10),
                "linkem did not end after signal {sig}"
            );
            std::thread::sleep(Duration::from_millis(20));
        }
        std::thread::sleep(Duration::from_millis(100));
        assert_eq!(running(&mark), 0, "left over after signal {sig}");
    }
}

fn running(mark: &str) -> usize {
    std::fs::read_dir("/proc")
        .unwrap()
        .flatten()
        .filter(|d| {
            std::fs::read(d.path().join("cmdline"))
                .is_ok_and(|c| c == format!("sleep\0{mark}\0").as_bytes())
        })
        .count()
}

#[test]
fn run_fails_if_the_emulator_was_late() {
    let _g = ready();
    // The client stops the emulator, which is its parent, while a packet is on the link.
    let client = "echo >/dev/udp/10.88.0.1/9; sleep 0.1; kill -STOP $PPID; sleep 0.8; kill -CONT $PPID; sleep 0.1";
    for (limit, code) in [("200ms", 125), ("10s", 0)] {
        let output = Command::new(BIN)
            .env("LINKEM_OPTIONS", format!("--late-max {limit}"))
            .args([
                "--delay", "400ms", "--", "sleep", "9", "::", "bash", "-c", client,
            ])
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
    }
}
