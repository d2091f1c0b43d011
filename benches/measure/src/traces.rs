//! Redraws the plots of docs/TRACES.md from the simulator.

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

pub(crate) fn draw(programs: &Programs) -> Outcome<()> {
    let scratch = tempfile::tempdir()?;
    for (name, title) in PLOTS {
        let (trace, file) = (
            scratch.path().join(name),
            format!("docs/pictures/{name}.svg"),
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
                .args(["plot", "--title", title, "-o", &file])
                .arg(&trace),
        )?;
        println!("wrote {file}");
    }
    Ok(())
}
