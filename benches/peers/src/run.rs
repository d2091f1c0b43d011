//! Runs the measurements that have no result yet, in interleaved rounds. Each measurement gets a
//! new server process and a new client process.

use std::env;
use std::io;
use std::process::Command;
use std::time::Duration;

use aqueduct_benchkit::peer::Running;

use crate::Options;
use crate::peers::{VARIANTS, Variant};
use crate::placement::{self, Load, Side, Veth};
use crate::results::{Outcome, Results};
use crate::scenarios::{Figures, Scenario};
use crate::system;

/// The time allowed beyond a measurement's nominal duration. It is long enough to open 10,000
/// connections in sequence.
const TIMEOUT: Duration = Duration::from_secs(45);

/// Runs all measurements that the options select.
///
/// # Errors
///
/// Fails on a setup or file error. A failed measurement is recorded in the results instead.
pub(crate) fn run(options: &Options, results: &mut Results) -> io::Result<()> {
    system::raise_file_limit()?;
    let certificate = tempfile::tempdir()?;
    aqueduct_bench_tls::make_certificate(certificate.path())?;
    for &scenario in &options.scenarios() {
        let veth = match scenario.uses_veth().then(Veth::new).transpose() {
            Ok(veth) => veth,
            Err(error) => {
                let name = name(scenario);
                println!("{name}: SKIPPED, it needs root and the command ip: {error}");
                continue;
            }
        };
        let bench = Bench {
            options,
            scenario,
            veth,
            certificate: certificate.path(),
        };
        bench.run(results)?;
    }
    Ok(())
}

struct Bench<'o> {
    options: &'o Options,
    scenario: Scenario,
    veth: Option<Veth>,
    certificate: &'o std::path::Path,
}

impl Bench<'_> {
    fn run(&self, results: &mut Results) -> io::Result<()> {
        for round in 1..=self.options.rounds {
            for variant in VARIANTS.iter().filter(|one| self.takes(one)) {
                if results.has(self.scenario, variant.name, round) {
                    continue;
                }
                let outcome = self.outcome(variant, round);
                println!("{}", line(&outcome));
                results.add(outcome)?;
            }
        }
        Ok(())
    }

    fn takes(&self, variant: &Variant) -> bool {
        let only = &self.options.only;
        let is_wanted = only.is_empty() || only.iter().any(|name| name == variant.name);
        let mut scenarios = variant.scenarios.iter().chain(variant.loads);
        is_wanted && scenarios.any(|scenario| *scenario == self.scenario)
    }

    fn outcome(&self, variant: &Variant, round: u64) -> Outcome {
        let measured = match variant.skip_reason() {
            Some(why) => Err(io::Error::other(format!("SKIPPED, {why}"))),
            None => self.measure(variant),
        };
        let (figures, failure) = match measured {
            Ok(figures) => (figures, None),
            Err(error) => (Figures::new(), Some(error.to_string())),
        };
        Outcome {
            scenario: self.scenario,
            variant: variant.name.to_owned(),
            round,
            figures,
            failure,
        }
    }

    /// Starts a server and a client, and parses the results that the client prints.
    fn measure(&self, variant: &Variant) -> io::Result<Figures> {
        let _load = (self.scenario == Scenario::BusyPingPong)
            .then(Load::start)
            .transpose()?;
        let mut server = Running(self.command(Side::Server, variant)?.spawn()?);
        let address = server.first_line(TIMEOUT)?;
        let mut command = self.command(Side::Client, variant)?;
        let mut client = Running(command.args(["--to", address.trim()]).spawn()?);
        let output = client.first_line(self.options.amount.time() * 8 + TIMEOUT)?;
        Ok(serde_json::from_str(&output)?)
    }

    fn command(&self, side: Side, variant: &Variant) -> io::Result<Command> {
        let program = env::current_exe()?;
        let options = self.options;
        let mut command = placement::command(options.placement, self.veth.as_ref(), side, &program);
        let amount = &options.amount;
        command
            .args(["--variant", variant.name])
            .arg(format!("--scenario={}", name(self.scenario)))
            .arg("--certificate")
            .arg(self.certificate)
            .arg(format!("--milliseconds={}", amount.milliseconds))
            .arg(format!("--idle={}", amount.idle))
            .arg(format!("--many={}", amount.many))
            .arg(format!("--senders={}", amount.senders));
        if side == Side::Server {
            let at = placement::listen_at(self.veth.as_ref());
            command.arg(format!("--at={at}"));
        }
        Ok(command)
    }
}

/// Returns the scenario's name on the command line.
pub(crate) fn name(scenario: Scenario) -> String {
    let value = clap::ValueEnum::to_possible_value(&scenario);
    value.map_or_else(String::new, |value| value.get_name().to_owned())
}

fn line(outcome: &Outcome) -> String {
    let figures: Vec<_> = outcome
        .figures
        .iter()
        .map(|(name, value)| format!("{value:.2} {name}"))
        .collect();
    let output = outcome.failure.clone().unwrap_or(figures.join(", "));
    let scenario = name(outcome.scenario);
    format!(
        "{scenario}, round {}: {}: {output}",
        outcome.round, outcome.variant
    )
}
