//! An encrypted echo server with a tenth of a CPU, whose clients share nothing with each other.
//!
//! Each client has its own address and endpoint. Each run has new processes, which are killed at its
//! end, so that no close delays or disturbs the next. The benchmark needs Linux, root, two CPUs,
//! 16,000 descriptors, and a `net.core.rmem_max` of 4 MiB.

mod load;

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs, io};

use aqueduct::EndpointConfig;
use aqueduct_benchkit::peer::Running;
use aqueduct_benchkit::records::Output;
use aqueduct_benchkit::summary::summary;
use aqueduct_transports::blocking::STOCK_BUFFER;
use aqueduct_transports::kernel::Kernel;
use aqueduct_transports::on_tokio::{Aqueduct, Tcp, Tls};
use aqueduct_transports::quic::Quic;
use aqueduct_transports::settings::{SOCKET_BUFFER, Settings, make_certificate};
use aqueduct_transports::stream::{Tasks, TokioPeer};
use clap::Parser;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

use load::{Figures, SERVER};

/// A transport, and the size in bytes of the socket buffer that its server requests.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Transport {
    Aqueduct(usize),
    Quinn(usize),
    Tls,
}

const TRANSPORTS: [(&str, Transport); 5] = [
    ("aqueduct, usual buffer", Transport::Aqueduct(STOCK_BUFFER)),
    ("aqueduct, 4 MiB", Transport::Aqueduct(SOCKET_BUFFER)),
    ("quinn, usual buffer", Transport::Quinn(STOCK_BUFFER)),
    ("quinn, 4 MiB", Transport::Quinn(SOCKET_BUFFER)),
    ("TLS on TCP", Transport::Tls),
];
/// The longest run, including its handshakes.
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Parser)]
struct Arguments {
    /// The number of interleaved rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The number of clients
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u16).range(1..))]
    clients: u16,
    #[command(flatten)]
    output: Output,
    /// Be the clients of this run
    #[arg(long, hide = true)]
    run: Option<String>,
    /// Be its server instead
    #[arg(long, hide = true, requires = "run")]
    serve: bool,
}

#[derive(Serialize, Deserialize)]
struct Run {
    transport: Transport,
    clients: u16,
    keys: PathBuf,
}

fn main() -> io::Result<()> {
    let arguments = Arguments::parse();
    let Some(json) = &arguments.run else {
        return compare(&arguments);
    };
    let run: Run = serde_json::from_str(json)?;
    let settings = Settings::load(&run.keys)?;
    let tasks = Tasks::tokio_on_one_thread()?;
    let clients = (!arguments.serve).then_some(run.clients);
    match run.transport {
        Transport::Aqueduct(buffer) => {
            let endpoint = EndpointConfig::new().with_socket_buffer(buffer);
            let peer = Aqueduct::new(tasks, settings.for_aqueduct(), endpoint);
            run_side(&peer, clients, json)
        }
        Transport::Quinn(buffer) => {
            let peer = Quic::new(tasks, settings)?.with_listener_buffer(buffer);
            run_side(&peer, clients, json)
        }
        Transport::Tls => {
            let peer = Tls::new(Tcp::new(tasks, Kernel::default()), settings);
            run_side(&peer, clients, json)
        }
    }
}

/// Runs this many `clients` of the run that `json` describes, or with `None` its server.
fn run_side(peer: &impl TokioPeer, clients: Option<u16>, json: &str) -> io::Result<()> {
    let Some(clients) = clients else {
        return load::serve(peer);
    };
    let mut command = Command::new(env::current_exe()?);
    let mut server = start(command.args(["--serve", "--run", json]))?;
    server.first_line(TIMEOUT)?;
    let measurement = load::measure(peer, clients, &server.0);
    let figures = peer.tasks().block_on(measurement)?;
    println!("{}", serde_json::to_string(&figures)?);
    // Closing thousands of endpoints is slow, so wait to be killed.
    io::stdin().read_line(&mut String::new()).map(drop)
}

fn compare(arguments: &Arguments) -> io::Result<()> {
    let (rounds, clients) = (arguments.rounds, arguments.clients);
    let limit = fs::read_to_string("/proc/sys/net/core/rmem_max")?;
    if limit.trim().parse().ok() < Some(SOCKET_BUFFER) {
        return Err(io::Error::other("net.core.rmem_max is below 4 MiB"));
    }
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    let directory = tempfile::tempdir()?;
    make_certificate(directory.path())?;
    let mut records = arguments.output.create()?;
    for round in 1..=rounds {
        for (name, transport) in TRANSPORTS {
            eprintln!("round {round} of {rounds}: {name}");
            let keys = directory.path().to_owned();
            let figures = in_namespaces(&Run {
                transport,
                clients,
                keys,
            })?;
            eprintln!("  {figures:?}");
            let metrics = [
                ("Slowest request, ms", figures.slowest_millis as f64),
                ("Requests/s", figures.requests_per_second as f64),
                ("Failed clients", figures.failed_clients as f64),
            ];
            records.add(&format!("{clients} clients"), name, round.into(), metrics)?;
        }
    }
    println!("{}", summary(&records));
    Ok(())
}

/// Makes one run. Its network namespace provides addresses outside 127.0.0.0/8, because aqueduct
/// treats peers on loopback differently. Its PID namespace ends the server even while it is stopped.
fn in_namespaces(run: &Run) -> io::Result<Figures> {
    let ip = SERVER.ip();
    let script = format!("ip link set lo up mtu 1500; ip address add {ip}/8 dev lo; exec \"$@\"");
    let mut command = Command::new("unshare");
    command.args(["--net", "--pid", "--mount-proc", "--kill-child"]);
    command.args(["sh", "-ec", &script, "sh"]);
    command.arg(env::current_exe()?);
    let mut clients = start(command.args(["--run", &serde_json::to_string(run)?]))?;
    Ok(serde_json::from_str(&clients.first_line(TIMEOUT)?)?)
}

fn start(command: &mut Command) -> io::Result<Running> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command.spawn().map(Running)
}
