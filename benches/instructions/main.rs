//! Counts instructions, system calls and cache lines with callgrind. Unlike times, the counts change
//! little on a slow, busy machine.
//!
//! `cargo bench --bench instructions` prints the cost of one operation of each case. It runs a case
//! twice, with different numbers of operations, so that the cost of starting cancels out.
//! `-- --check` fails if a count is 5% above the one recorded here. `-- --keep DIR` keeps the
//! profiles for `callgrind_annotate`.

mod callgrind;
mod connect;
mod core_pair;
mod echo;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use aqueduct::Config;
use aqueduct::config::BusyPoll;
use aqueduct::protocol::congestion::Congestion;
use aqueduct_benchkit::placement::Placement;
use aqueduct_benchkit::records::Output;
use aqueduct_secure::{PrivateKey, Security};
use clap::{Parser, ValueEnum};

use callgrind::{Counts, Run};
use core_pair::CorePair;

type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The size in bytes of a request and of its response.
const MESSAGE: usize = 256;
/// The size in bytes of one batch of a bulk transfer.
const BATCH: u64 = 64 << 10;
/// `--check` fails if a count exceeds the recorded one by this factor.
const TOLERANCE: f64 = 1.05;

#[derive(Parser)]
struct Arguments {
    /// The cases to run; by default all but `many-echoes`
    #[arg(value_enum)]
    cases: Vec<Case>,
    /// Fail if a count has risen by 5%
    #[arg(long)]
    check: bool,
    /// Keep the profiles in this directory
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    /// How often to count each case
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    #[command(flatten)]
    output: Output,
    /// Be the measured process, for this many operations
    #[arg(long, hide = true, requires = "key")]
    measured: Option<u32>,
    #[arg(long, hide = true)]
    key: Option<PathBuf>,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Case {
    /// The server of a 256-byte echo, on a current-thread tokio runtime with four connections
    Echo,
    SecureEcho,
    /// The same with tokio's `TcpStream`, for comparison
    TcpEcho,
    /// The plaintext server with 200 connections, whose state does not fit in the simulated cache
    ColdEcho,
    ColdTcpEcho,
    /// The plaintext server with 10,000 connections, which are compacted between their requests.
    /// It takes minutes, and its counts vary widely with the timers that expire meanwhile
    ManyEchoes,
    /// Both ends of a blocking connect, an echo of one byte and a close
    Connect,
    /// Both ends of such an echo, without sockets
    CoreEcho,
    SecureCoreEcho,
    /// Both ends of 64 KiB of a bulk transfer, without sockets
    CoreBatch,
    SecureCoreBatch,
}

impl Case {
    /// Returns the counts per operation on x86-64 Linux, if this project controls them.
    fn recorded(self) -> Option<Counts> {
        let (instructions, system_calls) = match self {
            Case::Echo => (8_800.0, 4.8),
            Case::SecureEcho => (12_600.0, 4.9),
            Case::ColdEcho => (9_800.0, 3.1),
            Case::TcpEcho | Case::ColdTcpEcho | Case::ManyEchoes | Case::Connect => return None,
            Case::CoreEcho => (10_980.0, 0.0),
            Case::SecureCoreEcho => (18_300.0, 0.0),
            Case::CoreBatch => (264_200.0, 0.0),
            Case::SecureCoreBatch => (641_000.0, 0.0),
        };
        Some(Counts {
            instructions,
            system_calls,
            cache_lines: (self == Case::ColdEcho).then_some(225.0),
        })
    }

    /// Returns the operations of the shorter and of the longer run.
    fn operations(self) -> [u32; 2] {
        match self {
            Case::CoreBatch | Case::SecureCoreBatch => [200, 600],
            Case::Connect => [200, 1_200],
            Case::ManyEchoes => [10_000, 30_000],
            // A connection recognizes request-response traffic after 16 rounds.
            _ if self.is_cold() => [4_000, 14_000],
            _ => [2_000, 22_000],
        }
    }

    fn connections(self) -> u32 {
        match self {
            Case::ManyEchoes => 10_000,
            _ if self.is_cold() => 200,
            _ => 4,
        }
    }

    fn is_cold(self) -> bool {
        matches!(self, Case::ColdEcho | Case::ColdTcpEcho)
    }

    fn name(self) -> String {
        let value = self.to_possible_value();
        value.map(|it| it.get_name().to_owned()).unwrap_or_default()
    }

