//! The tables of the benchmarks that print their results as text.

use crate::Outcome;
use crate::figure::Better::{self, Higher, Lower};
use crate::figure::{Figure, TIE, number};
use crate::page::{row, table};

/// The runs behind a figure, where `measure` chooses their number.
pub(crate) const RUNS: usize = 3;
/// The nodes that each demo kills.
pub(crate) const KILLS: usize = 9;
pub(crate) const CALLS_PER_CONNECT: &str = "system calls per connect: ";

/// Returns the number after `marker` in each line that contains it. Fails unless there are `count`.
fn numbers_after(text: &str, marker: &str, count: usize) -> Outcome<Figure> {
    let rests = text
        .lines()
        .filter_map(|line| Some(line.split_once(marker)?.1));
    let words = rests.filter_map(|rest| rest.split_whitespace().next());
    Figure::new(
        marker,
        count,
        words.map(str::parse).collect::<Result<_, _>>()?,
    )
}

/// Returns the `N` cells after the first, in the first Markdown row that starts with `label`.
pub(crate) fn cells<'t, const N: usize>(text: &'t str, label: &str) -> Outcome<[&'t str; N]> {
    let start = format!("| {label} | ");
    let rest = text.lines().find_map(|line| line.strip_prefix(&start));
    let cells = rest.map(|rest| rest.trim_end_matches(" |").split(" | ").collect::<Vec<_>>());
    let cells = cells.and_then(|cells| cells.try_into().ok());
    Ok(cells.ok_or(format!("no row {label} with {N} values"))?)
}

pub(crate) fn instructions(text: &str) -> Outcome<String> {
    let figure = |case, column: usize| {
        let runs = text.lines().flat_map(|line| cells::<3>(line, case));
        let values = runs.map(|cells| cells[column].parse());
        Figure::new(case, RUNS, values.collect::<Result<_, _>>()?)
    };
    let count = |case| figure(case, 0).map(|it| it.short());
    let calls = |case| figure(case, 1).map(|it| format!("{:.2}", it.median()));
    let lines = |case| figure(case, 2).map(|it| format!("{:.0}", it.median()));
    let rows = vec![
        row(
            "Server of a tokio echo",
            [count("echo")?, count("secure-echo")?, count("tcp-echo")?],
        ),
        row(
            "Its system calls",
            [calls("echo")?, calls("secure-echo")?, calls("tcp-echo")?],
        ),
        row(
            "Its cache lines, with 200 connections",
            [&lines("cold-echo")?, "", &lines("cold-tcp-echo")?],
        ),
        row(
            "Both ends of a connect, one byte and a close",
            [&count("connect")?, "", ""],
        ),
        row(
            "Their system calls, outside valgrind",
            [
                &numbers_after(text, CALLS_PER_CONNECT, RUNS)?.to_string(),
                "",
                "",
            ],
        ),
        row(
            "Both ends of an echo, core only",
            [&count("core-echo")?, &count("secure-core-echo")?, ""],
        ),
        row(
            "Both ends of 64 KiB, core only",
            [&count("core-batch")?, &count("secure-core-batch")?, ""],
        ),
    ];
    Ok(table(&["Instructions", "Plaintext", "Secure", "TCP"], rows))
}

pub(crate) fn command(text: &str) -> Outcome<String> {
    let figure = |marker: &str| numbers_after(text, &format!("{marker}: "), RUNS);
    let mut rows = Vec::new();
    for loss in ["1% loss", "5% loss"] {
        let rate = |client| figure(&format!("{loss}, {client}"));
        let others = format!("kcptun {}; CUBIC {}", rate("kcp")?, rate("cubic")?);
        rows.push(row(
            format!("Tunnel at {loss}, Mbit/s"),
            [rate("tunnel")?.to_string(), others],
        ));
    }
    for direction in ["up", "down"] {
        let rate = |shell| figure(&format!("rsync {direction}, {shell}"));
        rows.push(row(
            format!("rsync {direction}load over `aqueduct ssh` at 1% loss, Mbit/s"),
            [
                rate("aqueduct")?.to_string(),
                format!("ssh with CUBIC {}", rate("ssh")?),
            ],
        ));
    }
    let rsync = format!("rsync over ssh {}", figure("files, over_ssh")?);
    rows.push(row(
        "`send` of 10,000 files of 4 KiB, s",
        [figure("files, send")?.to_string(), rsync],
    ));
    let mebibytes = numbers_after(text, "server VmRSS: ", RUNS)?.median() / 1_024.0;
    rows.push(row(
        "Server with 1,000 idle connections, MiB",
        [&number(mebibytes, mebibytes), ""],
    ));
    Ok(table(&["", "aqueduct", "Others"], rows))
}

