//! The plots of docs/internals/DESIGN.md, from the simulator.

use crate::Outcome;
use crate::results::Results;
use crate::run::{Run, output};
use crate::table::{Part, Table};

pub(super) const TABLE: Table = Table {
    name: "traces",
    help: "The plots of docs/internals/DESIGN.md",
    programs: &["aqueduct", "sim_trace"],
    measure: draw,
    render: traces,
};

/// Each scenario of the `sim_trace` example, and the title of its plot.
#[rustfmt::skip]
const PLOTS: [(&str, &str); 4] = [
    ("slow-start", "CUBIC with HyStart++, 100 Mbit/s, 40 ms, a queue of 4 BDP"),
    ("cubic-sawtooth", "CUBIC, 10 Mbit/s, 40 ms, a queue of one BDP"),
    ("bbr-probe-cycle", "BBR, 10 Mbit/s, 40 ms, a queue of 5 BDP"),
    ("black-hole", "CUBIC, 20 Mbit/s, 20 ms; from 1 s on only packets of 1,280 bytes pass"),
];

fn draw(run: &Run<'_>) -> Outcome<()> {
    let scratch = tempfile::tempdir()?;
    for (name, title) in PLOTS {
        let trace = scratch.path().join(name);
        let mut simulate = run.programs.command("sim_trace")?;
        output(simulate.args([name, "-o"]).arg(&trace))?;
        let mut plot = run.programs.command("aqueduct")?;
        plot.args(["plot", "--title", title, "-o"]);
        output(plot.args([run.results.join(format!("{name}.svg")), trace]))?;
    }
    Ok(())
}

fn traces(results: &Results) -> Outcome<Vec<Part>> {
    let plots = PLOTS.iter().map(|(name, _)| {
        let svg = results.text(&format!("{name}.svg"))?;
        Ok(Part::Plot { name, svg })
    });
    plots.collect()
}
