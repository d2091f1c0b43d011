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
    paths: Vec<[Ratios; 2]>,
}

/// Added loss slows CUBIC so much that one mean would hide its lead on the other paths.
pub(crate) const GROUPS: [(&str, bool); 2] = [("As recorded", false), ("With added loss", true)];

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
        })
    }

    /// Returns the ratios of the paths with or without added loss.
    pub(crate) fn group(&self, has_loss: bool) -> Vec<[Ratios; 2]> {
        let paths = PATHS.iter().zip(&self.paths);
        paths
            .filter(|((_, options), _)| options.contains("loss") == has_loss)
            .map(|(_, ratios)| *ratios)
            .collect()
    }

    /// Returns their geometric means.
    pub(crate) fn mean(&self, has_loss: bool) -> [Ratios; 2] {
        let group = self.group(has_loss);
        let root = |product: f64| product.powf(1.0 / group.len() as f64);
        [0, 1].map(|stack| Ratios {
            goodput: root(group.iter().map(|it| it[stack].goodput).product()),
            delay: root(group.iter().map(|it| it[stack].delay).product()),
        })
    }

    pub(crate) fn table(&self) -> String {
        let cell = |ratio: f64, is_loss| match is_loss {
            true => format!("**{ratio:.2}**"),
            false => format!("{ratio:.2}"),
        };
        let paths = PATHS
            .iter()
            .map(|(label, _)| label.to_string())
            .zip(self.paths.clone());
        let means =
            GROUPS.map(|(label, has_loss)| (format!("*{label}, mean*"), self.mean(has_loss)));
        let rows = paths.chain(means).map(|(label, [ours, cubic])| {
            row(
                label,
                [
                    cell(ours.goodput, ours.goodput < 1.0 - TIE),
                    cell(ours.delay, ours.delay > 1.0 + TIE),
                    cell(cubic.goodput, false),
                    cell(cubic.delay, false),
                ],
            )
        });
        let head = [
            "Recording; RTT and queue",
            "Goodput",
            "p95 queuing delay",
            "CUBIC's goodput",
            "Its delay",
        ];
        table(&head, rows.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_marks_a_loss_and_needs_every_path() {
        let section = |stack, cells| {
            let names = "0,1,2,3,4,5,6,7".split(',');
            let rows: String = names.map(|it| format!("| {it} | {cells} |\n")).collect();
            format!("| {stack} / tcp:bbr |\n{rows}\n")
        };
        let text = section(STACKS[0], "0.90 | 1 | 0.50 | 1") + &section(STACKS[1], "1 | 2 | 3 | 4");
        let table = Recorded::parse(&text.replace("| 7 | 1 |", "| 7 | 0.25 |"))
            .unwrap()
            .table();
        let means = "| *As recorded, mean* | **0.90** | 0.50 | 1.00 | 3.00 |\n\
                     | *With added loss, mean* | **0.90** | 0.50 | 0.50 | 3.00 |\n";
        assert!(table.ends_with(means), "{table}");
        assert!(Recorded::parse(&text.replacen("| 7 |", "| 8 |", 1)).is_err());
    }
}