pub(crate) fn ssh(text: &str) -> Outcome<String> {
    let line = |title: &str, program: &str| {
        let start = format!("{title}, {program}: ");
        let rest = text.lines().find_map(|line| line.strip_prefix(&start));
        rest.ok_or(format!("no {title} of {program}"))
    };
    let millis = |title, name: &str| {
        let [ours, ssh, mosh] = ["aqueduct", "ssh", "mosh"].map(|program| {
            numbers_after(&line(title, program)?.replace(',', ""), name, 1).map(|it| it.median())
        });
        Outcome::Ok([ours?, ssh?, mosh?])
    };
    let mut rows = Vec::new();
    for name in ["median", "p95", "p99"] {
        let times = millis("echo", name)?;
        let cells = mark_loss(times.map(|it| number(it, it)), times, Lower);
        rows.push(row(format!("Echo of a keystroke, {name}, ms"), cells));
    }
    let login = |name| millis("first prompt", name).map(|times| times.map(|it| it / 1e3));
    let (median, low, high) = (login("median")?, login("range")?, login("to")?);
    let cells = [0, 1, 2].map(|it| format!("{:.1} ({:.1}–{:.1})", median[it], low[it], high[it]));
    rows.push(row(
        "Time to the first prompt, s",
        mark_loss(cells, median, Lower),
    ));
    let ssh = format!("OpenSSH {} with CUBIC", line("version", "ssh")?);
    let mosh = format!("mosh {} without prediction", line("version", "mosh")?);
    Ok(table(&["", "`aqueduct ssh`", &ssh, &mosh], rows))
}

/// The name and the label of each scene of `benches/shared.sh`.
#[rustfmt::skip]
const SCENES: [(&str, &str, Better); 6] = [
    ("narrow_uplink", "Six downloads, 8 Mbit/s down and 448 kbit/s up; Mbit/s", Higher),
    ("both_ways", "A download beside an upload, 8 Mbit/s down and 1 up; Mbit/s", Higher),
    ("beside_bbr", "Beside kernel BBR, 6 Mbit/s with a queue of 0.4 s; Mbit/s", Higher),
    ("beside_cubic", "Beside four CUBIC flows, 5 Mbit/s and 1.2 BDP; share, where 0.2 is fair", Lower),
    ("policer", "Four flows through a policer of 1 Mbit/s; bytes sent per byte", Lower),
    ("short_path", "Echo beside a download, 10 Mbit/s and 0.6 ms; p95 in ms", Lower),
];

pub(crate) fn shared(text: &str) -> Outcome<String> {
    let mut rows = Vec::new();
    for (scene, label, better) in SCENES {
        let figure = |transport| numbers_after(text, &format!("{scene}, {transport}: "), RUNS);
        let figures = [figure("tunnel")?, figure("cubic")?, figure("bbr")?];
        let medians = figures.each_ref().map(Figure::median);
        let cells = figures.map(|it| it.to_string());
        rows.push(row(label, mark_loss(cells, medians, better)));
    }
    Ok(table(&["Scene", "aqueduct", "CUBIC", "BBR"], rows))
}

/// Puts the first cell in bold if its value loses to one of the others.
fn mark_loss(mut cells: [String; 3], [ours, others @ ..]: [f64; 3], better: Better) -> [String; 3] {
    if others.iter().any(|other| better.is_loss(ours / other)) {
        cells[0] = format!("**{}**", cells[0]);
    }
    cells
}

/// The name and the label of each workload of the comparison with etcd.
const WORKLOADS: [(&str, &str); 7] = [
    ("single", "One client"),
    ("distinct", "Distinct keys"),
    ("one-key", "One key"),
    ("leased", "Keys with leases"),
    ("leased-distant", "The same at 40 ms"),
    ("lossy", "Distinct keys at 40 ms and 2% loss"),
    ("lossy-large", "The same with values of 100 kB"),
];

