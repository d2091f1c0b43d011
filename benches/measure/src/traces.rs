//! Redraws the plots of docs/TRACES.md from the simulator.

use std::fs;
use std::path::Path;

use crate::Outcome;
use crate::programs::Programs;
use crate::run::output;

/// Each scenario of the `sim_trace` example, and the title of its plot.
#[rustfmt::skip]
const PLOTS: [(&str, &str); 4] = [
    ("slow-start", "CUBIC with HyStart++, 100 Mbit/s, 40 ms, a queue of 4 BDP"),
    ("cubic-sawtooth", "CUBIC, 10 Mbit/s, 40 ms, a queue of one BDP"),
    ("bbr-probe-cycle", "BBR, 10 Mbit/s, 40 ms, a queue of 5 BDP"),
    ("black-hole", "CUBIC, 20 Mbit/s, 20 ms; from 1 s on only packets of 1,280 bytes pass"),
];

pub(crate) fn draw(programs: &Programs, results: &Path) -> Outcome<()> {
    let scratch = tempfile::tempdir()?;
    for (name, title) in PLOTS {
        let (trace, file) = (
            scratch.path().join(name),
            results.join(format!("{name}.svg")),
        );
        output(
            programs
                .command("sim_trace")?
                .args([name, "-o"])
                .arg(&trace),
        )?;
        output(
            programs
                .command("aqueduct")?
                .args(["plot", "--title", title, "-o"])
                .args([file, trace]),
        )?;
    }
    Ok(())
}

pub(crate) fn publish(results: &Path) -> Outcome<()> {
    for (name, _) in PLOTS {
        let file = format!("docs/pictures/{name}.svg");
        fs::copy(results.join(format!("{name}.svg")), &file)?;
        println!("wrote {file}");
    }
    Ok(())
}
