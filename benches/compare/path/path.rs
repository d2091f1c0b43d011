//! Describes an emulated path and runs one measurement on it. The server and the client run in
//! separate network namespaces, joined by the link emulator.

use std::env;
use std::fmt;
use std::io;
use std::process::{Command, Stdio};

use serde::Deserialize;

use crate::stack::CERTIFICATE;

/// The emulator's exit code when it stops both ends at the time limit.
const LIMIT_REACHED: i32 = 124;
/// Its exit code after a run in which it was late, and how often such a run is repeated.
const WAS_LATE: i32 = 125;
const REPEATS_MAX: u32 = 4;
/// The server's address inside the emulator.
const SERVER: &str = "10.88.0.1:5000";
/// Sysctls that give kernel TCP enough buffer for the longest path. Its throughput is then limited
/// by congestion control, not by the default buffer sizes.
const KERNEL: [&str; 4] = [
    "net.ipv4.tcp_rmem=4096 131072 67108864",
    "net.ipv4.tcp_wmem=4096 65536 67108864",
    "net.ipv4.tcp_no_metrics_save=1",
    "net.ipv4.tcp_slow_start_after_idle=1",
];

/// The parameters of an emulated path.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Path {
    /// The rate in Mbit/s, including IP headers.
    pub(crate) rate: f64,
    /// The RTT without queuing, in ms.
    pub(crate) rtt: f64,
    /// The packet loss in percent, in each of the `lossy` directions.
    pub(crate) loss: f64,
    pub(crate) lossy: Directions,
    /// The queue size, as a multiple of the bandwidth-delay product.
    pub(crate) queue: f64,
    /// The maximum random extra delay in each direction, in ms.
    pub(crate) jitter: f64,
    /// The mean length of a loss burst, or 0 if losses are independent.
    pub(crate) burst: u32,
    pub(crate) fade: Option<Fade>,
    pub(crate) seed: u64,
}

/// A period in which the path loses more of the packets to the server.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Fade {
    /// Its start and its end, in seconds after the server starts.
    pub(crate) from: u64,
    pub(crate) until: u64,
    /// The additional loss in percent.
    pub(crate) loss: f64,
}

/// The directions of a path that lose packets.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Directions {
    Both,
    ToServer,
    ToClient,
}

impl Path {
    /// Returns a path with independent losses and no jitter.
    pub(crate) fn new(rate: f64, rtt: f64, loss: f64, queue: f64) -> Self {
        Path {
            rate,
            rtt,
            loss,
            lossy: Directions::Both,
            queue,
            jitter: 0.0,
            burst: 0,
            fade: None,
            seed: 1,
        }
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} Mbit/s, {} ms, {} BDP",
            self.rate, self.rtt, self.queue
        )?;
        if self.jitter > 0.0 {
            write!(f, ", {} ms jitter", self.jitter)?;
        }
        if self.loss > 0.0 {
            write!(f, ", {}% loss", self.loss)?;
        }
        match self.lossy {
            Directions::Both => {}
            Directions::ToServer => f.write_str(" to the server")?,
            Directions::ToClient => f.write_str(" to the client")?,
        }
        if self.burst > 0 {
            write!(f, " in bursts of {}", self.burst)?;
        }
        if let Some(Fade { from, until, loss }) = self.fade {
            write!(f, ", {loss}% fade from {from} to {until} s")?;
        }
        Ok(())
    }
}

/// The emulator's statistics for the direction from client to server.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct Link {
    pub(crate) in_pkts: u64,
    pub(crate) in_bytes: u64,
    pub(crate) drop_queue: u64,
    pub(crate) drop_loss: u64,
    pub(crate) overruns: u64,
    pub(crate) queue_p50_us: u64,
    pub(crate) queue_p95_us: u64,
    pub(crate) late_p99_us: u64,
}

#[derive(Deserialize)]
struct Directed {
    dir: String,
    #[serde(flatten)]
    link: Link,
}

#[derive(Deserialize)]
struct Links {
    link: Vec<Directed>,
}

