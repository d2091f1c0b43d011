//! Measures bulk throughput of aqueduct and kernel TCP between two processes over loopback.
//!
//! `cargo bench --bench throughput` runs a criterion group. `-- --compare` instead prints medians,
//! ratios and CPU time per gigabyte, with bare UDP as a baseline.

use std::io;
use std::process::ExitCode;

use aqueduct_benchkit::harness::{self, Benchmark, Server};
use aqueduct_benchkit::now;
use aqueduct_benchkit::statistics::{
    Samples, megabytes, micros, nanos, per_second, print_table, ratio,
};
#[cfg(target_os = "linux")]
use aqueduct_benchkit::{bare_udp::Baseline, carrier::Carrier};
use criterion::{BenchmarkId, Criterion, SamplingMode, Throughput};

/// The bytes of one criterion iteration. All iterations of a sample share one connection.
const ITERATION_BYTES: u64 = 4 << 20;
const WRITES: [(&str, usize); 3] = [("1 KiB", 1 << 10), ("64 KiB", 64 << 10), ("1 MiB", 1 << 20)];

#[derive(clap::Args)]
struct Sizes {
    /// Number of transfers per transport and write size
    #[arg(long, default_value_t = 5)]
    rounds: u64,
    /// Size of a transfer in MiB
    #[arg(long, default_value_t = 512)]
    mib: u64,
}

fn main() -> ExitCode {
    harness::main::<Sizes>()
}

impl Benchmark for Sizes {
    const QUICK: Self = Sizes { rounds: 1, mib: 16 };

    #[cfg(target_os = "linux")]
    fn baseline() -> Option<Box<dyn Carrier>> {
        Some(Box::new(Baseline::Bulk))
    }

    fn criterion(servers: &[Server]) {
        let mut criterion = Criterion::default().sample_size(20).configure_from_args();
        let mut group = criterion.benchmark_group("throughput");
        group
            .sampling_mode(SamplingMode::Flat)
            .throughput(Throughput::Bytes(ITERATION_BYTES));
        for (name, write) in WRITES {
            for (carrier, peer) in servers {
                let transfer = |count| {
                    let bulk = carrier.bulk(peer.address(), count, write, count * ITERATION_BYTES);
                    bulk.expect("the transfer succeeds").elapsed
                };
                group.bench_function(BenchmarkId::new(carrier.name(), name), |b| {
                    b.iter_custom(transfer)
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

/// The results of one transport and write size.
#[derive(Clone, Default)]
struct Figures {
    rates: Samples,
    /// The CPU time in nanoseconds per gigabyte.
    processor: Samples,
}

fn measure(sizes: &Sizes, servers: &[Server]) -> io::Result<()> {
    let total = sizes.mib << 20;
    println!(
        "{} rounds of {} MiB over loopback, two processes, every byte compared",
        sizes.rounds, sizes.mib
    );
    let mut figures = vec![Figures::default(); WRITES.len() * servers.len()];
    let begin = now();
    for round in 1..=sizes.rounds {
        let kinds = WRITES
            .iter()
            .flat_map(|write| servers.iter().map(move |c| (write, c)));
        for (figure, ((name, write), (carrier, peer))) in figures.iter_mut().zip(kinds) {
            // The connection number must not be 0, because the bare UDP server starts with 0 as its
            // current connection number.
            let number = nanos(begin.elapsed());
            let bulk = carrier.bulk(peer.address(), number, *write, total)?;
            let rate = per_second(bulk.arrived, bulk.elapsed);
            let lost = total.saturating_sub(bulk.arrived);
            println!(
                "round {round}: {}, {name}: {} MB/s, {lost} bytes lost",
                carrier.name(),
                megabytes(rate)
            );
            figure.rates.add(rate);
            figure
                .processor
                .add(nanos(bulk.processor) * 1_000 / (bulk.arrived / 1_000_000).max(1));
        }
    }
    print(servers, &figures);
    Ok(())
}

fn print(servers: &[Server], figures: &[Figures]) {
    let mut rows = Vec::new();
    for ((name, _), figures) in WRITES.iter().zip(figures.chunks(servers.len())) {
        for ((carrier, _), figure) in servers.iter().zip(figures) {
            rows.push(vec![
                format!("{}, writes of {name}", carrier.name()),
                figure.rates.show(megabytes),
                ratio(figure.rates.median(), figures[0].rates.median()),
                // `micros` divides by 1,000 again, so the nanoseconds are printed as milliseconds.
                figure.processor.show(|nanos| micros(nanos / 1_000)),
            ]);
        }
    }
    let compared = format!("of {}", servers[0].0.name());
    let head = [
        "bulk",
        "MB/s, median (range)",
        &compared,
        "processor ms per GB",
    ];
    print_table(&head, &rows);
}
