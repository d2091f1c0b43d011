//! The recorded links that `benches/path` replays, and the table of its results.

use crate::Outcome;
use crate::figure::TIE;
use crate::page::{row, table};
use crate::printed::cells;

/// The list of paths expects the recordings in this directory beside it.
pub(crate) const DIRECTORY: &str = "recordings";
/// The transports that are compared with kernel BBR.
pub(crate) const STACKS: [&str; 2] = ["aqueduct:default", "tcp:cubic"];

/// Each path's label, and linkem's options for it. `@` stands for the directory.
#[rustfmt::skip]
const PATHS: [(&str, &str); 8] = [
    ("AT&T LTE, driving; 40 ms, 750 kB", "--down-capacity @/ATT-LTE-driving-2016.down --up-capacity @/ATT-LTE-driving-2016.up --delay 20ms --queue 750kb"),
    ("Its uplink; 40 ms, 150 kB", "--down-capacity @/ATT-LTE-driving-2016.up --up-capacity @/ATT-LTE-driving-2016.down --delay 20ms --queue 150kb"),
    ("T-Mobile LTE; 40 ms, 750 kB", "--down-capacity @/TMobile-LTE-short.down --up-capacity @/TMobile-LTE-short.up --delay 20ms --queue 750kb"),
    ("Verizon LTE; 40 ms, 150 kB", "--down-capacity @/Verizon-LTE-short.down --up-capacity @/Verizon-LTE-short.up --delay 20ms --queue 150kb"),
    ("The same with 1% loss; 80 ms, 750 kB", "--down-capacity @/Verizon-LTE-short.down --up-capacity @/Verizon-LTE-short.up --delay 40ms --queue 750kb --loss 1%"),
    ("T-Mobile UMTS, driving; 80 ms, 300 kB", "--down-capacity @/TMobile-UMTS-driving.down --up-capacity @/TMobile-UMTS-driving.up --delay 40ms --queue 300kb"),
    ("Verizon EV-DO, driving; 80 ms, 150 kB", "--down-capacity @/Verizon-EVDO-driving.down --up-capacity @/Verizon-EVDO-driving.up --delay 40ms --queue 150kb"),
    ("Starlink with 0.5% loss; recorded RTT, 750 kB", "--capacity @/starlink.capacity --delays @/starlink.delays --queue 750kb --down-loss 0.5%"),
];

/// Returns the list of paths to replay. Their names are their numbers.
pub(crate) fn list() -> String {
    let lines = PATHS.iter().enumerate();
    lines
        .map(|(number, (_, options))| format!("{number} {}\n", options.replace('@', DIRECTORY)))
        .collect()
}

/// A transport's goodput and p95 queuing delay, relative to kernel BBR.
#[derive(Clone, Copy)]
pub(crate) struct Ratios {
    pub(crate) goodput: f64,
    pub(crate) delay: f64,
}

/// The ratios of each of [`STACKS`].
pub(crate) struct Recorded {
    pub(crate) paths: Vec<[Ratios; 2]>,
    pub(crate) mean: [Ratios; 2],
}

impl Recorded {
    pub(crate) fn parse(text: &str) -> Outcome<Recorded> {
        let ratios = |stack: &str, name: &str| {
            let section = text.split(&format!("| {stack} / ")).nth(1);
            let section = section.and_then(|it| it.split("\n\n").next());
            let [goodput, _, delay, _] = cells(section.ok_or(format!("no {stack}"))?, name)?;
            Outcome::Ok(Ratios {
                goodput: goodput.parse()?,
                delay: delay.parse()?,
            })
        };
        let both = |name: &str| Ok([ratios(STACKS[0], name)?, ratios(STACKS[1], name)?]);
        let paths = (0..PATHS.len()).map(|number| both(&number.to_string()));
        Ok(Recorded {
            paths: paths.collect::<Outcome<_>>()?,
            mean: both("All paths")?,
        })
    }

    pub(crate) fn table(&self) -> String {
        let cell = |ratio: f64, is_loss| match is_loss {
            true => format!("**{ratio:.2}**"),
            false => format!("{ratio:.2}"),
        };
        let paths = PATHS.iter().map(|(label, _)| *label).zip(&self.paths);
        let rows = paths
            .chain([("All", &self.mean)])
            .map(|(label, [ours, _])| {
                let goodput = cell(ours.goodput, ours.goodput < 1.0 - TIE);
                row(label, [goodput, cell(ours.delay, ours.delay > 1.0 + TIE)])
            });
        let head = ["Recording; RTT and queue", "Goodput", "p95 queuing delay"];
        table(&head, rows.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_marks_a_loss_and_needs_every_path() {
        let section = |stack, cells| {
            let names = "0,1,2,3,4,5,6,7,All paths".split(',');
            let rows: String = names.map(|it| format!("| {it} | {cells} |\n")).collect();
            format!("| {stack} / tcp:bbr |\n{rows}\n")
        };
        let text = section(STACKS[0], "0.90 | 1 | 0.50 | 1") + &section(STACKS[1], "1 | 2 | 3 | 4");
        let table = Recorded::parse(&text).unwrap().table();
        assert!(table.ends_with("| All | **0.90** | 0.50 |\n"), "{table}");
        assert!(Recorded::parse(&text.replacen("| 7 |", "| 8 |", 1)).is_err());
    }
}
