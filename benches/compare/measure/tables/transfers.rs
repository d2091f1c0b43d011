//! Whole encrypted transfers on long paths, from `benches/compare/path`.

use aqueduct_benchkit::figure::{Figure, number};
use aqueduct_benchkit::statistics::row;

use crate::Outcome;
use crate::better::Better::Lower;
use crate::plot::{self, Times};
use crate::results::Results;
use crate::table::{Part, Table};

pub(super) const TABLE: Table = Table {
    name: "transfers",
    help: "Whole transfers on long paths",
    programs: &["path", "linkem"],
    measure: |run| run.plan(&["transfers", &format!("--seconds={LIMIT}")]),
    render: transfers,
};

/// The seconds after which a transfer is stopped.
const LIMIT: f64 = 60.0;
/// Each transport's name in `benches/compare/path`, and its label.
const STACKS: [(&str, &str); 4] = [
    ("aqueduct:secure", "aqueduct"),
    ("tls:bbr", "TLS on TCP, BBR"),
    ("quinn:bbr", "quinn, BBR"),
    ("tls:cubic", "TLS on TCP, CUBIC"),
];
/// The megabytes, the Mbit/s and the RTT in ms of each transfer.
const TRANSFERS: [(u16, u16, u16); 4] = [
    (1, 100, 200),
    (10, 100, 200),
    (10, 20, 600),
    (100, 250, 600),
];
/// The end of the name of each path, without loss and with it.
const LOSSES: [&str; 2] = ["", ", 2% loss"];
/// The row that the README repeats.
const HEADLINE: &str = "10 MB, 100 Mbit/s, 200 ms, 2% loss";

fn transfers(results: &Results) -> Outcome<Vec<Part>> {
    let (mut parts, mut rows, mut plotted) = (Vec::new(), Vec::new(), Vec::new());
    for (loss, (megabytes, rate, rtt)) in LOSSES
        .iter()
        .flat_map(|loss| TRANSFERS.map(|it| (loss, it)))
    {
        let path = format!("{rate} Mbit/s, {rtt} ms");
        let case = format!("{path}, 1 BDP{loss}; {megabytes} MB");
        let label = format!("{megabytes} MB, {path}{loss}");
        let [ours, bbr, quinn, cubic] = STACKS.map(|it| results.figure(&case, it.0, "Seconds"));
        let figures = [ours?, bbr?, quinn?, cubic?];
        let floor = 1.5 * f64::from(rtt) / 1e3 + 8.0 * f64::from(megabytes) / f64::from(rate);
        let medians = figures.each_ref().map(Figure::median);
        let [ours, bbr, quinn, cubic] = figures.each_ref().map(|it| cell(it, Figure::to_string));
        let best = medians[1..].iter().copied().fold(LIMIT, f64::min);
        let ours = Lower.mark(ours, medians[0] / best);
        rows.push(row(&label, [number(floor, floor), ours, bbr, quinn, cubic]));
        if label == HEADLINE {
            let [ours, bbr, quinn, cubic] = figures.each_ref().map(|it| cell(it, Figure::short));
            let cells = [ours, format!("{bbr} / {cubic}"), quinn, String::new()];
            let label = format!("Seconds for {}", label.replacen(',', ":", 1));
            parts.push(Part::Headline(row(label, cells)));
        }
        plotted.push(Times {
            label,
            floor,
            seconds: medians.to_vec(),
        });
    }
    let labels = STACKS.map(|it| it.1);
    parts.push(Part::table(
        &[&["Seconds for", "Floor"], &labels[..]].concat(),
        &rows,
    ));
    let svg = plot::transfers(&labels, &plotted, LIMIT)?;
    parts.push(Part::Plot {
        name: "transfers",
        svg,
    });
    Ok(parts)
}

/// Formats a time with `show`, unless most of its transfers were stopped.
fn cell(seconds: &Figure, show: fn(&Figure) -> String) -> String {
    match seconds.median() < LIMIT {
        true => show(seconds),
        false => format!("over {LIMIT}"),
    }
}