pub(crate) fn etcd(text: &str) -> Outcome<String> {
    let mut rows = Vec::new();
    for (name, label) in WORKLOADS {
        let line = text
            .lines()
            .find(|line| line.split_whitespace().next() == Some(name));
        let words: Vec<_> = line.unwrap_or_default().split_whitespace().collect();
        let [_, _, ours, etcd, ratio, low, "to", high] = words[..] else {
            return Err(format!("no result of etcd for {name}").into());
        };
        let mark = if ratio.parse::<f64>()? < 1.0 - TIE {
            "**"
        } else {
            ""
        };
        let [ours, etcd] = [ours.parse()?, etcd.parse()?].map(|rate| number(rate, rate));
        rows.push(row(
            label,
            [ours, etcd, format!("{mark}{ratio} {low}–{high}{mark}")],
        ));
    }
    Ok(table(
        &["Workload", "aqueduct, writes/s", "etcd", "Ratio"],
        rows,
    ))
}

pub(crate) fn chain(text: &str) -> Outcome<String> {
    let ratios = |title: &str, system| {
        let (_, section) = text
            .split_once(&format!("| {title} |"))
            .ok_or(format!("no {title}"))?;
        let [_, _, rate, latency] = cells(section, system)?;
        Outcome::Ok([rate, latency].map(|ratio| ratio.replace('-', "–")))
    };
    let any = "chain, any replica";
    let rows = vec![
        row("Writes, 64 clients", ratios("writes, 64 clients", "chain")?),
        row("Writes, one client", ratios("writes, 1 client", "chain")?),
        row(
            "The same at 10 ms RTT",
            ratios("writes, 10 ms RTT", "chain")?,
        ),
        row(
            "Linearizable reads at 10 ms RTT",
            ratios("reads, 10 ms RTT", any)?,
        ),
        row(
            "1 kB reads at any replica, relative to the tail",
            ratios("1 kB reads, 20 Mbit/s each", any)?,
        ),
    ];
    Ok(table(
        &["Chain, relative to the store", "Rate", "Latency"],
        rows,
    ))
}

pub(crate) fn failover([kv, chain]: &[String; 2]) -> Outcome<String> {
    let rows = vec![
        row(
            "The store's leader",
            [numbers_after(kv, "acknowledged write after ", KILLS)?],
        ),
        row(
            "A replica of a chain",
            [numbers_after(chain, "writes resumed after ", KILLS)?],
        ),
    ];
    Ok(table(&["Killed", "Until the next write, ms"], rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ssh_table_marks_a_loss_and_needs_every_program() {
        let lines = [("aqueduct", 5000), ("ssh", 3000), ("mosh", 6000)].map(|(name, login)| {
            let rest = "p95 200, p99 300, range 100 to 7000 ms, 9 samples";
            format!(
                "version, {name}: 1.0\necho, {name}: median 150, {rest}\n\
                 first prompt, {name}: median {login}, {rest}\n"
            )
        });
        let table = ssh(&lines.concat()).expect("all lines exist");
        assert!(table.contains("p95, ms | 200 | 200 | 200 |"), "{table}");
        assert!(table.contains("| **5.0 (0.1–7.0)** | 3.0 ("), "{table}");
        assert!(ssh(&lines[..2].concat()).is_err());
    }

    #[test]
    fn shared_table_marks_a_loss_and_needs_every_run() {
        let run = SCENES.map(|(it, ..)| format!("{it}, tunnel: 3\n{it}, cubic: 3\n{it}, bbr: 4\n"));
        let table = shared(&run.concat().repeat(RUNS)).expect("all runs exist");
        assert!(table.contains("Mbit/s | **3.0** | 3.0 | 4.0 |"), "{table}");
        assert!(table.contains("in ms | 3.0 | 3.0 | 4.0 |"), "{table}");
        assert!(shared(&run.concat()).is_err());
    }

    #[test]
    fn etcd_table_marks_a_loss_and_needs_every_row() {
        let won = WORKLOADS.map(|(name, _)| format!("{name} 64 6309 3954 1.57 (1.39 to 1.92)\n"));
        let text = "single 1 655 667 0.90 (0.73 to 1.34)\n".to_owned() + &won[1..].concat();
        let table = etcd(&text).expect("all rows exist");
        assert!(
            table.contains("| One client | 655 | 667 | **0.90 (0.73–1.34)** |"),
            "{table}"
        );
        assert!(
            table.contains("| One key | 6,309 | 3,954 | 1.57 (1.39–1.92) |"),
            "{table}"
        );
        assert!(etcd(&text.replace("lossy ", "other ")).is_err());
    }
}