/// The two ends of a measurement.
pub(crate) struct Ends<'a> {
    pub(crate) server: Vec<String>,
    pub(crate) client: Vec<String>,
    pub(crate) certificate: &'a std::path::Path,
    /// The seconds after which both are stopped.
    pub(crate) limit: u64,
}

impl Ends<'_> {
    /// Runs both ends on a link with the emulator's `options`. Returns the lines of JSON that they
    /// printed, and the statistics of the link's `direction`.
    pub(crate) fn run(
        &self,
        options: &[String],
        direction: &str,
    ) -> io::Result<(Vec<String>, Link)> {
        let program = env::current_exe()?;
        let mut command = emulator();
        command
            .args(options)
            .args(["--json", "--limit", &self.limit.to_string()])
            .args(KERNEL.iter().flat_map(|setting| ["--sysctl", setting]))
            .arg("--")
            .arg(&program)
            .args(["serve", SERVER])
            .args(&self.server)
            .arg("::")
            .arg(&program)
            .args(&self.client)
            .args(["--to", SERVER])
            .env(CERTIFICATE, self.certificate)
            .stdin(Stdio::null())
            .stderr(Stdio::inherit());
        let mut output = command.output().map_err(not_started)?;
        for _ in 0..REPEATS_MAX {
            if output.status.code() == Some(WAS_LATE) {
                output = command.output()?;
            }
        }
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if !matches!(output.status.code(), Some(0 | LIMIT_REACHED)) {
            return Err(io::Error::other(format!("{}: {text}", output.status)));
        }
        let lines = text.lines().filter(|line| line.starts_with(['{', '[']));
        let mut lines: Vec<_> = lines.map(str::to_owned).collect();
        let links: Links = serde_json::from_str(&lines.pop().unwrap_or_default())?;
        let one = links.link.into_iter().find(|one| one.dir == direction);
        let one = one.ok_or_else(|| io::Error::other("the emulator printed no statistics"))?;
        Ok((lines, one.link))
    }
}

impl Path {
    /// Returns the emulator's options for this path.
    pub(crate) fn options(&self) -> Vec<String> {
        let mut options = vec![
            "--rate".to_owned(),
            format!("{}", (self.rate * 1e6) as u64),
            "--delay".to_owned(),
            format!("{}us", (self.rtt * 500.0) as u64),
            "--queue".to_owned(),
            format!("{}bdp", self.queue),
            "--seed".to_owned(),
            self.seed.to_string(),
        ];
        if self.jitter > 0.0 {
            let micros = (self.jitter * 1_000.0) as u64;
            options.extend(["--jitter".to_owned(), format!("{micros}us")]);
        }
        if self.loss > 0.0 {
            let option = match self.lossy {
                Directions::Both => "--loss",
                Directions::ToServer => "--up-loss",
                Directions::ToClient => "--down-loss",
            };
            options.extend([option.to_owned(), format!("{}%", self.loss)]);
        }
        if self.burst > 0 {
            options.extend(["--loss-burst".to_owned(), self.burst.to_string()]);
        }
        if let Some(Fade { from, until, loss }) = self.fade {
            options.push(format!("--up-fade={from}s+{}s:{loss}%", until - from));
        }
        options
    }
}

/// Fails with the emulator's own message unless it can set up a link with `options`.
pub(crate) fn check(options: &[String]) -> io::Result<()> {
    let idle = ["--no-hot", "--wait=0", "--", "true", "::", "true"];
    let output = emulator()
        .args(options)
        .args(idle)
        .output()
        .map_err(not_started)?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(
        text.lines().next().unwrap_or("the emulator failed"),
    ))
}

fn not_started(error: io::Error) -> io::Error {
    io::Error::other(format!(
        "{:?} does not start ({error}): set LINKEM to the link emulator",
        emulator().get_program()
    ))
}

/// Returns the command that `LINKEM` names, or else one that builds and runs `benches/linkem`.
fn emulator() -> Command {
    if let Some(program) = env::var_os("LINKEM") {
        return Command::new(program);
    }
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/../linkem/Cargo.toml");
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args([
        "run",
        "--quiet",
        "--release",
        "--manifest-path",
        manifest,
        "--",
    ]);
    cargo
}
