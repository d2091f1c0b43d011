//! Measures the round-trip time of aqueduct and kernel TCP between two processes over loopback.
//!
//! `cargo bench --bench rtt` runs a criterion group. `-- --compare` instead prints p50, p99 and the
//! connection rate, with bare UDP as a baseline. Results depend heavily on whether the processes
//! share a CPU. Add `--placement` to control that.

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use aqueduct_benchkit::harness::{self, Benchmark, Server};
use aqueduct_benchkit::latency::{Connects, RoundTrips, print_connects, print_round_trips};
#[cfg(target_os = "linux")]
use aqueduct_benchkit::{bare_udp::Baseline, carrier::Carrier};
use criterion::{BenchmarkId, Criterion, SamplingMode};

const MESSAGES: [(&str, usize); 2] = [("64 B", 64), ("1 KiB", 1 << 10)];

#[derive(clap::Args)]
struct Sizes {
    /// Number of runs of each workload
    #[arg(long, default_value_t = 7)]
    rounds: u64,
    /// Number of round trips per run
    #[arg(long, default_value_t = 10_000)]
    messages: u64,
    /// Number of connections per run
    #[arg(long, default_value_t = 2_000)]
    connections: u64,
}

fn main() -> ExitCode {
    harness::main::<Sizes>()
}

impl Benchmark for Sizes {
    const QUICK: Self = Sizes {
        rounds: 1,
        messages: 500,
        connections: 100,
    };

    #[cfg(target_os = "linux")]
    fn baseline() -> Option<Box<dyn Carrier>> {
        Some(Box::new(Baseline::PingPong))
    }

    fn criterion(servers: &[Server]) {
        let mut criterion = Criterion::default().sample_size(20).configure_from_args();
        let mut group = criterion.benchmark_group("rtt");
        group.sampling_mode(SamplingMode::Flat);
        for (name, size) in MESSAGES {
            for (carrier, peer) in servers {
                let round_trips = |count| {
                    let times = carrier.ping_pong(peer.address(), size, count);
                    Duration::from_nanos(times.expect("the round trips succeed").iter().sum())
                };
                group.bench_function(BenchmarkId::new(carrier.name(), name), |b| {
                    b.iter_custom(round_trips)
                });
            }
        }
        group.finish();
        criterion.final_summary();
    }

    fn compare(&self, servers: &[Server]) -> io::Result<()> {
        measure(self, servers)
    }
}

/// The results of one transport.
#[derive(Default)]
struct Figures {
    round_trips: [RoundTrips; MESSAGES.len()],
    connects: Connects,
}

fn measure(sizes: &Sizes, servers: &[Server]) -> io::Result<()> {
    println!(
        "{} rounds of {} messages and {} connections over loopback, two processes",
        sizes.rounds, sizes.messages, sizes.connections
    );
    let mut measured = Vec::new();
    for (carrier, peer) in servers {
        measured.push((carrier, peer, Figures::default()));
    }
    for round in 1..=sizes.rounds {
        println!("round {round}");
        for (carrier, peer, figures) in &mut measured {
            for ((_, size), round_trips) in MESSAGES.iter().zip(&mut figures.round_trips) {
                round_trips.measure(carrier.as_ref(), peer, *size, sizes.messages)?;
            }
            figures
                .connects
                .measure(carrier.as_ref(), peer, sizes.connections)?;
        }
    }
    let groups: Vec<_> = MESSAGES
        .iter()
        .enumerate()
        .map(|(index, (size, _))| {
            let group = measured.iter();
            let group = group.map(|(carrier, _, of)| (carrier.name(), &of.round_trips[index]));
            ((*size).to_owned(), group.collect())
        })
        .collect();
    print_round_trips(&groups);
    let connects: Vec<_> = measured
        .iter()
        .map(|(carrier, _, of)| (carrier.name(), &of.connects))
        .collect();
    print_connects(&connects);
    Ok(())
}
