//! The command line and servers of the `throughput` and `rtt` benchmarks.
//!
//! By default they run criterion groups. `--compare` selects a second mode, which
//! interleaves rounds of all transports so that a noisy machine affects each equally.

use std::error::Error;
use std::process::ExitCode;
use std::{env, io};

use clap::{Args, Parser};

use crate::carrier::Carrier;
use crate::peer::Peer;
use crate::placement::Placement;
use crate::transport::{Aqueduct, Kernel};

/// A transport and its running server.
pub type Server = (Box<dyn Carrier>, Peer);

/// A benchmark over real sockets. The fields of the implementing type are its own flags.
pub trait Benchmark: Args {
    /// The values of the flags under `--quick`.
    const QUICK: Self;

    /// Returns the unreliable transport (bare UDP) to include in the comparison, if any.
    fn baseline() -> Option<Box<dyn Carrier>> {
        None
    }

    /// Runs the criterion groups.
    fn criterion(servers: &[Server]);

    /// Runs interleaved rounds and prints tables of ratios to the first transport.
    fn compare(&self, servers: &[Server]) -> io::Result<()>;
}

#[derive(Parser)]
#[command(
    after_help = "Without --compare, the benchmark runs under criterion and takes its flags."
)]
struct Arguments<B: Args> {
    /// Compare with kernel TCP and bare UDP in interleaved rounds
    #[arg(long)]
    compare: bool,
    #[command(flatten)]
    benchmark: B,
    /// Run one short round
    #[arg(long)]
    quick: bool,
    /// Which CPUs the two processes run on
    #[arg(long, value_enum, default_value_t)]
    placement: Placement,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
    /// Run as the server of this transport
    #[arg(long, hide = true)]
    peer: Option<String>,
}

/// Runs a benchmark in the mode that the command line selects.
pub fn main<B: Benchmark>() -> ExitCode {
    if let Err(error) = run::<B>() {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run<B: Benchmark>() -> Result<(), Box<dyn Error>> {
    let mut carriers: Vec<Box<dyn Carrier>> = vec![Box::new(Kernel), Box::new(Aqueduct)];
    if !env::args_os().any(|it| it == "--compare" || it == "--peer") {
        B::criterion(&start(carriers, Placement::Free)?);
        return Ok(());
    }
    let arguments = Arguments::<B>::parse();
    carriers.extend(B::baseline());
    if let Some(name) = arguments.peer {
        let carrier = carriers.iter().find(|carrier| carrier.name() == name);
        return Ok(carrier
            .ok_or(format!("no transport is named {name:?}"))?
            .serve()?);
    }
    let benchmark = if arguments.quick {
        B::QUICK
    } else {
        arguments.benchmark
    };
    Ok(benchmark.compare(&start(carriers, arguments.placement)?)?)
}

fn start(carriers: Vec<Box<dyn Carrier>>, placement: Placement) -> io::Result<Vec<Server>> {
    placement.enter()?;
    let start = |carrier: Box<dyn Carrier>| {
        Peer::start(placement, carrier.name()).map(|peer| (carrier, peer))
    };
    carriers.into_iter().map(start).collect()
}