    fn config(self, key: &Path) -> Outcome<Config> {
        // The default controller uses CUBIC on loopback. Under valgrind the RTT is near the limit
        // at which it changes to BBR, so the counts would not repeat.
        let config = Config::new().with_congestion(Congestion::Cubic);
        let config = config.with_busy_poll(BusyPoll::Off);
        let config = match self {
            // A round outlasts the usual ACK delay and probe timeout under valgrind, so the counts
            // would depend on the machine. The probe timeout includes the ACK delay.
            Case::Echo | Case::SecureEcho | Case::ColdEcho => {
                config.with_max_ack_delay(Duration::from_millis(400))
            }
            _ => config,
        };
        Ok(match self {
            Case::SecureEcho | Case::SecureCoreEcho | Case::SecureCoreBatch => {
                let key = PrivateKey::load(key)?;
                config.with_security(Security::new(&key, [key.public_key()]))
            }
            // A round takes seconds under valgrind, so the idle probes would outnumber the requests.
            Case::ManyEchoes => config.with_idle_probe(None),
            _ => config,
        })
    }

    /// Does the work of the measured process.
    fn work(self, operations: u32, key: &Path) -> Outcome<()> {
        let config = self.config(key)?;
        match self {
            Case::Echo | Case::SecureEcho | Case::ColdEcho | Case::ManyEchoes => {
                echo::serve(Some(&config), self.connections())?
            }
            Case::TcpEcho | Case::ColdTcpEcho => echo::serve(None, self.connections())?,
            Case::Connect => connect::repeat(&config, operations)?,
            Case::CoreEcho | Case::SecureCoreEcho => {
                let mut pair = CorePair::new(config);
                (0..operations).for_each(|_| pair.echo(MESSAGE));
            }
            Case::CoreBatch | Case::SecureCoreBatch => {
                CorePair::new(config).upload(BATCH * u64::from(operations));
            }
        }
        Ok(())
    }

    /// Returns the counts per operation.
    fn measure(self, key: &Path, directory: &Path) -> Outcome<Counts> {
        let count = |operations: u32| {
            let profile = directory.join(format!("{}-{operations}.callgrind", self.name()));
            let (key_flag, measured) = (format!("--key={}", key.display()), operations.to_string());
            let arguments = [&self.name(), "--measured", &measured, &key_flag];
            let mut run = Run::start(profile, self.is_cold(), &arguments)?;
            let config = self.config(key)?;
            match self {
                Case::Echo | Case::SecureEcho | Case::ColdEcho | Case::ManyEchoes => {
                    echo::request(
                        run.read_line()?.parse()?,
                        Some(&config),
                        self.connections(),
                        operations,
                    )?;
                }
                Case::TcpEcho | Case::ColdTcpEcho => echo::request(
                    run.read_line()?.parse()?,
                    None,
                    self.connections(),
                    operations,
                )?,
                _ => {}
            }
            run.finish()
        };
        let [few, many] = self.operations();
        let (short, long, extra) = (count(few)?, count(many)?, f64::from(many - few));
        Ok(Counts {
            instructions: (long.instructions - short.instructions) / extra,
            system_calls: (long.system_calls - short.system_calls) / extra,
            cache_lines: (long.cache_lines.zip(short.cache_lines))
                .map(|(long, short)| (long - short) / extra),
        })
    }
}

fn main() -> Outcome<ExitCode> {
    let arguments = Arguments::parse();
    if let (Some(operations), Some(key)) = (arguments.measured, &arguments.key) {
        let mut cases = arguments.cases.iter();
        cases.try_for_each(|case| case.work(operations, key))?;
        return Ok(ExitCode::SUCCESS);
    }
    Placement::One.enter()?;
    let scratch = tempfile::tempdir()?;
    let key = scratch.path().join("key");
    PrivateKey::generate()?.save(&key)?;
    let directory = arguments.keep.as_deref().unwrap_or(scratch.path());
    std::fs::create_dir_all(directory)?;
    let mut cases = arguments.cases;
    if cases.is_empty() {
        cases.extend(Case::value_variants());
        cases.retain(|it| *it != Case::ManyEchoes);
    }
    println!("| Case | Instructions | System calls | Cache lines |\n|---|---:|---:|---:|");
    let mut code = ExitCode::SUCCESS;
    let mut records = arguments.output.create()?;
    let runs = (1..=arguments.rounds).flat_map(|round| cases.iter().map(move |it| (round, it)));
    for (round, case) in runs {
        let (name, counts) = (case.name(), case.measure(&key, directory)?);
        let (instructions, system_calls) = (counts.instructions, counts.system_calls);
        let lines = counts
            .cache_lines
            .map_or("-".into(), |it| format!("{it:.0}"));
        println!("| {name} | {instructions:.0} | {system_calls:.2} | {lines} |");
        let metrics = [
            ("Instructions", instructions),
            ("System calls", system_calls),
        ];
        let misses = counts.cache_lines.map(|it| ("Cache lines", it));
        records.add("callgrind", &name, round, metrics.into_iter().chain(misses))?;
        let recorded = case.recorded().filter(|_| arguments.check);
        if let Some(recorded) = recorded.filter(|it| counts.exceed(*it, TOLERANCE)) {
            eprintln!("error: {name} has risen from {recorded:?}");
            code = ExitCode::FAILURE;
        }
    }
    Ok(code)
}
